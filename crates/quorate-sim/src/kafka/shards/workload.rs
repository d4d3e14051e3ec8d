//! The user's side of a run: the trait, and what its code can reach on a worker.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_broker::__private::{ShardCall, ShardRunner};
use quorate_broker::shards::{NotOwner, OpenShard, ShardError, ShardOwner, ShardRef};
use quorate_controller::manager::{Manager, decode_response, encode_request, is_transient};
use quorate_controller::{ApiError, ControllerConfig};
use quorate_metadata::{MetadataImage, PartitionId, ProgramLevels};
use quorate_protocol::messages::{Request, Response};
use quorate_types::{ErrorCode, NodeId, Rng};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::invariants::{CheckedOwner, SharedInvariants, run_checked};
use super::storage_faults::{FaultyOwner, SharedFaults, StorageFault};
use super::worker::CallSpawner;

/// How long a call of the manager is retried, as by a real client.
const MANAGER_CALL_TIMEOUT: Duration = Duration::from_secs(30);
const MANAGER_CALL_BACKOFF: Duration = Duration::from_millis(50);

/// How often the loads are measured, as on a real worker.
const LOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The requests that a worker handles at a time.
const CLIENTS_PER_WORKER: usize = 2;

/// The longest pause of a client between two requests.
const MAX_CLIENT_PAUSE: Duration = Duration::from_millis(60);

/// The liveness phase is long, and checks the owners rather than the requests.
const MAX_LIVENESS_CLIENT_PAUSE: Duration = Duration::from_millis(500);

/// Your workers and their clients in one run.
///
/// The workload outlives all workers, so it holds what the workers share, such as a storage in
/// memory, and what the clients know, such as the acknowledged writes.
pub trait ShardWorkload: Send + Sync + 'static {
    /// The code of a worker.
    type Owner: ShardOwner;

    /// The owner of a new worker process. The owner can spawn tasks, which end with the process.
    fn new_owner(&self, context: WorkerContext) -> Self::Owner;

    /// Handles one request of a client on `worker`, and checks its result. The shard was opened
    /// there, but may have moved on, as if the client had an old route. A few requests run at a
    /// time on each worker.
    ///
    /// # Errors
    /// [`NotOwner`] only refuses the request. Any other error, or a panic, fails the run.
    fn request(
        &self,
        worker: &SimulatedWorker<Self::Owner>,
        topic: &str,
        index: i32,
    ) -> impl Future<Output = Result<(), ShardError>> + Send;

    /// The configuration of all controllers. The simulator overrides the timing of sessions and
    /// recoveries, and the detection of crashes. It also creates topics of its
    /// own. The shards of a manager's topics get requests and moves too.
    fn controller_config(&self) -> ControllerConfig {
        ControllerConfig::default()
    }

    /// The configuration of the next version of your program, with its
    /// [levels](ControllerConfig::program_levels); none by default.
    ///
    /// The cluster starts with [`controller_config`](Self::controller_config).
    /// Before each fault, some controllers and
    /// a worker are upgraded or rolled back. After the faults all nodes are upgraded to the next
    /// version, and its highest level is finalized. A new worker learns its version from
    /// [`WorkerContext::program_levels`].
    fn next_version(&self) -> Option<ControllerConfig> {
        None
    }
}

/// A worker as its request path sees it.
pub struct SimulatedWorker<O: ShardOwner> {
    runner: Arc<ShardRunner<CheckedOwner<FaultyOwner<O>>>>,
    context: WorkerContext,
}

impl<O: ShardOwner> SimulatedWorker<O> {
    /// A shard, for one request. Its client has the worker's own metadata, so there is no route to
    /// check.
    ///
    /// # Errors
    /// If the shard is not open here, has begun to close, or the lease has expired.
    pub fn shard(&self, topic: &str, index: i32) -> Result<OpenShard<O::Shard>, NotOwner> {
        self.runner.shard_without_route_check(topic, index)
    }

    /// Like [`shard`](Self::shard), but also when the lease has expired. The request must
    /// [confirm](quorate_broker::shards::Grant::confirm) the grant. Its route is as old as the
    /// worker's metadata, as if the router were cut off together with the worker.
    ///
    /// # Errors
    /// If the shard is not open here, or has begun to close.
    pub fn unconfirmed_shard(
        &self,
        topic: &str,
        index: i32,
    ) -> Result<OpenShard<O::Shard>, NotOwner> {
        let image = self.context.image();
        let routed = image.topics().by_name(topic).ok_or(NotOwner::NotOpen)?;
        let shard_count = routed.partition_count().try_into().unwrap_or(i32::MAX);
        self.runner.unconfirmed_shard(topic, ShardRef { index, shard_count, topic_id: routed.id() })
    }

    /// The owner that the worker was started with.
    pub fn owner(&self) -> &O {
        &self.runner.owner().owner.owner
    }

    /// The context that was passed to the worker's owner.
    pub fn context(&self) -> &WorkerContext {
        &self.context
    }
}

impl<O: ShardOwner> fmt::Debug for SimulatedWorker<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedWorker").field("id", &self.context.id).finish_non_exhaustive()
    }
}

/// What the code on a simulated worker uses in place of the real world. Clones share the worker.
#[derive(Debug, Clone)]
pub struct WorkerContext {
    id: NodeId,
    levels: ProgramLevels,
    faults: SharedFaults,
    pub(super) shared: Arc<Mutex<ContextState>>,
}

/// What the tasks of a worker share with its node.
#[derive(Debug)]
pub(super) struct ContextState {
    rng: Rng,
    pub(super) image: MetadataImage,
    /// The requests that the node has yet to send to the controller.
    pub(super) requests: Vec<(Request, oneshot::Sender<Response>)>,
    /// The loads that the node has yet to get.
    pub(super) loads: Option<BTreeMap<PartitionId, u64>>,
}

impl WorkerContext {
    pub(super) fn new(
        id: NodeId,
        levels: ProgramLevels,
        rng: Rng,
        faults: SharedFaults,
    ) -> WorkerContext {
        let state = ContextState {
            rng,
            image: MetadataImage::default(),
            requests: Vec::new(),
            loads: None,
        };
        WorkerContext { id, levels, faults, shared: Arc::new(Mutex::new(state)) }
    }

    /// The worker's id.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The levels that this worker supports, which come from the plugins of
    /// [its version](ShardWorkload::next_version).
    pub fn program_levels(&self) -> ProgramLevels {
        self.levels
    }

    /// A new generator that follows from the seed.
    pub fn rng(&self) -> Rng {
        self.shared.lock().rng.fork()
    }

    /// Whether the liveness phase has begun. If your storage fails at random, it has to work from
    /// then on: the checks rely on healthy workers, and the simulator itself breaks the other
    /// workers.
    pub fn is_liveness_phase(&self) -> bool {
        self.faults.lock().is_liveness_phase
    }

    /// Whether the simulator's own workload may fail at random now.
    pub(super) fn allows_random_failures(&self) -> bool {
        let faults = self.faults.lock();
        !faults.is_liveness_phase && !faults.is_recovery_late
    }

    /// The newest metadata that the worker has, with a manager's tables.
    pub fn image(&self) -> MetadataImage {
        self.shared.lock().image.clone()
    }

    /// Sends a request to the manager over the simulated network. Like a real client, the call
    /// retries for up to 30 s while there is no response or a transient error, so the manager can
    /// receive the request more than once.
    ///
    /// # Errors
    /// The error of the controller or its manager, or `REQUEST_TIMED_OUT`.
    pub fn call_manager<M: Manager>(
        &self,
        request: &M::Request,
    ) -> impl Future<Output = Result<M::Response, ApiError>> + Send + use<'_, M> {
        // The future does not hold the request, which need not be `Sync`.
        let message = encode_request::<M>(request, MANAGER_CALL_TIMEOUT);
        async move {
            let request = Request::from(message?);
            let attempts = async {
                loop {
                    let (sender, response) = oneshot::channel();
                    self.shared.lock().requests.push((request.clone(), sender));
                    match response.await {
                        Ok(Response::CallManager(response))
                            if !is_transient(response.error_code) =>
                        {
                            return response;
                        }
                        _ => sleep(MANAGER_CALL_BACKOFF).await,
                    }
                }
            };

            let response = timeout(MANAGER_CALL_TIMEOUT, attempts).await.map_err(|_| {
                let message = "no active controller with a manager has responded";
                ApiError::new(ErrorCode::RequestTimedOut, message)
            })?;
            decode_response::<M>(response)
        }
    }
}

/// Creates the owner of a new process, and spawns its clients. The worker's runtime must be the
/// current one.
pub(super) fn start_workload<W: ShardWorkload>(
    workload: &Arc<W>,
    context: WorkerContext,
    machine: NodeId,
    invariants: &SharedInvariants,
) -> CallSpawner {
    let owner = workload.new_owner(context.clone());
    let owner = FaultyOwner::new(owner, machine, context.faults.clone());
    let checked =
        CheckedOwner { owner, machine, worker: context.id, invariants: invariants.clone() };
    let runner = ShardRunner::new(checked);

    for _ in 0..CLIENTS_PER_WORKER {
        let worker = SimulatedWorker { runner: runner.clone(), context: context.clone() };
        let client = tokio::spawn(run_client(workload.clone(), worker));

        let invariants = invariants.clone();
        tokio::spawn(async move {
            let error = client.await.unwrap_or_else(|panic| describe_panic(panic).into());
            invariants.lock().fail("requests succeed", format!("on {machine}: {error}"));
        });
    }

    let measured = runner.clone();
    tokio::spawn(async move {
        loop {
            sleep(LOAD_INTERVAL).await;
            let loads = measured.measure_loads();
            context.shared.lock().loads = Some(loads);
        }
    });
    Box::new(move |call: ShardCall| Box::pin(run_checked(runner.clone(), call)))
}

/// The text of a `JoinError` has the id of its task, which differs between two runs of a seed.
fn describe_panic(error: tokio::task::JoinError) -> String {
    let text = error.to_string();
    text.find("panicked").map_or(text.as_str(), |start| &text[start..]).to_owned()
}

/// Sends requests until one fails.
async fn run_client<W: ShardWorkload>(
    workload: Arc<W>,
    worker: SimulatedWorker<W::Owner>,
) -> ShardError {
    let mut rng = worker.context.rng();
    loop {
        let is_slow = worker.context.is_liveness_phase();
        let pause_max = if is_slow { MAX_LIVENESS_CLIENT_PAUSE } else { MAX_CLIENT_PAUSE };
        sleep(rng.duration(Duration::from_millis(1), pause_max)).await;

        let shards = worker.runner.open_shards();
        if shards.is_empty() {
            continue;
        }

        let (topic, index) = &shards[rng.index(shards.len())];
        if worker.runner.owner().owner.fault() == Some(StorageFault::ReadOnly) {
            if let Ok(shard) = worker.shard(topic, *index) {
                shard.grant().release("a write has failed: the simulated storage is read-only");
            }
            continue;
        }

        match workload.request(&worker, topic, *index).await {
            Ok(()) => worker.runner.owner().invariants.lock().requests += 1,
            Err(error) if error.is::<NotOwner>() => {}
            Err(error) => return format!("{topic}-{index}: {error}").into(),
        }
    }
}
