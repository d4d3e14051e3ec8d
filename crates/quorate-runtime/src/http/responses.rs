//! The paths of the HTTP listener, and the headers of its responses.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue,
    X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Method, StatusCode};
use tokio::time::Instant;

use super::Content;

type Response = hyper::Response<Full<Bytes>>;

const TEXT: &str = "text/plain; charset=utf-8";
const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
const JSON: &str = "application/json";

/// A page loads only from this listener, runs no inline script, and cannot turn text into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

pub(super) async fn respond(content: &Content, method: &Method, path: &str) -> Response {
    if method != Method::GET && method != Method::HEAD {
        let mut response = text_response(StatusCode::METHOD_NOT_ALLOWED, "everything is read-only");
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }

    let passed = |reason: String| text_response(StatusCode::OK, &reason);
    let result = match path {
        "/livez" => content.sampler.state.borrow().liveness(Instant::now()).map(passed),
        "/readyz" => content.sampler.state.borrow().readiness(Instant::now()).map(passed),
        "/metrics" => content.metrics.get().await.map(|body| body_response(PROMETHEUS_TEXT, body)),
        "/status.json" => content.status.get().await.map(|body| body_response(JSON, body)),
        _ => Ok(match content.files.lock().iter().find(|file| file.path == path) {
            Some(file) => response(StatusCode::OK, file.content_type, file.content.into()),
            None => not_found(),
        }),
    };
    result.unwrap_or_else(|why| text_response(StatusCode::SERVICE_UNAVAILABLE, &why.to_string()))
}

fn body_response(content_type: &str, body: Option<Bytes>) -> Response {
    body.map_or_else(not_found, |body| response(StatusCode::OK, content_type, body))
}

fn not_found() -> Response {
    text_response(StatusCode::NOT_FOUND, "not found; try /metrics, /livez or /readyz")
}

fn text_response(status: StatusCode, line: &str) -> Response {
    response(status, TEXT, format!("{line}\n").into())
}

fn response(status: StatusCode, content_type: &str, body: Bytes) -> Response {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;

    let headers = response.headers_mut();
    if let Ok(content_type) = HeaderValue::from_str(content_type) {
        headers.insert(CONTENT_TYPE, content_type);
    }
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    response
}
