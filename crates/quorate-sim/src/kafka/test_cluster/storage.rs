//! Users' storages on the brokers of a test. The cluster takes the place of the thread that runs
//! their jobs.

use std::collections::BTreeSet;
use std::mem;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Wake, Waker};

use parking_lot::Mutex;
use quorate_broker::replicas::ReplicaStorage;
use quorate_storage::vfs::{MemVfs, Vfs};
use quorate_types::NodeId;

use super::TestCluster;
use crate::kafka::process::KafkaProcess;
use crate::violation::CheckResult;

/// The log directory of a broker's [storage](TestCluster::set_storage).
pub const STORAGE_DIRECTORY: &str = "/replicas";

/// Creates the storage of a broker's new process, from the broker's id and its files.
pub(super) type StorageFactory = Rc<dyn Fn(NodeId, Arc<dyn Vfs>) -> Box<dyn ReplicaStorage>>;

/// An empty disk for a storage.
pub(super) fn new_storage_disk() -> MemVfs {
    let files = MemVfs::new();
    files.create_dir_all(Path::new(STORAGE_DIRECTORY)).expect("a new disk has no faults");
    files
}

/// The brokers with a storage that need attention. A large cluster is not searched after each
/// event.
#[derive(Default)]
pub(super) struct DueBrokers {
    /// Their storage has requested that they are driven.
    woken: Arc<Mutex<BTreeSet<NodeId>>>,
    /// They have been driven, and may have a job.
    pub(super) driven: BTreeSet<NodeId>,
}

struct BrokerWaker {
    id: NodeId,
    woken: Arc<Mutex<BTreeSet<NodeId>>>,
}

impl Wake for BrokerWaker {
    fn wake(self: Arc<Self>) {
        self.woken.lock().insert(self.id);
    }
}

impl DueBrokers {
    pub(super) fn waker(&self, id: NodeId) -> Waker {
        Waker::from(Arc::new(BrokerWaker { id, woken: self.woken.clone() }))
    }
}

/// Storages.
impl TestCluster {
    /// Gives every broker a storage from its next start on. `new_storage` is called at each start,
    /// with the broker's id and the files that its earlier processes have left in
    /// [`STORAGE_DIRECTORY`].
    ///
    /// Jobs take no time, and nothing is replicated between the storages;
    /// [`data`](crate::data) does that.
    pub fn set_storage(
        &mut self,
        new_storage: impl Fn(NodeId, Arc<dyn Vfs>) -> Box<dyn ReplicaStorage> + 'static,
    ) {
        let factory: StorageFactory = Rc::new(new_storage);
        for id in self.ids() {
            self.config(id).storage_factory = Some(factory.clone());
        }
    }

    /// Drives the brokers that were woken, and runs all jobs.
    pub(super) fn serve_storages(&mut self) -> CheckResult {
        loop {
            let woken = mem::take(&mut *self.simulation.cluster.due_brokers.woken.lock());
            woken.into_iter().try_for_each(|id| self.simulation.drive(id))?;

            let Some(id) = self.simulation.cluster.due_brokers.driven.pop_first() else {
                return Ok(());
            };
            self.run_storage_job(id)?;
        }
    }

    fn run_storage_job(&mut self, id: NodeId) -> CheckResult {
        let now = self.simulation.clock(id);
        let storage = &mut self.simulation.cluster.node_mut(id).storage;
        let process =
            self.simulation.machines.get_mut(&id).and_then(|machine| machine.process.as_mut());
        let Some(KafkaProcess::Broker(node)) = process else {
            // The process has stopped, and the storage ends with it.
            *storage = None;
            return Ok(());
        };

        if let Some(storage) = storage
            && let Some(job) = node.poll_storage_job()
        {
            node.on_storage_job_done(now, job.run(&mut **storage));
            self.simulation.drive(id)?;
        }
        Ok(())
    }
}
