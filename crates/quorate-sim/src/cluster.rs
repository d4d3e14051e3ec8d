//! What runs on the simulated machines: the nodes of Kafka, of a service, or others.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use quorate_node::bootstrap::{BootstrapNode, MemberConfig};
use quorate_node::io::{ConnId, Node, NodeOutput, Now};
use quorate_node::quorum::Quorum;
use quorate_storage::vfs::MemVfs;
use quorate_storage::{LogConfig, RecoveredState};
use quorate_types::{NodeId, Rng};

use crate::machine::ClockRate;
use crate::reference_log::ReferenceBatch;
use crate::simulation::Simulation;
use crate::violation::CheckResult;

/// A process on a simulated machine.
pub trait Process: Node {
    /// Its replica of the log, unless it is a client.
    fn quorum(&self) -> Option<&Quorum>;

    /// The number of records it has handled, from which its CPU time is computed. Each counts once
    /// when it is appended or applied, and again when it is published. It decreases when records
    /// are truncated.
    fn handled_record_count(&self) -> i64 {
        0
    }
}

impl<C: MemberConfig<Member: Process>> Process for BootstrapNode<C> {
    fn quorum(&self) -> Option<&Quorum> {
        self.member()?.quorum()
    }

    fn handled_record_count(&self) -> i64 {
        self.member().map_or(0, Process::handled_record_count)
    }
}

/// The processes of a simulation, and the checks that only concern them.
pub trait SimulatedCluster: Sized {
    /// The processes.
    type Process: Process;

    /// The configuration of a replica's log.
    fn log_config(&self, id: NodeId) -> LogConfig {
        let _ = id;
        LogConfig::default()
    }

    /// The speed of a machine's monotonic clock.
    fn clock_rate(&self, id: NodeId) -> ClockRate {
        let _ = id;
        ClockRate::EXACT
    }

    /// How long a follower waits for a response of the leader before it starts an election.
    fn fetch_timeout(&self) -> Duration;

    /// Starts the process of a machine. `disk` has the files and the recovered log; clients have
    /// none.
    ///
    /// # Errors
    /// If the process cannot start from that disk.
    fn new_process(
        &mut self,
        id: NodeId,
        disk: Option<(&MemVfs, &RecoveredState)>,
        rng: &mut Rng,
        now: Now,
    ) -> Result<Self::Process, Box<dyn Error>>;

    /// A process reported an event.
    ///
    /// # Errors
    /// If the event violates an invariant.
    fn on_event(
        simulation: &mut Simulation<Self>,
        id: NodeId,
        event: <Self::Process as Node>::Event,
    ) -> CheckResult;

    /// These batches have been committed.
    ///
    /// # Errors
    /// If they violate an invariant.
    fn on_commit(&mut self, batches: &[ReferenceBatch]) -> CheckResult {
        let _ = batches;
        Ok(())
    }

    /// An output of a process is about to be executed. Returns the output to execute in its place,
    /// if any.
    fn intercept_output(
        simulation: &mut Simulation<Self>,
        id: NodeId,
        output: NodeOutput,
    ) -> Option<NodeOutput> {
        let _ = (simulation, id);
        Some(output)
    }

    /// A process has handled its inputs, and its outputs were executed.
    ///
    /// # Errors
    /// If it violates an invariant.
    fn on_outputs_executed(simulation: &mut Simulation<Self>, id: NodeId) -> CheckResult {
        let _ = (simulation, id);
        Ok(())
    }

    /// The process `id` has sent a frame to a client that is no machine, but part of the cluster
    /// itself. `conn` is the client's socket if it has one in the network. Otherwise it is the
    /// connection that the cluster has passed in
    /// [`NodeInput::Accepted`](quorate_node::io::NodeInput::Accepted).
    fn on_frame_to_cluster(&mut self, id: NodeId, conn: ConnId, frame: Bytes) {
        let _ = (id, conn, frame);
    }
}
