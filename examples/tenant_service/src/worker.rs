//! A worker: it opens the databases of its shards, and serves the requests of routers.
//!
//! | Status | Meaning for the router |
//! |---|---|
//! | 200, 204 | Done. 204 also means that the key has no value. |
//! | 421 | Refused, and nothing has changed. Retry with a new route. |
//! | 500 | Failed. A write may have taken effect. |

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow};
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use object_store::ObjectStore;
use quorate::shards::{
    CloseReason, Grant, ShardError, ShardInfo, ShardOwner, WorkerHandle, WorkerSpec,
};
use serde::Deserialize;
use slatedb::Db;
use slatedb::config::{DurabilityLevel, ReadOptions};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::database::Location;
use crate::tenants::is_valid_key;
use crate::watchdog::{watch_cluster, watch_shard};
use crate::{Shutdown, probe, serve, storage};

/// Kubernetes kills a process 30 seconds after SIGTERM.
pub const LEAVE_SECONDS: u64 = 25;

/// How long a request may delay the close of its shard. A write normally ends well before, with a known outcome.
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
    /// The most shards that fit into this worker's memory
    #[arg(long)]
    pub max_shards: Option<usize>,
    /// The time to hand the shards over after SIGTERM; use 7 with Docker's default of 10
    #[arg(long, default_value_t = LEAVE_SECONDS)]
    pub leave_seconds: u64,
}

pub async fn run(options: Options, shutdown: Shutdown) -> anyhow::Result<()> {
    let listener = TcpListener::bind(options.listen).await?;
    let mut address = listener.local_addr()?;
    address.set_ip(options.advertised_ip.unwrap_or(address.ip()));

    let mut spec = WorkerSpec::new(&options.cluster.controllers)?
        .with_address(address.to_string())
        .with_client_security(options.cluster.security()?)
        .with_leave_timeout(Duration::from_secs(options.leave_seconds));
    if let Some(id) = &options.cluster.cluster_id {
        spec = spec.with_cluster_id(id);
    }
    if let Some(count) = options.max_shards {
        spec = spec.with_max_shards(count);
    }

    let (hand_over_sender, can_hand_over) = watch::channel(false);
    let start = async {
        let store = storage::open(&options.storage).await?;
        anyhow::Ok(spec.start(Databases { store, can_hand_over }).await?)
    };
    let Some(worker) = shutdown.interrupt(start).await.transpose()? else {
        return Ok(());
    };
    tokio::spawn(watch_cluster(worker.handle(), hand_over_sender));
    println!("worker at {address}");

    let app = axum::Router::new()
        .route("/shards/{tenant}/{key}", get(handle).put(handle).delete(handle))
        .route("/livez", get(async |State(it): Worker| probe(it.status().await.is_running)))
        .route("/readyz", get(async |State(it): Worker| probe(it.status().await.is_ready())))
        .route("/metrics", get(async |State(it): Worker| it.status().await.to_prometheus()))
        .with_state(worker.handle());

    // The server outlives `leave`, because each shard is served here until its next owner is ready.
    let leave = async {
        shutdown.interrupt(worker.stopped()).await;
        let left = worker.leave().await;

        // A router that lags can retry a write after a refusal, but not after a broken connection.
        sleep(DRAIN_TIMEOUT).await;
        left
    };
    Ok(serve(listener, app, leave, DRAIN_TIMEOUT).await?)
}

struct Databases {
    store: Arc<dyn ObjectStore>,
    /// Whether a controller could give a released shard to another worker now.
    can_hand_over: watch::Receiver<bool>,
}

struct Shard {
    location: Location,
    /// `None` if the shard was opened only to be deleted.
    db: Option<Db>,
    /// The writer epoch that `open` has claimed.
    epoch: u64,
    requests: AtomicU64,
}

impl ShardOwner for Databases {
    type Shard = Shard;

    /// A worker whose storage hangs looks idle. This keeps the balancer from moving shards to it.
    async fn prepare(&self, _: &ShardInfo) -> Result<(), ShardError> {
        Ok(storage::check_writable(&self.store).await?)
    }

    async fn open(&self, shard: &ShardInfo, grant: Grant) -> Result<Shard, ShardError> {
        storage::check_writable(&self.store).await?;

        let name = format!("{}/{}", shard.topic_id(), shard.index());
        let location = Location::new(self.store.clone(), &name);

        // An earlier attempt may have deleted half of the files, so SlateDB could not open them.
        if shard.image().is_being_deleted(shard.topic_id()) {
            return Ok(Shard { location, db: None, epoch: 0, requests: AtomicU64::new(0) });
        }

        // The order matters. A worker can be frozen at any point, and must not fence its successor when it wakes. If it was
        // frozen before the check, the check fails. If it was frozen after it, the successor has taken this epoch.
        let stored = location.read_epoch().await?;
        let epoch = stored.ok_or("its data is deleted; delete the tenant again")? + 1;
        grant.check()?;
        let db = location.claim(epoch).await?;

        tokio::spawn(watch_shard(db.clone(), location.clone(), grant, self.can_hand_over.clone()));
        Ok(Shard { location, db: Some(db), epoch, requests: AtomicU64::new(0) })
    }

    async fn close(&self, shard: Shard, reason: CloseReason) -> Result<(), ShardError> {
        // In a task of its own, the database finishes closing even if the storage returns late.
        let closing = tokio::spawn(close_database(shard, reason));
        if reason == CloseReason::Deleted {
            return Ok(closing.await??);
        }

        // Every acknowledged write is durable already. The flush only shortens the next owner's
        // replay of the log, so that owner does not wait long for it.
        match timeout(FLUSH_TIMEOUT, closing).await {
            Ok(closed) => Ok(closed??),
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

async fn close_database(shard: Shard, reason: CloseReason) -> anyhow::Result<()> {
    let closed = match shard.db {
        Some(db) => db.close().await,
        None => Ok(()),
    };

    // If the tenant was deleted while this worker was cut off or stalled, the flush may have
    // written objects again.
    if reason == CloseReason::Deleted || shard.location.is_deleted().await? {
        return shard.location.delete().await;
    }
    Ok(closed?)
}

type Worker = State<WorkerHandle<Databases>>;

#[derive(Deserialize)]
struct Routed {
    shard: String,
}

async fn handle(
    State(worker): Worker,
    method: Method,
    Path((tenant, key)): Path<(String, String)>,
    Query(routed): Query<Routed>,
    value: Bytes,
) -> Response {
    let (Ok(routed), true) = (routed.shard.parse(), is_valid_key(&key)) else {
        return (StatusCode::BAD_REQUEST, "the shard or the key is invalid").into_response();
    };
    let shard = match worker.unconfirmed_shard(&tenant, routed) {
        Ok(shard) => shard,
        Err(refusal) => {
            return (StatusCode::MISDIRECTED_REQUEST, refusal.to_string()).into_response();
        }
    };
    shard.requests.fetch_add(1, Ordering::Relaxed);

    // A write of a former owner would have an unknown outcome, and could bring back objects of a deleted tenant. Nothing is
    // written yet, so the router can retry elsewhere.
    if method != Method::GET
        && let Err(refusal) = confirm(&shard, shard.grant()).await
    {
        return (StatusCode::MISDIRECTED_REQUEST, format!("{refusal:#}")).into_response();
    }

    // The shard cannot close while this request holds it, and nobody else serves it meanwhile.
    let closing = async {
        shard.grant().closing().await;
        sleep(CLOSING_GRACE).await;
    };
    let result = tokio::select! {
        result = execute(&shard, shard.grant(), method, &key, value) => result,
        () = closing => Err(anyhow!("the shard is closing")),
    };

    match result {
        Ok(Some(value)) => value.into_response(),
        Ok(None) => StatusCode::NO_CONTENT.into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}")).into_response(),
    }
}

/// Reads or writes a key, and then confirms that this worker still owns the shard.
async fn execute(
    shard: &Shard,
    grant: &Grant,
    method: Method,
    key: &str,
    value: Bytes,
) -> anyhow::Result<Option<Bytes>> {
    let db = shard.db.as_ref().context("the tenant is being deleted")?;
    let mut found = None;
    match method {
        Method::PUT => db.put(key, value).await?.await_durable().await?,
        Method::DELETE => db.delete(key).await?.await_durable().await?,
        _ => {
            // By default a read sees writes that are only in memory, and that a crash would take back.
            let durable = ReadOptions {
                durability_filter: DurabilityLevel::Remote,
                ..ReadOptions::default()
            };
            found = db.get_with_options(key, &durable).await?;
        }
    }

    confirm(shard, grant).await?;
    Ok(found)
}

/// Checks that this worker still owns the shard. With a valid lease it returns at once. Without one the store decides, so
/// the controllers can be down.
async fn confirm(shard: &Shard, grant: &Grant) -> anyhow::Result<()> {
    // `Db::status` would not do: it is only as new as SlateDB's last poll.
    let is_newest_fence = || async {
        let stored = timeout(CONFIRM_TIMEOUT, shard.location.read_epoch()).await??;
        anyhow::Ok(stored == Some(shard.epoch))
    };
    Ok(grant.confirm(is_newest_fence).await?)
}
