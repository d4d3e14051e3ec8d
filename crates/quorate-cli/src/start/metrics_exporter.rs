//! Serves the metrics of the node and of the process over HTTP (`quorate.metrics.listener`).
//!
//! The number of connections, the size of requests and all times are limited, so clients cannot harm the
//! node. Each connection serves one request.

use std::convert::Infallible;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate::kafka_node::metrics::{KafkaMetrics, prometheus_text};
use quorate::node::io::Address;
use quorate::runtime::{MetricsReader, SocketOptions, bind_listener};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info};

use super::process_metrics::ProcessMetrics;

/// The maximum number of connections.
const CONNECTIONS_MAX: usize = 8;

/// How long a client may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the node may take to return its metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum lifetime of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// The maximum size of a request's header, which is the minimum that the library allows.
const HEADER_BYTES_MAX: usize = 8192;

/// The listener for metrics.
#[derive(Debug)]
pub struct MetricsExporter {
    socket: TcpListener,
    process: ProcessMetrics,
}

impl MetricsExporter {
    /// Opens the socket.
    pub fn open(bind: &Address) -> anyhow::Result<MetricsExporter> {
        let open = || {
            let socket = bind_listener(bind, SocketOptions::default())?;
            socket.set_nonblocking(true)?;
            io::Result::Ok(socket)
        };
        let socket = open().with_context(|| format!("cannot serve metrics on {bind}"))?;
        info!("metrics at http://{bind}/metrics");
        let process = ProcessMetrics::started_now();
        Ok(MetricsExporter { socket, process })
    }

    /// Serves metrics until the runtime ends.
    pub async fn serve(self, reader: MetricsReader<KafkaMetrics>) {
        let socket = match tokio::net::TcpListener::from_std(self.socket) {
            Ok(socket) => socket,
            Err(error) => return error!("metrics cannot be served: {error}"),
        };
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        // The semaphore is never closed.
        while let Ok(permit) = permits.clone().acquire_owned().await {
            match socket.accept().await {
                Ok((stream, _)) => {
                    let reader = reader.clone();
                    tokio::spawn(async move {
                        let _permit = permit;
                        serve_connection(stream, reader, self.process).await;
                    });
                }
                Err(error) => {
                    debug!("a connection for metrics was not accepted: {error}");
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }
}

/// Serves the only request of a connection.
async fn serve_connection(
    stream: TcpStream,
    reader: MetricsReader<KafkaMetrics>,
    process: ProcessMetrics,
) {
    let service = service_fn(|request| {
        let reader = reader.clone();
        async move { Ok::<_, Infallible>(metrics_response(&request, &reader, process).await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    match timeout(CONNECTION_TIMEOUT, connection).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!("a connection for metrics ended: {error}"),
        Err(_) => debug!("a connection for metrics took too long"),
    }
}

async fn metrics_response(
    request: &Request<Incoming>,
    reader: &MetricsReader<KafkaMetrics>,
    process: ProcessMetrics,
) -> Response<Full<Bytes>> {
    if request.uri().path() != "/metrics" {
        return text_response(StatusCode::NOT_FOUND, "the metrics are at /metrics\n".into());
    }
    if request.method() != Method::GET {
        let mut response =
            text_response(StatusCode::METHOD_NOT_ALLOWED, "only GET is supported\n".into());
        let get = HeaderValue::from_static("GET");
        response.headers_mut().insert(ALLOW, get);
        return response;
    }
    match timeout(METRICS_TIMEOUT, reader.read()).await {
        Ok(Some(metrics)) => {
            text_response(StatusCode::OK, prometheus_text(&metrics) + &process.prometheus_text())
        }
        Ok(None) => text_response(StatusCode::SERVICE_UNAVAILABLE, "the node has stopped\n".into()),
        Err(_) => text_response(StatusCode::SERVICE_UNAVAILABLE, "the node is busy\n".into()),
    }
}

fn text_response(status: StatusCode, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    let format = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, format);
    response
}
