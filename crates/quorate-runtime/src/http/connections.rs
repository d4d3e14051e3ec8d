//! Accepts the connections of the HTTP listener, and limits their number, their rate and their
//! duration.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_client::TransferProgress;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use super::progress_stream::ProgressStream;
use super::{Content, responses};

/// The maximum number of connections of an [`HttpServer`](super::HttpServer). Each needs a file
/// descriptor.
pub const MAX_CONNECTIONS: usize = 256;

/// At most this many connections are accepted in each [`ACCEPT_INTERVAL`]. So a flood cannot use up
/// the CPU quota of a container, and every connection has more than 50 ms before newer ones replace
/// it.
const MAX_ACCEPTS: usize = 10;
const ACCEPT_INTERVAL: Duration = Duration::from_millis(5);

/// The pause after an error, such as a lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// How long a client may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum lifetime of a connection, unless its response still makes progress.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum size of a request's header. Browsers send the cookies of all ports of a host.
const MAX_HEADER_BYTES: usize = 32 * 1024;

struct OpenConnection {
    task: AbortHandle,
    /// Whether its request is complete.
    has_request: Arc<AtomicBool>,
}

/// Serves connections until the future is dropped.
pub(super) async fn accept_connections(socket: TcpListener, content: &Arc<Content>) {
    let mut open: VecDeque<OpenConnection> = VecDeque::new();
    loop {
        let interval_end = Instant::now() + ACCEPT_INTERVAL;
        for _ in 0..MAX_ACCEPTS {
            let stream = match socket.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    debug!("an HTTP connection was not accepted: {error}");
                    sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };

            // If the new connection had to wait, idle ones could make a probe fail and get the node
            // killed.
            open.retain(|connection| !connection.task.is_finished());
            if open.len() >= MAX_CONNECTIONS {
                evict_connection(&mut open);
            }

            let has_request = Arc::new(AtomicBool::new(false));
            let task = tokio::spawn(serve_connection(stream, content.clone(), has_request.clone()));
            open.push_back(OpenConnection { task: task.abort_handle(), has_request });
        }
        sleep_until(interval_end).await;
    }
}

/// Closes the oldest connection without a complete request, so that a scrape can wait for its
/// response. The newer half is exempt, because its requests may not have been read yet. If there is
/// no such connection, it closes the oldest.
fn evict_connection(open: &mut VecDeque<OpenConnection>) {
    let mut older = open.iter().take(MAX_CONNECTIONS / 2);
    let idle = older.position(|connection| !connection.has_request.load(Ordering::Relaxed));
    if let Some(evicted) = open.remove(idle.unwrap_or(0)) {
        evicted.task.abort();
    }
}

/// Serves the only request of a connection.
async fn serve_connection(stream: TcpStream, content: Arc<Content>, has_request: Arc<AtomicBool>) {
    let service = service_fn(|request| {
        has_request.store(true, Ordering::Relaxed);
        let content = content.clone();
        let (head, _) = request.into_parts();
        async move {
            Ok::<_, Infallible>(responses::respond(&content, &head.method, head.uri.path()).await)
        }
    });

    let progress = TransferProgress::default();
    let stream = ProgressStream::new(stream, progress.clone());
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES)
        .half_close(true)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);

    match progress.timeout(Instant::now(), CONNECTION_TIMEOUT, connection).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!("an HTTP connection ended: {error}"),
        Err(_) => debug!("an HTTP connection took too long"),
    }
}
