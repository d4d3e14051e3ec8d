//! A router: it forwards each request of a client to the owner of its key, and retries while that
//! is safe.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Path, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use prometheus::{IntCounter, Registry, TextEncoder};
use quorate::metadata::check_topic_name;
use quorate::routing::{Route, RouteError, Routes};
use quorate::types::TopicId;
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout_at};

use crate::admission::{Admission, discard, max_value_bytes};
use crate::cluster::Cluster;
use crate::tenants::{TENANTS, is_valid_key};
use crate::{Shutdown, probe, serve};

/// How long a request is retried. It outlasts the session of a dead worker, and the opening of its
/// shards.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// How long one worker may take. A frozen worker accepts connections, and never responds.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub cluster: Cluster,
    /// The address for clients, probes and metrics
    #[arg(long, default_value = "127.0.0.1:8080")]
    pub listen: SocketAddr,
}

pub async fn run(options: Options, shutdown: Shutdown) -> anyhow::Result<()> {
    let listener = TcpListener::bind(options.listen).await?;

    let spec = options.cluster.observer()?;
    let Some(routes) = shutdown.interrupt(Routes::start(spec)).await.transpose()? else {
        return Ok(());
    };

    // Workers speak plain HTTP, so this client needs no certificates.
    let client = reqwest::Client::builder()
        .tls_certs_only([])
        .no_proxy()
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(ATTEMPT_TIMEOUT)
        .build()?;
    let forwarder =
        Forwarder { routes, client, admission: Admission::new(), metrics: Metrics::new()? };
    println!("router at {}", listener.local_addr()?);

    let is_running = async |State(router): Shared| probe(router.routes.status().await.is_running);
    let app = axum::Router::new()
        .route("/tenants/{tenant}/keys/{key}", get(handle).put(handle).delete(handle))
        .route("/livez", get(is_running))
        .route("/readyz", get(is_running))
        .route("/metrics", get(metrics))
        .with_state(Arc::new(forwarder));
    serve(listener, app, shutdown.requested(), REQUEST_TIMEOUT).await;
    Ok(())
}

struct Forwarder {
    routes: Routes,
    client: reqwest::Client,
    admission: Admission,
    metrics: Metrics,
}

type Shared = State<Arc<Forwarder>>;

struct KeyRequest {
    method: Method,
    tenant: String,
    key: String,
    value: Bytes,
}

/// The result of one attempt.
enum Attempt {
    Done(Response),
    /// The request has not been executed.
    Refused,
    /// The request may have been executed.
    Unknown(String),
}

async fn handle(
    State(forwarder): Shared,
    method: Method,
    Path((tenant, key)): Path<(String, String)>,
    body: Body,
) -> Response {
    if !is_valid_key(&key) {
        let rule = "a key has 1 to 256 letters, digits and -_.: and does not begin with a dot\n";
        return (StatusCode::BAD_REQUEST, rule).into_response();
    }

    let response = forwarder.receive(method, tenant, key, body).await;
    forwarder.metrics.requests.inc();
    if response.status().is_server_error() {
        forwarder.metrics.failures.inc();
    }
    response
}

impl Forwarder {
    /// Waits for memory, reads the value, and forwards the request.
    async fn receive(&self, method: Method, tenant: String, key: String, body: Body) -> Response {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let image = self.routes.image();
        let topic = image.topics().by_name(&tenant).map(|topic| topic.id());
        let topic = topic.filter(|id| !image.is_being_deleted(*id));

        let max_bytes = max_value_bytes(&image, &tenant);
        let Ok(_permits) = timeout_at(deadline, self.admission.admit(&tenant, max_bytes)).await
        else {
            discard(body).await;
            return unavailable("there are too many requests");
        };
        let value = match timeout_at(deadline, to_bytes(body, max_bytes)).await {
            Ok(Ok(value)) => value,
            Ok(Err(_)) => return too_large(max_bytes),
            Err(_) => return unavailable("the value has not arrived in time"),
        };

        self.forward(&KeyRequest { method, tenant, key, value }, topic, deadline).await
    }

    /// Sends a request to the owner of its key, and retries while that is safe. `topic` is the
    /// tenant's topic when the request arrived, if the router knew the tenant.
    async fn forward(
        &self,
        request: &KeyRequest,
        mut topic: Option<TopicId>,
        deadline: Instant,
    ) -> Response {
        // Never change this hash function: it decides which database stores a key.
        let hash = crc32c::crc32c(request.key.as_bytes());

        // Use the tenant's shard count: a Kafka client can add partitions, but the keys never move.
        let choose_shard = |partitions: i32| {
            let tenant = TENANTS.get(&self.routes.image(), &request.tenant).ok().flatten();
            let shards = tenant.map_or(partitions, |tenant| tenant.settings.shards);
            (hash % shards as u32) as i32
        };

        while Instant::now() < deadline {
            let route =
                match timeout_at(deadline, self.routes.owner_with(&request.tenant, choose_shard))
                    .await
                {
                    Ok(Ok(route)) => route,
                    Ok(Err(RouteError::UnknownTopic { .. } | RouteError::NoAddress { .. })) => {
                        return self.respond_to_unknown_tenant(&request.tenant, deadline).await;
                    }
                    Ok(Err(_)) | Err(_) => break,
                };

            // A request for a deleted tenant must not reach a new tenant of the same name.
            let routed_topic = route.shard().topic_id;
            if *topic.get_or_insert(routed_topic) != routed_topic {
                return unavailable("the tenant was deleted and created again meanwhile");
            }

            // Check the size again: the metadata may have lacked the tenant when the request
            // arrived.
            let max_bytes = max_value_bytes(&self.routes.image(), &request.tenant);
            if request.value.len() > max_bytes {
                return too_large(max_bytes);
            }

            match self.send(&route, request).await {
                Attempt::Done(response) => return response,
                // A write that ran twice could undo another client's write in between. So only the
                // client may retry it.
                Attempt::Unknown(reason) if !request.method.is_safe() => {
                    tracing::warn!("a write to {} has an unknown outcome: {reason}", route.address);
                    let text = "the write may or may not have taken effect\n";
                    return (StatusCode::GATEWAY_TIMEOUT, text).into_response();
                }
                Attempt::Refused | Attempt::Unknown(_) => {
                    self.routes.wait_before_retry(&route).await
                }
            }
        }
        unavailable("no worker has accepted the request")
    }

    /// Controllers that were restored from a backup lack the newer tenants. A 404 would tell a
    /// client that its key does not exist, so a worker has to confirm that the storage lacks the
    /// tenant too.
    async fn respond_to_unknown_tenant(&self, tenant: &str, deadline: Instant) -> Response {
        let not_found = (StatusCode::NOT_FOUND, "there is no such tenant\n");
        if check_topic_name(tenant).is_err() {
            return not_found.into_response();
        }

        let image = self.routes.image();
        let workers = image
            .brokers()
            .filter(|broker| !broker.fenced)
            .filter_map(|broker| image.worker(broker.id));
        let urls: Vec<_> = workers
            .map(|worker| format!("http://{}/stored-tenants/{tenant}", worker.address))
            .collect();
        for url in urls {
            let Ok(response) = timeout_at(deadline, self.client.get(url).send()).await else {
                break;
            };
            match response.map(|response| response.status()) {
                Ok(StatusCode::NO_CONTENT) => return not_found.into_response(),
                Ok(StatusCode::OK) => {
                    return unavailable(
                        "only the storage has this tenant, so an administrator has to adopt it",
                    );
                }
                _ => {}
            }
        }
        unavailable("no worker can confirm that the tenant does not exist")
    }

    async fn send(&self, route: &Route, request: &KeyRequest) -> Attempt {
        let KeyRequest { method, tenant, key, value } = request;
        let url = format!("http://{}/shards/{tenant}/{key}?shard={}", route.address, route.shard());
        let exchange = async {
            let response =
                self.client.request(method.clone(), url).body(value.clone()).send().await?;
            Ok::<_, reqwest::Error>((response.status(), response.bytes().await?))
        };

        match exchange.await {
            Ok((StatusCode::OK, value)) => Attempt::Done(value.into_response()),
            Ok((StatusCode::NO_CONTENT, _)) if method.is_safe() => {
                Attempt::Done((StatusCode::NOT_FOUND, "there is no such key\n").into_response())
            }
            Ok((StatusCode::NO_CONTENT, _)) => {
                Attempt::Done(StatusCode::NO_CONTENT.into_response())
            }
            Ok((StatusCode::MISDIRECTED_REQUEST, _)) => Attempt::Refused,
            Ok((status, text)) => {
                Attempt::Unknown(format!("{status}: {}", String::from_utf8_lossy(&text)))
            }
            Err(error) if error.is_connect() => Attempt::Refused,
            Err(error) => Attempt::Unknown(format!("{:#}", anyhow::Error::from(error))),
        }
    }
}

fn unavailable(reason: &str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}; nothing has changed\n")).into_response()
}

fn too_large(max_bytes: usize) -> Response {
    (StatusCode::PAYLOAD_TOO_LARGE, format!("a value has at most {max_bytes} bytes\n"))
        .into_response()
}

/// The router's own metrics.
struct Metrics {
    registry: Registry,
    requests: IntCounter,
    failures: IntCounter,
}

impl Metrics {
    fn new() -> prometheus::Result<Metrics> {
        let requests = IntCounter::new("tenant_service_requests_total", "Requests for keys.")?;
        let failures =
            IntCounter::new("tenant_service_failures_total", "Responses with a 5xx status.")?;

        let registry = Registry::new();
        registry.register(Box::new(requests.clone()))?;
        registry.register(Box::new(failures.clone()))?;
        Ok(Metrics { registry, requests, failures })
    }
}

/// quorate reports its metrics in Prometheus's text format, so the router can append its own.
async fn metrics(State(forwarder): Shared) -> Response {
    let mut text = forwarder.routes.status().await.to_prometheus();
    match TextEncoder::new().encode_utf8(&forwarder.metrics.registry.gather(), &mut text) {
        Ok(()) => text.into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
