//! What a test can see of its nodes: their state, their files, their events and their frames.

use std::time::Duration;

use bytes::Bytes;
use quorate_kafka_node::events::{KafkaEvent, PublishedMetadata};
use quorate_kafka_node::metrics::KafkaMetrics;
use quorate_metadata::MetadataImage;
use quorate_node::io::{Address, Node, NodeFailure};
use quorate_node::quorum::Quorum;
use quorate_raft::Raft;
use quorate_storage::RecoveredState;
use quorate_storage::vfs::MemVfs;
use quorate_types::NodeId;

use super::TestCluster;
use crate::cluster::Process;
use crate::kafka::process::KafkaProcess;
use crate::machine::Machine;
use crate::net::ConnectionId;

/// Something that a node did while the test [recorded](TestCluster::start_recording).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum NodeActivity {
    /// The node published metadata.
    Published(Box<PublishedMetadata>),
    /// The node sent a request.
    Request {
        /// The connection. Its responses have the order of its requests.
        connection: ConnectionId,
        /// The request with its header.
        frame: Bytes,
    },
    /// The node sent a response.
    Response {
        /// The connection.
        connection: ConnectionId,
        /// The machine that sent the request, or [`CLIENT_ID`](super::CLIENT_ID).
        to: NodeId,
        /// The response with its header.
        frame: Bytes,
    },
    /// The node stopped reading a connection for that time (KIP-219).
    Throttled(Duration),
    /// The node probed a listener.
    Probe(Address),
}

/// The state of the nodes.
impl TestCluster {
    /// The ids of all machines, in ascending order.
    pub fn ids(&self) -> Vec<NodeId> {
        self.simulation.machines.keys().copied().collect()
    }

    /// Whether the node of a machine is running.
    pub fn is_running(&self, id: NodeId) -> bool {
        self.machine(id).process.is_some()
    }

    /// The error with which a node has stopped on its own since its last start, for example
    /// because the storage of a broker has failed.
    pub fn failure(&self, id: NodeId) -> Option<&NodeFailure> {
        self.simulation.cluster.node(id).failure.as_ref()
    }

    /// The first controller that considers itself active.
    pub fn active_controller(&self) -> Option<NodeId> {
        let mut machines = self.simulation.machines.values();
        let active = machines
            .find(|machine| machine.process.as_ref().is_some_and(KafkaProcess::is_active))?;
        Some(active.id)
    }

    /// The Raft state of a running node, such as its epoch, its voters and the end of its log.
    pub fn raft(&self, id: NodeId) -> Option<&Raft<Bytes>> {
        self.quorum(id).map(Quorum::raft)
    }

    pub(super) fn quorum(&self, id: NodeId) -> Option<&Quorum> {
        self.machine(id).process.as_ref()?.quorum()
    }

    /// The last metadata that a node has published since its last start.
    pub fn published(&self, id: NodeId) -> Option<&PublishedMetadata> {
        self.simulation.cluster.node(id).published.as_ref()
    }

    /// The image of the [published](Self::published) metadata.
    pub fn image(&self, id: NodeId) -> Option<&MetadataImage> {
        Some(&self.published(id)?.image)
    }

    /// Whether the [published](Self::published) metadata has that topic.
    pub fn has_topic(&self, id: NodeId, topic: &str) -> bool {
        self.image(id).is_some_and(|image| image.topics().by_name(topic).is_some())
    }

    /// The current metrics of a node.
    ///
    /// # Panics
    /// If the node is not running.
    pub fn metrics(&self, id: NodeId) -> KafkaMetrics {
        let process = self.machine(id).process.as_ref();
        let now = self.simulation.clock(id);
        let metrics = process.and_then(|process| process.metrics(now, Default::default()));
        metrics.unwrap_or_else(|| panic!("{id} is not running"))
    }

    /// The files of a machine.
    pub fn disk(&self, id: NodeId) -> &MemVfs {
        self.machine(id).disk.vfs()
    }

    /// The state that a node found on its disk at its last start.
    pub fn recovered_state(&self, id: NodeId) -> Option<&RecoveredState> {
        self.simulation.cluster.node(id).recovered_state.as_ref()
    }

    /// The events that the nodes of a machine have reported, also before a restart.
    pub fn events(&self, id: NodeId) -> &[KafkaEvent] {
        &self.simulation.cluster.node(id).events
    }

    /// Removes and returns the [events](Self::events) of a machine.
    pub fn take_events(&mut self, id: NodeId) -> Vec<KafkaEvent> {
        std::mem::take(&mut self.simulation.cluster.node_mut(id).events)
    }

    /// Begins a new [recording](Self::recording).
    pub fn start_recording(&mut self) {
        self.simulation.cluster.recording = Some(Vec::new());
    }

    /// What the nodes have done since [`start_recording`](Self::start_recording), in order.
    ///
    /// # Panics
    /// If no recording was started.
    pub fn recording(&self) -> &[(NodeId, NodeActivity)] {
        self.simulation.cluster.recording.as_deref().expect("no recording was started")
    }

    pub(super) fn machine(&self, id: NodeId) -> &Machine<KafkaProcess> {
        let machine = self.simulation.machines.get(&id);
        machine.unwrap_or_else(|| panic!("there is no machine {id}"))
    }
}
