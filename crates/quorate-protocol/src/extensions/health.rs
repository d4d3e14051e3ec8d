//! The messages of `quorate health`.
//!
//! They are a tagged field of DescribeQuorum and of its response. Both need Describe on the
//! cluster, and Kafka's own controllers ignore the field and still describe the quorum.

use quorate_types::{NodeId, Uuid};

use super::Extension;
use crate::codec::{Fields, Message, UnknownTags};
use crate::messages::{DescribeQuorumRequest, DescribeQuorumResponse};

/// Requests a [`HealthReport`] from any controller.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct HealthRequest {
    /// A certificate is a problem this many milliseconds before it expires.
    pub certificate_warning_ms: i64,
    /// Whether to check brokers and partitions too.
    pub checks_metadata: bool,
    /// Checks the partitions as if this node had stopped. -1 checks their current state.
    #[field(default = -1)]
    pub without_id: i32,
    /// Whether the check for `without_id` skips the partitions that need all their replicas.
    pub ignores_non_redundant: bool,
    /// How long the check for `without_id` waits for a heartbeat of each broker, in milliseconds.
    pub max_wait_ms: i32,
    /// Whether the active controller describes its balancer without a check of the metadata.
    #[field(tag = 0)]
    pub describes_balancer: bool,
    /// Whether that description may name topics. The client also needs Alter on the cluster.
    #[field(tag = 1)]
    pub shows_names: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// What one controller knows about the health of its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct HealthReport {
    /// The controller.
    pub node_id: i32,
    /// The id of its directory.
    pub directory_id: Uuid,
    /// The id of this start of its process.
    pub incarnation_id: Uuid,
    /// The controller's cluster.
    pub cluster_id: String,
    /// The controller's live leader; -1 if it has none.
    pub leader_id: i32,
    /// The controller's epoch.
    pub epoch: i32,
    /// Whether the controller leads, or hears from a leader.
    pub has_leader: bool,
    /// Whether the controller is ready, as its readiness probe reports.
    pub is_ready: bool,
    /// Whether the controller joins the voters, and its addition is not committed yet.
    pub is_joining: bool,
    /// Whether the controller has no leader, and a peer rejects its principal.
    pub is_unauthorized: bool,
    /// The voters in its log.
    pub voters: Vec<VoterAddress>,
    /// The `host:port` of the bootstrap servers and of the registered controllers. The list can
    /// include controllers that were permanently removed.
    pub known_controllers: Vec<String>,
    /// The problems of the controller's storage, and a split brain that it has noticed.
    pub own_problems: Vec<ProblemData>,
    /// The problems of the quorum that the controller sees.
    pub quorum_problems: Vec<ProblemData>,
    /// The problems of its certificates.
    pub certificate_problems: Vec<ProblemData>,
    /// The end of the metadata that the controller has published, or has checked; 0 if it has none.
    pub metadata_end: i64,
    /// The result of the check of brokers and partitions, if it was requested.
    pub metadata: MetadataReport,
    /// The disks that brokers have reported. Only the active controller knows them.
    #[field(tag = 0)]
    pub disks: Vec<BrokerDiskData>,
    /// The problems of the balancer, if [requested](HealthRequest::describes_balancer).
    #[field(tag = 1)]
    pub balancer_problems: Vec<ProblemData>,
    /// Sentences about the balancer, if requested.
    #[field(tag = 2)]
    pub balancer_notes: Vec<String>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The directory that a broker has named in its last [`DiskReport`](super::DiskReport).
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct BrokerDiskData {
    /// The broker.
    pub broker_id: i32,
    /// The capacity of the directory.
    pub total_bytes: i64,
    /// Its free bytes.
    pub free_bytes: i64,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A voter, and where the sender of the request can reach it.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct VoterAddress {
    /// The voter.
    pub id: i32,
    /// The id of its directory; zero in a static quorum.
    pub directory_id: Uuid,
    /// The voter's `host:port` on the listener of the request; null if it has none there.
    pub address: Option<String>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// The result of a check of brokers and partitions.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct MetadataReport {
    /// The number of registered brokers.
    pub broker_count: i32,
    /// The number of partitions.
    pub partition_count: i64,
    /// The problems.
    pub problems: Vec<ProblemData>,
    /// Sentences about what the check has assumed.
    pub notes: Vec<String>,
    /// Whether the node `without_id` is a registered broker.
    pub is_broker: bool,
    /// Whether that node is a registered controller.
    pub is_controller: bool,
    /// Whether the check for [`HealthRequest::without_id`] used current data: this controller was
    /// still active after the request arrived, and counted only the brokers that have sent a
    /// heartbeat since then.
    pub is_current: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A problem of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct ProblemData {
    /// The name of the problem's kind, as `quorate health --json` prints it.
    pub kind: String,
    /// The node that the problem concerns; -1 for none.
    pub node_id: i32,
    /// The problem in a sentence.
    pub summary: String,
    /// More about the problem, such as what to do.
    pub detail: Option<String>,
    /// The number of partitions that have the problem.
    pub partition_count: i64,
    /// Some of these partitions.
    pub partitions: Vec<PartitionExampleData>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A partition with a problem.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct PartitionExampleData {
    /// The name of its topic.
    pub topic: String,
    /// The partition's index.
    pub index: i32,
    /// The partition's leader; -1 for none.
    pub leader_id: i32,
    /// The partition's replicas.
    pub replicas: Vec<i32>,
    /// The partition's in-sync replicas.
    pub isr: Vec<i32>,
    /// The partition's `min.insync.replicas`.
    pub min_isr: i32,
    /// The state of a shard in words; empty for a partition with replicas.
    #[field(tag = 0)]
    pub shard_state: String,
    /// What an offline partition waits for, in words; empty if that is not known.
    #[field(tag = 1)]
    pub offline_reason: String,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl Extension for HealthRequest {
    const TAG: u32 = 10_003;
}

impl Extension for HealthReport {
    const TAG: u32 = HealthRequest::TAG;
}

impl HealthRequest {
    /// Adds this request to a DescribeQuorum request.
    pub fn add_to_request(&self, request: &mut DescribeQuorumRequest) {
        self.add_to(&mut request.unknown_tags);
    }

    /// The request in a DescribeQuorum request, if it has a valid one.
    pub fn from_request(request: &DescribeQuorumRequest) -> Option<HealthRequest> {
        Self::find_in(&request.unknown_tags)
    }

    /// The node without which the partitions are checked.
    pub fn without(&self) -> Option<NodeId> {
        NodeId::from_wire(self.without_id).filter(|_| self.checks_metadata)
    }
}

impl HealthReport {
    /// Adds this report to the response to a [`HealthRequest`].
    pub fn add_to_response(&self, response: &mut DescribeQuorumResponse) {
        self.add_to(&mut response.unknown_tags);
    }

    /// The report in a response; `None` if the response is from one of Kafka's own controllers.
    pub fn from_response(response: &DescribeQuorumResponse) -> Option<HealthReport> {
        Self::find_in(&response.unknown_tags)
    }
}
