//! The process of a worker: its node, its log in memory, and a tokio runtime for the user's code.
//!
//! The runtime's clock is paused. The process moves it to the machine's time, and so runs the tasks
//! that are due. Tokio does not tell when its next timer is, so the process does that at short
//! intervals.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_broker::__private::{LeaseClock, ShardCall, ShardCallResult, WorkerConfig};
use quorate_broker::cache::MetadataCacheConfig;
use quorate_broker::lifecycle::LifecycleConfig;
use quorate_kafka_node::broker::{BrokerNode, BrokerNodeConfig};
use quorate_kafka_node::events::KafkaEvent;
use quorate_kafka_node::metrics::KafkaMetrics;
use quorate_node::disk::DiskWorker;
use quorate_node::io::{ConnId, Node, NodeInput, NodeOutput, Now};
use quorate_node::startup::initial_raft_state;
use quorate_protocol::extensions::{Extension, ShardReports};
use quorate_protocol::messages::{ApiKey, Request, Response, decode_request};
use quorate_storage::vfs::MemVfs;
use quorate_storage::{LogConfig, MetadataLog};
use quorate_types::{IncarnationId, MonoTime, NodeId, Offset, ReplicaKey, Rng};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, oneshot};

use super::WorkerContext;
use super::storage_faults::SharedFaults;
use crate::kafka::cluster::bootstrap_addresses;
use crate::kafka::node_configs::quorum_config;
use crate::kafka::spec::ClusterSpec;

/// The resolution of tokio's timers.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// The longest time between two runs of the tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The same while no call runs in the liveness phase, whose minutes would otherwise consist mostly
/// of these runs.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A worker fetches the log without an id, and never gives up its registration.
const ANONYMOUS_REPLICA_ID: NodeId = NodeId(-1);
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The number of heartbeats with reports that a fault can deliver again.
const MAX_KEPT_HEARTBEATS: usize = 32;

/// Makes the future of a call.
pub(super) type CallSpawner =
    Box<dyn Fn(ShardCall) -> Pin<Box<dyn Future<Output = ShardCallResult> + Send>> + Send + Sync>;

/// A running worker. All its times are those of its machine's clock.
pub struct WorkerProcess {
    node: BrokerNode,
    has_inputs: bool,
    log: DiskWorker,
    outputs: VecDeque<NodeOutput>,
    /// The time that grants see, in microseconds. It goes on while the process is paused.
    lease_time: Arc<AtomicU64>,

    runtime: Runtime,
    /// The time up to which the tasks have run.
    runtime_time: MonoTime,
    next_poll: MonoTime,
    context: WorkerContext,
    call_spawner: CallSpawner,
    running_call_count: usize,
    is_blocked: bool,
    results: (mpsc::UnboundedSender<ShardCallResult>, mpsc::UnboundedReceiver<ShardCallResult>),
    callers: BTreeMap<u64, oneshot::Sender<Response>>,
    last_request_id: u64,

    /// The API of the last request on each connection.
    apis: BTreeMap<ConnId, ApiKey>,
    /// The API whose responses arrive late, and by how much.
    delay: Option<(ApiKey, Duration)>,
    /// The inputs that arrive late, in order, with their times.
    delayed_inputs: VecDeque<(MonoTime, NodeInput)>,
    /// Whether its heartbeats are lost, while its fetches are not.
    pub(super) loses_heartbeats: bool,
    /// Its latest heartbeats with reports.
    pub(super) kept_heartbeats: VecDeque<Request>,
}

impl WorkerProcess {
    /// A process with an empty log. `start_code` is called inside its runtime.
    pub(super) fn new(
        id: NodeId,
        spec: &ClusterSpec,
        worker: WorkerConfig,
        mut rng: Rng,
        now: Now,
        faults: SharedFaults,
        start_code: impl FnOnce(WorkerContext) -> CallSpawner,
    ) -> Result<WorkerProcess, Box<dyn Error>> {
        let (log, recovered) =
            MetadataLog::open(Arc::new(MemVfs::new()), Path::new("/"), LogConfig::default())?;
        let state = initial_raft_state(&recovered, None, false)?;

        let lease_time = Arc::new(AtomicU64::new(now.mono.0));
        let time = lease_time.clone();
        let clock: LeaseClock = Arc::new(move || MonoTime(time.load(Ordering::Relaxed)));
        let config = node_config(id, spec, &mut rng);
        let levels = config.lifecycle.program_levels;
        let node = BrokerNode::for_worker(config, worker, clock, state, rng.fork(), now)?;

        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build()?;
        let context = WorkerContext::new(id, levels, rng, faults);
        let call_spawner = {
            let _entered = runtime.enter();
            start_code(context.clone())
        };

        Ok(WorkerProcess {
            node,
            has_inputs: true,
            log: DiskWorker::for_observer(log),
            outputs: VecDeque::new(),
            lease_time,
            runtime,
            runtime_time: now.mono,
            next_poll: now.mono + POLL_INTERVAL,
            context,
            call_spawner,
            running_call_count: 0,
            is_blocked: false,
            results: mpsc::unbounded_channel(),
            callers: BTreeMap::new(),
            last_request_id: 0,
            apis: BTreeMap::new(),
            delay: None,
            delayed_inputs: VecDeque::new(),
            loses_heartbeats: false,
            kept_heartbeats: VecDeque::new(),
        })
    }

    pub(super) fn log_end(&self) -> Offset {
        self.node.quorum().raft().log_end()
    }

    /// Sets the time that its grants see.
    pub(super) fn set_lease_time(&self, now: MonoTime) {
        self.lease_time.store(now.0, Ordering::Relaxed);
    }

    /// Runs none of the user's code for some time, as if a call blocked its thread. The node goes
    /// on.
    pub(super) fn block_code(&mut self, time: Duration) {
        self.next_poll = self.next_poll + time;
        self.is_blocked = true;
    }

    /// Delays all further responses of one API, or of none.
    pub(super) fn set_delay(&mut self, delay: Option<(ApiKey, Duration)>) {
        self.delay = delay;
    }

    /// Runs the user's tasks up to `now`, and passes their results and requests to the node.
    fn run_tasks(&mut self, now: Now) {
        let elapsed = Duration::from_millis(now.mono.since(self.runtime_time).as_millis() as u64);
        self.runtime_time = self.runtime_time + elapsed;

        let is_idle = self.running_call_count == 0 && self.context.is_liveness_phase();
        let interval = if is_idle { IDLE_POLL_INTERVAL } else { POLL_INTERVAL };
        self.next_poll = now.mono + interval;
        self.is_blocked = false;

        // A paused clock moves to the next timer whenever all tasks wait. After a pause of the
        // process it must jump instead, so that the tasks see the time that they have missed.
        let missed = elapsed.saturating_sub(interval * 2);
        self.runtime.block_on(async {
            if !missed.is_zero() {
                tokio::time::advance(missed).await;
            }
            tokio::time::sleep(elapsed - missed).await;
        });

        while let Ok(result) = self.results.1.try_recv() {
            self.running_call_count -= 1;
            self.node.on_shard_call_done(result);
            self.has_inputs = true;
        }
        if let Some(loads) = self.context.shared.lock().loads.take() {
            self.node.on_shard_loads(loads);
        }
        let requests = std::mem::take(&mut self.context.shared.lock().requests);
        for (request, caller) in requests {
            self.last_request_id += 1;
            self.callers.insert(self.last_request_id, caller);
            self.node.send_to_controller(now, self.last_request_id, request);
            self.has_inputs = true;
        }
    }

    /// Drives the node until its log has no more jobs.
    fn drive_node(&mut self, now: Now) {
        loop {
            self.node.drive(now);

            let mut jobs = Vec::new();
            while let Some(output) = self.node.poll() {
                if let NodeOutput::Send { conn, frame } = &output
                    && !self.on_send(*conn, frame)
                {
                    continue;
                }
                match output {
                    NodeOutput::Disk(job) => jobs.push(job),
                    output => self.outputs.push_back(output),
                }
            }

            if jobs.is_empty() {
                return;
            }
            for done in self.log.execute_jobs(jobs) {
                self.node.handle(now, NodeInput::Disk(done));
            }
        }
    }

    /// Remembers what the faults need of a request. Returns whether it reaches the network.
    fn on_send(&mut self, conn: ConnId, frame: &Bytes) -> bool {
        let Ok((_, request)) = decode_request(frame) else {
            return true;
        };
        self.apis.insert(conn, request.key());

        let Request::BrokerHeartbeat(heartbeat) = &request else {
            return true;
        };
        if ShardReports::find_in(&heartbeat.unknown_tags)
            .is_some_and(|found| !found.reports.is_empty())
        {
            if self.kept_heartbeats.len() == MAX_KEPT_HEARTBEATS {
                self.kept_heartbeats.pop_front();
            }
            self.kept_heartbeats.push_back(request);
        }
        !self.loses_heartbeats
    }

    /// Passes the node's calls and responses to the tasks.
    fn wake_tasks(&mut self, now: Now) {
        while let Some((id, result)) = self.node.poll_controller_response() {
            if let (Some(caller), Ok(response)) = (self.callers.remove(&id), result) {
                // It may have stopped waiting.
                let _ = caller.send(response);
            }
        }

        while let Some(call) = self.node.poll_shard_call(now) {
            let call = (self.call_spawner)(call);
            let results = self.results.0.clone();
            self.runtime.spawn(async move { results.send(call.await) });

            self.running_call_count += 1;

            // The call starts as soon as it can, unless the code is blocked.
            if !self.is_blocked {
                self.next_poll = now.mono.max(self.runtime_time + TIMER_RESOLUTION);
            }
        }
    }
}

impl Node for WorkerProcess {
    type Event = KafkaEvent;
    type Metrics = KafkaMetrics;

    fn handle(&mut self, now: Now, input: NodeInput) {
        self.set_lease_time(now.mono);

        // The inputs of one connection stay in order.
        let conn = input.conn();
        let api = conn.and_then(|conn| self.apis.get(&conn)).copied();
        let delay = self.delay.filter(|(delayed, _)| Some(*delayed) == api);
        if delay.is_some() || self.delayed_inputs.iter().any(|(_, delayed)| delayed.conn() == conn)
        {
            let at = now.mono + delay.map_or(Duration::ZERO, |(_, time)| time);
            return self.delayed_inputs.push_back((at, input));
        }

        self.node.handle(now, input);
        self.has_inputs = true;
    }

    fn drive(&mut self, now: Now) {
        self.set_lease_time(now.mono);
        while self.delayed_inputs.front().is_some_and(|(at, _)| *at <= now.mono)
            && let Some((_, input)) = self.delayed_inputs.pop_front()
        {
            self.node.handle(now, input);
            self.has_inputs = true;
        }
        if self.next_poll <= now.mono {
            self.run_tasks(now);
        }

        let is_due = self.node.deadline().is_some_and(|deadline| deadline <= now.mono);
        if std::mem::take(&mut self.has_inputs) || is_due {
            self.drive_node(now);
            self.wake_tasks(now);
        }
    }

    fn poll_event(&mut self) -> Option<KafkaEvent> {
        let event = self.node.poll_event()?;
        if let KafkaEvent::Published(published) = &event {
            self.context.shared.lock().image = published.image.clone();
        }
        Some(event)
    }

    fn poll(&mut self) -> Option<NodeOutput> {
        self.outputs.pop_front()
    }

    fn deadline(&self) -> Option<MonoTime> {
        let delayed = self.delayed_inputs.front().map(|(at, _)| *at);
        [Some(self.next_poll), delayed, self.node.deadline()].into_iter().flatten().min()
    }
}

/// The settings of a real worker. They do not follow the short timeouts of the controllers.
fn node_config(id: NodeId, spec: &ClusterSpec, rng: &mut Rng) -> BrokerNodeConfig {
    let local = ReplicaKey::new(ANONYMOUS_REPLICA_ID, None);
    let servers = bootstrap_addresses(&spec.controllers);

    let mut lifecycle =
        LifecycleConfig::new(id, &spec.cluster_id, IncarnationId(rng.uuid()), Vec::new());
    lifecycle.program_levels = spec.controller.program_levels();
    lifecycle.registration_timeout = REGISTRATION_TIMEOUT;
    lifecycle.controlled_shutdown_timeout = spec.session_timeout;
    BrokerNodeConfig {
        quorum: quorum_config(local, spec.cluster_id.clone(), None, servers),
        lifecycle,
        cache: MetadataCacheConfig::default(),
        static_configs: BTreeMap::new(),
    }
}
