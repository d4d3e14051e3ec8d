//! A worker: it opens the databases of its shards, and serves the requests of routers.
//!
//! | Status | Meaning for the router |
//! |---|---|
//! | 200, 204 | Done. 204 also means that the key has no value. |
//! | 421 | Refused, and nothing has changed. Retry with a new route. |
//! | 500 | Failed. A write may have taken effect. |

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{anyhow, ensure};
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Path, Query, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use quorate::shards::{
    CloseReason, Grant, ShardError, ShardInfo, ShardOwner, ShardRef, WorkerHandle, WorkerSpec,
};
use serde::Deserialize;
use slatedb::config::{DurabilityLevel, ReadOptions};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::admission::{Admission, discard, max_value_bytes};
use crate::cluster::Cluster;
use crate::database::{Database, Location, Reservation};
use crate::storage::Storage;
use crate::tenants::{MAX_VALUE_BYTES, TENANTS, is_valid_key};
use crate::watchdog::{watch_cluster, watch_shard};
use crate::{Shutdown, probe, serve};

/// The default time for a graceful shutdown. Kubernetes kills a process 30 seconds after SIGTERM.
pub const LEAVE_SECONDS: u64 = 25;

/// The default limits, which suit a worker with 2 GiB of memory.
pub const MAX_SHARDS: usize = 100;
pub const WRITE_BUFFER_MIB: usize = 512;

/// Limits concurrent calls such as `open`, which replays a write-ahead log. If a restarted worker
/// opened all its shards at once, every call could time out.
const CONCURRENT_CALLS: usize = 16;

/// How long a request may wait for memory. The router must get the refusal before it gives up.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a worker looks for remains of deleted tenants.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);

/// How long a request may delay the close of its shard. A write normally ends well before, with a
/// known outcome.
const CLOSING_GRACE: Duration = Duration::from_secs(3);

/// How long the next owner waits for the flush of a shard.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(8);

/// How long the storage may take to confirm the ownership.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(4);

/// How long the server refuses requests after `leave`, and then waits for the last responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub cluster: Cluster,
    /// s3://BUCKET/PREFIX, or a directory that all workers share
    #[arg(long, env = "STORAGE")]
    pub storage: String,
    /// The address for routers, probes and metrics
    #[arg(long, default_value = "127.0.0.1:0")]
    pub listen: SocketAddr,
    /// The address at which routers reach this machine, if it is not that of --listen
    #[arg(long, env = "POD_IP")]
    pub advertised_ip: Option<IpAddr>,
    /// The most shards that this worker opens
    #[arg(long, default_value_t = MAX_SHARDS)]
    pub max_shards: usize,
    /// The memory for recent writes, which is divided by --max-shards. The worker needs twice as
    /// much, and 1 GiB more
    #[arg(long, default_value_t = WRITE_BUFFER_MIB)]
    pub write_buffer_mib: usize,
    /// The time to hand the shards over after SIGTERM; use 7 with Docker's default of 10
    #[arg(long, default_value_t = LEAVE_SECONDS)]
    pub leave_seconds: u64,
}

pub async fn run(options: Options, shutdown: Shutdown) -> anyhow::Result<()> {
    // Each shard gets a fixed share of the memory. The total then stays within the limit even after
    // a failover, when this worker replays the writes of several other workers.
    let buffer_bytes_per_shard = (options.write_buffer_mib << 20) / options.max_shards.max(1);
    ensure!(
        buffer_bytes_per_shard >= MAX_VALUE_BYTES,
        "each shard must be able to buffer a value of {MAX_VALUE_BYTES} bytes; raise --write-buffer-mib, or lower --max-shards"
    );

    let listener = TcpListener::bind(options.listen).await?;
    let mut address = listener.local_addr()?;
    address.set_ip(options.advertised_ip.unwrap_or(address.ip()));

    let mut spec = WorkerSpec::new(&options.cluster.controllers)?
        .with_address(address.to_string())
        .with_client_security(options.cluster.security()?)
        .with_max_shards(options.max_shards)
        .with_max_concurrent_calls(CONCURRENT_CALLS)
        .with_leave_timeout(Duration::from_secs(options.leave_seconds));
    if let Some(id) = &options.cluster.cluster_id {
        spec = spec.with_cluster_id(id);
    }

    let (hand_over_sender, can_hand_over) = watch::channel(false);
    let start = async {
        // A worker with the wrong storage exits before it registers, so it never gets a shard.
        let (cluster_id, image) = options.cluster.read_metadata().await?;
        let storage = Storage::open(&options.storage, cluster_id)?;
        storage.check_at_start(&image).await?;

        let admission = Admission::new();
        let databases = Databases { storage, admission, buffer_bytes_per_shard, can_hand_over };
        anyhow::Ok(spec.start(databases).await?)
    };
    let Some(worker) = shutdown.interrupt(start).await.transpose()? else {
        return Ok(());
    };
    tokio::spawn(watch_cluster(worker.handle(), hand_over_sender));
    tokio::spawn(clean_up(worker.owner().storage.clone()));
    println!("worker at {address}");

    let app = axum::Router::new()
        .route("/shards/{tenant}/{key}", get(handle).put(handle).delete(handle))
        .route("/stored-tenants/{tenant}", get(find_stored_tenant))
        .route("/livez", get(async |State(worker): Worker| probe(worker.status().await.is_running)))
        .route(
            "/readyz",
            get(async |State(worker): Worker| probe(worker.status().await.is_ready())),
        )
        .route("/metrics", get(async |State(worker): Worker| worker.status().await.to_prometheus()))
        .with_state(worker.handle());

    // The server outlives `leave`, because each shard is served here until its next owner is ready.
    let leave = async {
        shutdown.interrupt(worker.stopped()).await;
        let left = worker.leave().await;

        // Keep refusing requests for a moment. A router with stale routes can retry a write after a
        // refusal, but not after a broken connection.
        sleep(DRAIN_TIMEOUT).await;
        left
    };
    Ok(serve(listener, app, leave, DRAIN_TIMEOUT).await?)
}

async fn clean_up(storage: Storage) {
    loop {
        if let Err(error) = storage.remove_deleted_data().await {
            tracing::warn!("cannot remove the remains of deleted tenants: {error:#}");
        }
        sleep(CLEANUP_INTERVAL).await;
    }
}

struct Databases {
    storage: Storage,
    admission: Admission,
    buffer_bytes_per_shard: usize,
    /// Whether a controller could give a released shard to another worker now.
    can_hand_over: watch::Receiver<bool>,
}

#[derive(Default)]
struct Shard {
    /// `None` if the shard was opened only to be deleted.
    database: Option<Database>,
    requests: AtomicU64,
}

impl ShardOwner for Databases {
    type Shard = Shard;

    /// Checks the storage before a shard moves here. A worker whose storage hangs looks idle, so
    /// the balancer would otherwise move shards to it.
    async fn prepare(&self, shard: &ShardInfo) -> Result<(), ShardError> {
        Ok(self.storage.check(shard.image()).await?)
    }

    async fn open(&self, shard: &ShardInfo, grant: Grant) -> Result<Shard, ShardError> {
        // A deletion needs this check too: in the wrong storage it would succeed, and delete
        // nothing.
        self.storage.check(shard.image()).await?;

        let is_being_deleted = shard.image().is_being_deleted(shard.topic_id());
        let tenant = match TENANTS.get(shard.image(), shard.topic())? {
            Some(tenant) => tenant,
            None if is_being_deleted => return Ok(Shard::default()),
            None => {
                return Err("the topic is no tenant; remove it with `quorate topics delete`".into());
            }
        };
        let location = Location::new(self.storage.clone(), tenant.data_id, shard.index());

        // Delete without opening the database: an earlier attempt may have removed half its files.
        if is_being_deleted {
            location.delete().await?;
            return Ok(Shard::default());
        }

        // The command `create` may have died before it stored the tenant's name. Store the name
        // before any write, because `adopt` cannot find the data without it.
        self.storage.write_tenant(shard.topic(), &tenant).await?;

        // Read the epoch, check the grant, and only then claim the epoch, so that a paused worker
        // cannot fence its successor. After a pause before the check, the check fails. After a
        // later pause, the claim fails if the successor has already claimed this epoch.
        let epoch = location.read_next_epoch().await?;
        grant.check()?;
        let database = Database::open(location.clone(), epoch, self.buffer_bytes_per_shard).await?;

        tokio::spawn(watch_shard(database.db.clone(), location, grant, self.can_hand_over.clone()));
        Ok(Shard { database: Some(database), requests: AtomicU64::new(0) })
    }

    async fn close(&self, shard: Shard, reason: CloseReason) -> Result<(), ShardError> {
        let Some(database) = shard.database else {
            return Ok(());
        };

        if reason == CloseReason::Deleted {
            let location = database.location.clone();
            database.close().await?;
            return Ok(location.delete().await?);
        }

        // Every acknowledged write is durable already. The flush only shortens the next owner's
        // replay of the log, so a timeout keeps a slow flush from delaying the handover.
        let closing = async {
            if reason != CloseReason::Lost
                && let Err(error) = database.flush().await
            {
                tracing::warn!("the flush has failed: {error:#}");
            }
            database.close().await
        };
        match timeout(FLUSH_TIMEOUT, closing).await {
            Ok(closed) => Ok(closed?),
            Err(_) => {
                tracing::warn!("the flush has not ended within {FLUSH_TIMEOUT:?}");
                Ok(())
            }
        }
    }

    fn load(&self, shard: &Shard) -> Option<u64> {
        Some(shard.requests.swap(0, Ordering::Relaxed))
    }
}

type Worker = State<WorkerHandle<Databases>>;

/// Responds with 200 if the storage has the tenant, and with 204 if it does not. Routers have no
/// access to the storage.
async fn find_stored_tenant(State(worker): Worker, Path(tenant): Path<String>) -> Response {
    match worker.owner().storage.has_tenant(&worker.metadata().image, &tenant).await {
        Ok(true) => StatusCode::OK.into_response(),
        Ok(false) => StatusCode::NO_CONTENT.into_response(),
        Err(error) => refuse(error),
    }
}

#[derive(Deserialize)]
struct Routed {
    shard: String,
}

async fn handle(
    State(worker): Worker,
    method: Method,
    Path((tenant, key)): Path<(String, String)>,
    Query(routed): Query<Routed>,
    body: Body,
) -> Response {
    let (Ok(routed), true) = (routed.shard.parse(), is_valid_key(&key)) else {
        return (StatusCode::BAD_REQUEST, "the shard or the key is invalid").into_response();
    };

    // SlateDB continues a write even if the router disconnects. A separate task is not cancelled by
    // the disconnect, so the write keeps counting against the memory limits.
    let response = tokio::spawn(respond(worker, method, tenant, routed, key, body)).await;
    response.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

async fn respond(
    worker: WorkerHandle<Databases>,
    method: Method,
    tenant: String,
    routed: ShardRef,
    key: String,
    body: Body,
) -> Response {
    let deadline = Instant::now() + BACKPRESSURE_TIMEOUT;
    let max_bytes = max_value_bytes(&worker.metadata().image, &tenant);
    let Ok(_permits) =
        timeout_at(deadline, worker.owner().admission.admit(&tenant, max_bytes)).await
    else {
        discard(body).await;
        return refuse("the worker has too many requests");
    };
    let Ok(Ok(value)) = timeout(BACKPRESSURE_TIMEOUT, to_bytes(body, max_bytes)).await else {
        return refuse("the value is too large, or has not arrived");
    };

    let shard = match worker.unconfirmed_shard(&tenant, routed) {
        Ok(shard) => shard,
        Err(refusal) => return refuse(refusal),
    };
    let Some(database) = &shard.database else {
        return refuse("the tenant is being deleted");
    };
    shard.requests.fetch_add(1, Ordering::Relaxed);

    let mut operation = Operation::Read;
    if !method.is_safe() {
        // A write of a former owner would have an unknown outcome, and could bring back objects of
        // a deleted tenant.
        if let Err(refusal) = confirm(database, shard.grant()).await {
            return refuse(refusal);
        }

        let reservation =
            match timeout_at(deadline, database.reserve(key.len() + value.len())).await {
                Ok(Ok(reservation)) => reservation,
                Ok(Err(error)) => return refuse(error),
                Err(_) => return refuse("the write buffer of the shard is full"),
            };
        operation = Operation::Write(reservation, (method == Method::PUT).then_some(value));
    }

    // The shard cannot close while this request holds it, and no other worker serves it meanwhile.
    // So abort the request if it delays the close for too long.
    let closing = async {
        shard.grant().closing().await;
        sleep(CLOSING_GRACE).await;
    };
    let result = tokio::select! {
        result = execute(database, shard.grant(), &key, operation) => result,
        () = closing => Err(anyhow!("the shard is closing")),
    };

    match result {
        Ok(Some(value)) => value.into_response(),
        Ok(None) => StatusCode::NO_CONTENT.into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}")).into_response(),
    }
}

/// The response to a request that has changed nothing, so that the router can retry it.
fn refuse(reason: impl Display) -> Response {
    (StatusCode::MISDIRECTED_REQUEST, format!("{reason:#}")).into_response()
}

enum Operation<'a> {
    Read,
    /// Without a value, the write deletes the key.
    Write(Reservation<'a>, Option<Bytes>),
}

/// Reads or writes a key, and then confirms that this worker still owns the shard.
async fn execute(
    database: &Database,
    grant: &Grant,
    key: &str,
    operation: Operation<'_>,
) -> anyhow::Result<Option<Bytes>> {
    let mut found = None;
    match operation {
        Operation::Write(reservation, value) => {
            reservation.write(key, value).await?.await_durable().await?
        }
        Operation::Read => {
            // Read only durable writes. By default a read also sees writes that are only in memory,
            // and that a crash would lose.
            let durable = ReadOptions {
                durability_filter: DurabilityLevel::Remote,
                ..ReadOptions::default()
            };
            found = database.db.get_with_options(key, &durable).await?;
        }
    }

    confirm(database, grant).await?;
    Ok(found)
}

/// Checks that this worker still owns the shard. A valid lease proves that at once. Without a
/// lease, the writer epoch in the storage decides, which works even while the controllers are down.
async fn confirm(database: &Database, grant: &Grant) -> anyhow::Result<()> {
    let is_newest_fence = || async { timeout(CONFIRM_TIMEOUT, database.is_newest_writer()).await? };
    Ok(grant.confirm(is_newest_fence).await?)
}
