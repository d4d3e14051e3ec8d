//! The HTTP listener of a node: probes, metrics, and a status page if the node has one. This module
//! needs the feature `http`.
//!
//! | Path | 200 | 503 |
//! |---|---|---|
//! | `/livez` | the node starts, or its event loop runs | the event loop has ended, or has been silent for 15 s |
//! | `/readyz` | the node knows a leader, its log has caught up, and its storage works | otherwise |
//! | `/metrics` | the metrics in Prometheus' text format | the node has none yet, has stopped, or is busy |
//! | `/status.json` | the data of the status page | as `/metrics` |
//!
//! The body of a probe and of a 503 is one line with the reason.
//!
//! There is no authentication, so clients must not be able to harm the node or to lock each other
//! out:
//!
//! 1. The listener has a thread of its own, and accepts at most 2,000 connections a second. Each
//!    connection serves one request.
//! 2. Only the sampler asks the event loop: twice a second, and up to 20 times a second for
//!    `/metrics`.
//! 3. Probes are answered from the last sample, and never wait.
//! 4. If there are too many connections, a new connection replaces the oldest.
//! 5. The bodies of `/metrics` and of the status are computed on other threads, only on request,
//!    and once for all requests that wait. The status is computed at most once a second.
//!
//! ```
//! use std::io::{Read, Write};
//! use std::net::TcpStream;
//! use quorate_node::io::Address;
//! use quorate_runtime::http::HttpServer;
//!
//! // Open it before the node loads its log, and call `serve_node` when the node runs.
//! let server = HttpServer::bind(&Address::new("127.0.0.1", 0))?;
//!
//! let mut client = TcpStream::connect(server.address())?;
//! client.write_all(b"GET /readyz HTTP/1.1\r\n\r\n")?;
//! let mut response = String::new();
//! client.read_to_string(&mut response)?;
//! assert!(response.starts_with("HTTP/1.1 503") && response.ends_with("the node is starting\n"));
//! # Ok::<(), std::io::Error>(())
//! ```

mod connections;
mod progress_stream;
mod responses;
mod sampler;
mod shared_body;
#[cfg(test)]
mod tests;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use quorate_node::io::Address;
use quorate_node::metrics::{NODE_METRICS, NodeMetrics, PrometheusText, write_metrics};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio_util::sync::CancellationToken;

pub use self::connections::MAX_CONNECTIONS;
use self::sampler::Sampler;
use self::shared_body::SharedBody;
use crate::bind::{SocketOptions, bind_listener};
use crate::node_handle::{MetricsReader, spawn_thread};

/// How many connections may wait in the kernel's queue. The listener accepts them within half a
/// second.
const BACKLOG: u32 = 1024;

/// How long a status is reused.
const MAX_STATUS_AGE: Duration = Duration::from_secs(1);

/// What the listener serves of a node, at one time.
///
/// The methods that return text may block. They run on threads for blocking work of the listener's
/// tokio runtime.
pub trait NodeReport: Send + Sync + 'static {
    /// The metrics that all nodes have. They decide whether the node is ready.
    fn node_metrics(&self) -> &NodeMetrics;

    /// All metrics in Prometheus' text format.
    fn prometheus_text(&self) -> String;

    /// The data of the status page, if the node has one.
    fn status_json(&self) -> Option<String> {
        None
    }
}

impl NodeReport for NodeMetrics {
    fn node_metrics(&self) -> &NodeMetrics {
        self
    }

    fn prometheus_text(&self) -> String {
        let mut text = PrometheusText::default();
        write_metrics(&mut text, NODE_METRICS, self);
        text.into()
    }
}

/// A file of a status page. It can load only other files of its listener, and `/status.json`.
#[derive(Debug, Clone, Copy)]
pub struct StaticFile {
    /// The file's path, such as `/`.
    pub path: &'static str,
    /// The file's media type, such as `text/html; charset=utf-8`.
    pub content_type: &'static str,
    /// The file's content.
    pub content: &'static str,
}

/// The HTTP listener of a node. Clones share the listener, which closes when the last clone is
/// dropped.
#[derive(Clone)]
pub struct HttpServer(Arc<ServerThread>);

/// Stops the thread of the listener when it is dropped.
struct ServerThread {
    address: SocketAddr,
    content: Arc<Content>,
    tokio: Handle,
    sampler_task: Mutex<Option<AbortHandle>>,
    stop_token: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

/// Everything that responses are made of.
#[derive(Default)]
struct Content {
    sampler: Sampler,
    metrics: SharedBody,
    status: SharedBody,
    files: Mutex<&'static [StaticFile]>,
    more_metrics: Mutex<Vec<MetricsSource>>,
}

type MetricsSource = Box<dyn Fn() -> String + Send + Sync>;

impl Content {
    /// Computes the bodies that are requested, until the future is dropped.
    async fn compute_bodies(self: &Arc<Content>) {
        let content = self.clone();
        let metrics_text = move |report: &dyn NodeReport| {
            let mut text = report.prometheus_text();
            text.extend(content.more_metrics.lock().iter().map(|source| source()));
            Some(text)
        };
        tokio::join!(
            self.metrics.run(&self.sampler, Duration::ZERO, metrics_text),
            self.status.run(&self.sampler, MAX_STATUS_AGE, |report| report.status_json()),
        );
    }
}

impl HttpServer {
    /// Listens at an address. An empty host means all interfaces.
    ///
    /// # Errors
    /// If the address or a thread cannot be used.
    pub fn bind(address: &Address) -> io::Result<HttpServer> {
        let options = SocketOptions { backlog: BACKLOG, ..SocketOptions::default() };
        let socket = bind_listener(address, options).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot serve HTTP on {address}: {error}"))
        })?;
        HttpServer::start(socket)
    }

    /// Serves an open socket. Until the node runs, the probes report it as live but not ready.
    ///
    /// # Errors
    /// If the socket or a thread cannot be used.
    pub fn start(socket: TcpListener) -> io::Result<HttpServer> {
        let address = socket.local_addr()?;
        socket.set_nonblocking(true)?;
        let content = Arc::<Content>::default();
        let stop_token = CancellationToken::new();

        // The thread builds the runtime, because the caller may be a task, which must not drop one.
        let (sender, started) = crossbeam_channel::bounded(1);
        let served = content.clone();
        let stopping = stop_token.clone();
        let thread = spawn_thread("http".to_owned(), move || {
            let (runtime, socket) = match start_runtime(socket) {
                Ok(started) => started,
                Err(error) => return drop(sender.send(Err(error))),
            };
            let _ = sender.send(Ok(runtime.handle().clone()));
            runtime.block_on(async {
                tokio::select! {
                    () = connections::accept_connections(socket, &served) => {}
                    () = served.compute_bodies() => {}
                    () = stopping.cancelled() => {}
                }
            });
            // Nobody waits for a body that is being computed.
            runtime.shutdown_background();
        })?;

        let tokio = started.recv().map_err(io::Error::other)??;
        let sampler_task = Mutex::default();
        let thread = Some(thread);
        let server = ServerThread { address, content, tokio, sampler_task, stop_token, thread };
        Ok(HttpServer(Arc::new(server)))
    }

    /// The address of the socket.
    pub fn address(&self) -> SocketAddr {
        self.0.address
    }

    /// Sets the reason that `/readyz` gives until the node has metrics.
    pub fn set_starting(&self, reason: impl Into<String>) {
        self.0.content.sampler.set_starting(reason.into());
    }

    /// Appends the text of a function to `/metrics`, such as the metrics of the process.
    pub fn add_metrics(&self, prometheus_text: impl Fn() -> String + Send + Sync + 'static) {
        self.0.content.more_metrics.lock().push(Box::new(prometheus_text));
    }
}

// These two are not methods, because `quorate` exports `HttpServer`, and its users never call them.

/// Serves the files of a status page.
pub fn serve_files(server: &HttpServer, files: &'static [StaticFile]) {
    *server.0.content.files.lock() = files;
}

/// Serves a running node, instead of any earlier node. `into_report` receives each sample of its
/// metrics.
pub fn serve_node<M: Send + 'static, R: NodeReport>(
    server: &HttpServer,
    reader: MetricsReader<M>,
    into_report: impl Fn(M) -> R + Send + 'static,
) {
    let content = server.0.content.clone();
    let mut task = server.0.sampler_task.lock();
    if let Some(earlier) = task.take() {
        earlier.abort();
    }
    let sample = async move { content.sampler.run(reader, into_report).await };
    *task = Some(server.0.tokio.spawn(sample).abort_handle());
}

fn start_runtime(
    socket: TcpListener,
) -> io::Result<(tokio::runtime::Runtime, tokio::net::TcpListener)> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .thread_name("http-body")
        .enable_all()
        .build()?;
    let _entered = runtime.enter();
    let socket = tokio::net::TcpListener::from_std(socket)?;
    Ok((runtime, socket))
}

impl fmt::Debug for HttpServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("HttpServer").field(&self.address()).finish()
    }
}

impl Drop for ServerThread {
    /// Waits until the port can be bound again.
    fn drop(&mut self) {
        self.stop_token.cancel();
        // A panic was printed already.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
