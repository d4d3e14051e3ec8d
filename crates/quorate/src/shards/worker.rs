//! A worker: a broker without directories, whose shards the user's [`ShardOwner`] opens.

use std::fmt;
use std::ops::{Deref, RangeInclusive};
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_broker::__private::{LeaseClock, ShardRunner, WorkerConfig};
use quorate_broker::shards::{NotOwner, OpenShard, ShardOwner, ShardRef};
use quorate_kafka_node::broker::BrokerNode;
use quorate_kafka_node::events::PublishedMetadata;
use quorate_metadata::balancing::{check_worker_sizes, format_labels};
use quorate_metadata::shards::FIRST_DRAWN_ID;
use quorate_protocol::extensions::{BrokerLabels, WorkerRegistration};
use quorate_runtime::{
    ClientSecurity, MessageSender, NodeError, StartError, message_channel, os_seeded_rng,
};
use quorate_types::{Address, ErrorCode, MonoTime, NodeId};
use tokio::runtime::Handle;

use super::dyn_runner::DynRunner;
use super::worker_status::{CallRecorder, StatusReader, WorkerStatus};
use crate::box_future::BoxFuture;
use crate::nodes::broker::hosted_node::{BrokerMessage, UserCode};
use crate::nodes::broker::listeners::Listeners;
use crate::nodes::broker::socket_thread::SocketThread;
use crate::nodes::broker::start::{NodeParts, failed_start, wait_until_started};
use crate::nodes::tuning::check_timeouts;
use crate::nodes::{BrokerHandle, BrokerSpec, MetadataWatch, RunningBroker, run_blocking};

/// How long a worker that leaves waits for controllers that do not respond. It outlasts a failover.
const LEAVE_SILENCE_TIMEOUT: Duration = Duration::from_secs(6);

/// How often the loads of the shards are measured.
const LOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The configuration of a worker. Create it, chain its `with_` methods, and [`start`](Self::start)
/// it. The [module](crate::shards) has an example.
///
/// A worker needs neither an id nor a directory. Its controllers need a manager, or
/// [`shards_enable`](quorate_controller::ControllerConfig::shards_enable).
#[must_use]
pub struct WorkerSpec {
    broker: BrokerSpec,
    config: WorkerConfig,
}

impl WorkerSpec {
    /// A worker of the controllers at these addresses: `host:port`, separated by commas.
    ///
    /// # Errors
    /// If an address is invalid or repeated.
    pub fn new(controllers: &str) -> Result<WorkerSpec, StartError> {
        let id = FIRST_DRAWN_ID.0 + os_seeded_rng().index(FIRST_DRAWN_ID.0 as usize - 1) as i32;
        let broker = BrokerSpec::new(NodeId(id), "", controllers)?
            .with_shutdown_timeout(LEAVE_SILENCE_TIMEOUT);

        let mut config = WorkerConfig::default();
        config.is_ephemeral = true;
        Ok(WorkerSpec { broker, config })
    }

    /// Sets where clients reach this worker. [Routes](crate::routing::Routes) return the text as it
    /// is. [`start`](Self::start) refuses a wildcard, such as `0.0.0.0:7000`, `[::]:7000`, `:7000`
    /// or port 0.
    pub fn with_address(mut self, address: impl Into<String>) -> WorkerSpec {
        self.config.address = address.into();
        self
    }

    /// Joins only the cluster with this id, and ignores the controllers of other clusters. Without
    /// an id, the worker refuses addresses of different clusters.
    pub fn with_cluster_id(mut self, cluster_id: &str) -> WorkerSpec {
        self.broker = self.broker.with_cluster_id(cluster_id);
        self
    }

    /// Adds a label, which placers see, and a manager in
    /// [`broker_settings`](quorate_metadata::MetadataImage::broker_settings). An operator's label
    /// of the same name takes precedence. The address and the labels have at most 8 KiB together.
    pub fn with_label(mut self, name: impl Into<String>, value: impl Into<String>) -> WorkerSpec {
        self.config.labels.insert(name.into(), value.into());
        self
    }

    /// Sets this worker's share of the load, relative to the default of 100: from 1 to 1,000,000. A
    /// weight set by an operator takes precedence.
    pub fn with_weight(mut self, weight: u32) -> WorkerSpec {
        self.broker = self.broker.with_weight(weight);
        self
    }

    /// Sets the maximum number of shards that the controller assigns to this worker, including
    /// shards that are moving to or from the worker. There is no limit by default, and
    /// [`start`](Self::start) refuses 0.
    ///
    /// The limit is hard: when all workers are full, the remaining shards have no owner, and the
    /// health check reports the missing capacity. A [lost](super::CloseReason::Lost) shard no
    /// longer counts while its `close` runs, so leave some headroom.
    pub fn with_max_shards(mut self, count: usize) -> WorkerSpec {
        self.config.max_shards = Some(count);
        self
    }

    /// Declares the [levels](quorate_metadata::ProgramLevels) that this version of your program
    /// supports; only level 1 by default. The worker stops if the cluster is at another level.
    ///
    /// # Panics
    /// If the range is empty or begins below 1.
    #[track_caller]
    pub fn with_program_levels(mut self, levels: RangeInclusive<i16>) -> WorkerSpec {
        self.broker = self.broker.with_program_levels(levels);
        self
    }

    /// Sets a fixed id instead of a random id. A new process with the same id waits until the
    /// session of the previous process has ended, and a dead worker stays registered until it is
    /// unregistered. Choose an id below 2³⁰. A larger id is treated like a random id: the
    /// operator's settings for that id are removed a day after the worker has left.
    pub fn with_id(mut self, id: NodeId) -> WorkerSpec {
        self.broker.node = id;
        self.broker.raft.local.id = id;
        self.config.is_ephemeral = false;
        self
    }

    /// Lets grants stay valid while the controllers cannot be reached. Reads then continue during
    /// an outage of any length, but **they can be stale**: another worker may own the shard.
    /// [`Grant::confirm`](crate::shards::Grant::confirm) serves through an outage without that
    /// risk.
    ///
    /// Keep calling `Grant::check` after each read. The check still fails once the worker knows
    /// that it has lost the shard.
    pub fn without_lease(mut self) -> WorkerSpec {
        self.config.has_lease = false;
        self
    }

    /// Sets how long `open`, `close` and `discard` may take; 30 seconds by default.
    pub fn with_call_timeout(mut self, timeout: Duration) -> WorkerSpec {
        self.config.call_timeout = timeout;
        self
    }

    /// Sets how long `prepare` may take; two minutes by default.
    pub fn with_prepare_timeout(mut self, timeout: Duration) -> WorkerSpec {
        self.config.prepare_timeout = timeout;
        self
    }

    /// Sets how long [`RunningWorker::leave`] may take; 25 seconds by default. Keep it a few
    /// seconds below the time after which the process is killed: 30 seconds in Kubernetes, and 10
    /// in Docker.
    pub fn with_leave_timeout(mut self, timeout: Duration) -> WorkerSpec {
        self.config.leave_timeout = timeout;
        self
    }

    /// Sets how many shards are prepared at a time, and how many are opened or closed; 256 each by
    /// default.
    pub fn with_max_concurrent_calls(mut self, count: usize) -> WorkerSpec {
        self.config.max_concurrent_calls = count;
        self
    }

    /// Sets how connections to controllers are encrypted and authenticated. If the controllers have
    /// an authorizer, the worker needs Write on the topics with the prefix `quorate:worker:`, or on
    /// `quorate:worker:ID` if it has [an id](Self::with_id).
    pub fn with_client_security(mut self, security: ClientSecurity) -> WorkerSpec {
        self.broker = self.broker.with_client_security(security);
        self
    }

    /// Configures the worker's underlying broker, for example to serve Kafka's clients on a
    /// listener, or to set its rack. The directories and the heartbeat interval are not used. With
    /// an authorizer, a worker that has a listener needs ClusterAction on the cluster.
    pub fn with_broker(mut self, change: impl FnOnce(BrokerSpec) -> BrokerSpec) -> WorkerSpec {
        self.broker = change(self.broker);
        self
    }

    /// Starts the worker. Returns when the worker is ready to be assigned shards. The calls of
    /// `owner` run on the current tokio runtime, and heartbeats on threads of their own.
    ///
    /// The call waits for controllers without a time limit, and logs why. Dropping the future stops
    /// the worker.
    ///
    /// # Errors
    /// If the settings are invalid, if the controllers belong to different clusters or to the wrong
    /// cluster, or if they do not allow workers or this client.
    pub async fn start<O: ShardOwner>(self, owner: O) -> Result<RunningWorker<O>, StartError> {
        let runner = ShardRunner::new(owner);
        let (broker, status) = self.start_broker_boxed(runner.clone()).await?;
        Ok(RunningWorker {
            handle: WorkerHandle { broker: broker.handle(), runner, status },
            broker,
        })
    }

    fn start_broker_boxed(
        self,
        runner: Arc<dyn DynRunner>,
    ) -> BoxFuture<'static, Result<(RunningBroker, Arc<StatusReader>), StartError>> {
        Box::pin(self.start_broker(runner))
    }

    async fn start_broker(
        mut self,
        runner: Arc<dyn DynRunner>,
    ) -> Result<(RunningBroker, Arc<StatusReader>), StartError> {
        self.check()?;
        self.broker.is_worker = true;
        self.broker.cluster_id = self.broker.request_cluster_id().await?;

        let name = self.broker.log_name();
        let bootstrap = self.broker.bootstrap_servers.clone();
        let is_ephemeral = self.config.is_ephemeral;
        let tokio = Handle::current();
        let calls = Arc::new(CallRecorder::new(self.broker.node, lease_clock()));
        let shared_calls = calls.clone();
        let broker =
            run_blocking(move || self.start_threads(runner, shared_calls, tokio)).await??;

        let refusal = tokio::select! {
            has_started = wait_until_started(&broker, &name, &bootstrap) => match has_started {
                true => None,
                false => return Err(failed_start(broker).await),
            },
            reason = wait_for_final_refusal(&broker, is_ephemeral) => Some(reason),
        };
        if let Some(reason) = refusal {
            // It has never registered, so the stop has nothing to report.
            let _ = broker.shutdown().await;
            return Err(StartError::Rejected(reason.into()));
        }

        let status = Arc::new(StatusReader::new(&broker, calls));
        Ok((broker, status))
    }

    fn check(&mut self) -> Result<(), StartError> {
        if self.broker.storage.is_some() || self.broker.controller.is_some() {
            return Err(StartError::invalid_config(
                "a worker has neither a storage nor a controller; start a controller with its own spec",
            ));
        }
        if self.broker.node.0 < 0 {
            return Err(StartError::invalid_config("the id of a worker must not be negative"));
        }
        if self.config.max_shards == Some(0) {
            return Err(StartError::invalid_config(
                "a worker with a limit of 0 shards would serve nothing; pass at least 1 to \
                 WorkerSpec::with_max_shards",
            ));
        }
        self.broker.check_tuning()?;
        check_timeouts([
            ("the call timeout", Some(&mut self.config.call_timeout)),
            ("the prepare timeout", Some(&mut self.config.prepare_timeout)),
        ])?;

        if Address::is_wildcard(&self.config.address) {
            return Err(StartError::invalid_config(format!(
                "the address {} of the worker is a wildcard, which tells a router nothing; pass the host and the \
                 port at which clients reach this worker to WorkerSpec::with_address",
                self.config.address
            )));
        }

        // The controller's refusal would name no reason.
        self.broker.check_labels()?;
        let worker = WorkerRegistration::from(&self.config).into();
        let labels = Some(format_labels(&self.broker.labels));
        let own = BrokerLabels { labels, ..Default::default() };
        check_worker_sizes(&worker, &own, self.broker.rack.as_deref())
            .map_err(|error| StartError::invalid_config(format!("the worker is invalid: {error}")))
    }

    fn start_threads(
        self,
        runner: Arc<dyn DynRunner>,
        calls: Arc<CallRecorder>,
        tokio: Handle,
    ) -> Result<RunningBroker, StartError> {
        let WorkerSpec { broker: mut spec, config } = self;
        spec.complete_listeners()?;
        let listeners = Listeners::new(&mut spec.listeners, &tokio)?;
        let socket_thread = SocketThread::start(&spec.thread_name())?;

        let opened = spec.open_log_in_memory()?;
        let mut rng = os_seeded_rng();
        let now = spec.clock.now();
        let node_config = spec.node_config(opened.local, None, &mut rng);
        let node = BrokerNode::for_worker(
            node_config,
            config,
            calls.lease_clock.clone(),
            opened.state,
            rng,
            now,
        )
        .map_err(|error| StartError::from_raft_error(&spec.metadata_log_dir, error))?;

        let (messages, receiver) = message_channel();
        tokio.spawn(report_loads(Arc::downgrade(&runner), messages.clone()));

        let results = messages.clone();
        let user_code = UserCode::Owner(Box::new(move |call| {
            let call = calls.clone().run(runner.clone(), call);
            let results = results.clone();
            tokio.spawn(async move { results.send(BrokerMessage::CallDone(call.await)) });
        }));

        let parts = NodeParts {
            node,
            log: opened.log,
            listeners,
            socket_thread,
            channel: (messages, receiver),
            user_code,
            storage_thread: None,
            controller: None,
        };
        spec.start_event_loop(parts)
    }
}

/// Measures the loads on the user's runtime, so that a slow owner delays no heartbeat. It ends with
/// the worker.
async fn report_loads(runner: Weak<dyn DynRunner>, node: MessageSender<BrokerMessage>) {
    loop {
        tokio::time::sleep(LOAD_INTERVAL).await;
        let Some(runner) = runner.upgrade() else {
            return;
        };
        node.send(BrokerMessage::LoadsMeasured(runner.measure_loads()));
    }
}

/// Waits until the controller rejects the registration for a reason that no retry removes.
async fn wait_for_final_refusal(broker: &RunningBroker, is_ephemeral: bool) -> String {
    let id = broker.id();
    let mut status = broker.status();
    let mut images = broker.watch();
    loop {
        // The controllers of a new cluster have not registered yet.
        let image = broker.metadata().image;
        let has_no_shards = image.controllers().next().is_some() && !image.has_manager();

        let error = status.borrow_and_update().registration_error;
        match error {
            Some(ErrorCode::UnsupportedVersion) if has_no_shards => {
                return "the controllers allow no workers; give all of them a manager, ControllerConfig::shards_enable or \
                        quorate.shards.enable=true"
                    .to_owned();
            }
            Some(ErrorCode::DuplicateBrokerRegistration) if is_ephemeral => {
                return format!("another worker has drawn the same id {id}; start this one again");
            }
            Some(ErrorCode::InvalidRegistration) => {
                return format!(
                    "the id {id} has replicas, a listener is invalid, or the active controller is one of Kafka's"
                );
            }
            _ => {}
        }

        tokio::select! {
            Ok(()) = status.changed() => {}
            Some(_) = images.next() => {}
            else => std::future::pending().await,
        }
    }
}

/// A clock that keeps counting while the machine is suspended. Rust's `Instant` does not, on Linux
/// and macOS.
#[cfg(unix)]
fn lease_clock() -> LeaseClock {
    use nix::time::ClockId;

    #[cfg(any(target_os = "linux", target_os = "android"))]
    const CLOCK: ClockId = ClockId::CLOCK_BOOTTIME;
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    const CLOCK: ClockId = ClockId::CLOCK_MONOTONIC;

    // If the clock cannot be read, no lease is valid.
    Arc::new(|| {
        CLOCK.now().map_or(MonoTime(u64::MAX), |time| MonoTime::ZERO + Duration::from(time))
    })
}

/// The performance counter of Windows keeps counting while the machine is suspended.
#[cfg(not(unix))]
fn lease_clock() -> LeaseClock {
    let clock = quorate_runtime::Clock::new();
    Arc::new(move || -> MonoTime { clock.mono() })
}

/// A running worker, for the tasks that serve its clients. Clones share the worker, but do not keep
/// it running.
pub struct WorkerHandle<O: ShardOwner> {
    broker: BrokerHandle,
    runner: Arc<ShardRunner<O>>,
    status: Arc<StatusReader>,
}

impl<O: ShardOwner> WorkerHandle<O> {
    /// A shard, for one request. `routed` is what the client has sent: the
    /// [shard of its route](crate::routing::Route::shard). After a read from the shard,
    /// [check its grant](crate::shards::Grant::check).
    ///
    /// # Errors
    /// If the shard is not open here, has begun to close, or the lease has expired. Also if the
    /// router had another topic id or number of shards than this worker.
    pub fn shard(&self, topic: &str, routed: ShardRef) -> Result<OpenShard<O::Shard>, NotOwner> {
        self.runner.shard(topic, routed)
    }

    /// Like [`shard`](Self::shard), but also when the lease has expired, so that requests succeed
    /// while the controllers are down. **Before each response,
    /// [confirm the grant](crate::shards::Grant::confirm)** with the storage.
    ///
    /// # Errors
    /// If the shard is not open here, or has begun to close. Also if the router had another topic
    /// id or number of shards than this worker.
    pub fn unconfirmed_shard(
        &self,
        topic: &str,
        routed: ShardRef,
    ) -> Result<OpenShard<O::Shard>, NotOwner> {
        self.runner.unconfirmed_shard(topic, routed)
    }

    /// A shard for the worker's own tasks, or for a protocol that has only a name and an index,
    /// such as Kafka's.
    ///
    /// **This method accepts a request from an outdated router.** If clients map keys to shards, a
    /// write can then go to a shard in which nobody looks for the key. Use [`shard`](Self::shard)
    /// for such clients.
    ///
    /// # Errors
    /// If the shard is not open here, has begun to close, or the lease has expired.
    pub fn shard_without_route_check(
        &self,
        topic: &str,
        index: i32,
    ) -> Result<OpenShard<O::Shard>, NotOwner> {
        self.runner.shard_without_route_check(topic, index)
    }

    /// The topic and the index of each shard that is open here, in order.
    pub fn open_shards(&self) -> Vec<(Arc<str>, i32)> {
        self.runner.open_shards()
    }

    /// The state of the worker, for probes and metrics. The call queries the worker's own thread,
    /// and contacts no controller.
    pub async fn status(&self) -> WorkerStatus {
        self.status.read().await
    }

    /// The owner that the worker was started with.
    pub fn owner(&self) -> &O {
        self.runner.owner()
    }

    /// The worker's id.
    pub fn id(&self) -> NodeId {
        self.broker.id()
    }

    /// The newest metadata, with a manager's tables.
    pub fn metadata(&self) -> PublishedMetadata {
        self.broker.metadata()
    }

    /// Waits for changes of the metadata.
    pub fn watch(&self) -> MetadataWatch {
        self.broker.watch()
    }

    /// Completes when the worker has stopped: by itself, after it has left, or in a crash.
    pub async fn stopped(&self) {
        self.broker.stopped().await;
    }

    /// The worker's underlying broker, which accepts the connections of Kafka's clients.
    pub fn broker(&self) -> &BrokerHandle {
        &self.broker
    }
}

impl<O: ShardOwner> Clone for WorkerHandle<O> {
    fn clone(&self) -> WorkerHandle<O> {
        WorkerHandle {
            broker: self.broker.clone(),
            runner: self.runner.clone(),
            status: self.status.clone(),
        }
    }
}

impl<O: ShardOwner> fmt::Debug for WorkerHandle<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkerHandle").field("id", &self.id()).finish_non_exhaustive()
    }
}

/// The owner of a running worker. It has all methods of a [`WorkerHandle`].
///
/// Dropping this value crashes the worker and blocks the calling thread: the grants end, no shard
/// is closed, and the controller waits for the worker's session to expire. Await
/// [`leave`](Self::leave) instead.
pub struct RunningWorker<O: ShardOwner> {
    handle: WorkerHandle<O>,
    broker: RunningBroker,
}

impl<O: ShardOwner> RunningWorker<O> {
    /// A handle for other tasks.
    pub fn handle(&self) -> WorkerHandle<O> {
        self.handle.clone()
    }

    /// Hands all shards over to other workers, and unregisters. Keep serving requests until this
    /// returns: each shard is open here until its next owner has prepared.
    ///
    /// The call returns within the [leave timeout](WorkerSpec::with_leave_timeout), and logs what
    /// it waits for. When half of the timeout has passed, the worker
    /// [tells running requests to end](crate::shards::Grant::closing), and closes the remaining
    /// shards without waiting for their next owners. Dropping the future crashes the worker.
    ///
    /// Every shard is flushed in time if its in-flight requests and your `close` together take
    /// less than half of the timeout. On a worker with more than 256 shards, they must take less
    /// than a quarter, because the worker limits its concurrent calls until three quarters of the
    /// timeout have passed.
    ///
    /// # Errors
    /// - If shards are still open at the timeout, or their `close` has failed or timed out. The
    ///   error names them.
    /// - If no controller has responded for six seconds, or until the timeout. The worker has
    ///   closed its shards anyway, and the controller waits for the worker's session to expire.
    /// - If the worker had stopped by itself.
    pub async fn leave(self) -> Result<(), NodeError> {
        self.broker.shutdown().await
    }
}

impl<O: ShardOwner> Deref for RunningWorker<O> {
    type Target = WorkerHandle<O>;

    fn deref(&self) -> &WorkerHandle<O> {
        &self.handle
    }
}

impl<O: ShardOwner> fmt::Debug for RunningWorker<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunningWorker").field("id", &self.id()).finish_non_exhaustive()
    }
}
