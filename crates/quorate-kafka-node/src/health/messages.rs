//! The messages of `quorate health`.
//!
//! They are a tagged field of DescribeQuorum and of its response. Both need Describe on the cluster, and Kafka's own
//! controllers ignore the field and still describe the quorum.

use quorate_protocol::codec::{Fields, Message, RawTaggedField, Reader, UnknownTags};
use quorate_protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse};
use quorate_types::{NodeId, Uuid};

use super::{PartitionExample, PartitionList, Problem, ProblemKind};

/// Kafka numbers its own tags from 0.
const HEALTH_TAG: u32 = 10_003;

/// Requests a [`HealthReport`] from any controller.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0, flexible = 0)]
pub struct HealthRequest {
    /// A certificate is a problem this many milliseconds before it expires.
    pub certificate_warning_ms: i64,
    /// Whether to check brokers and partitions too.
    pub checks_metadata: bool,
    /// The node without which the partitions are checked; -1 to check them as they are.
    #[field(default = -1)]
    pub without_id: i32,
    /// Whether that check leaves out the partitions that need all their replicas.
    pub ignores_non_redundant: bool,
    /// How long that check waits for a heartbeat of each broker, in milliseconds.
    pub max_wait_ms: i32,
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
    /// Its cluster.
    pub cluster_id: String,
    /// Its live leader; -1 if it has none.
    pub leader_id: i32,
    /// Its epoch.
    pub epoch: i32,
    /// Whether it leads, or hears from a leader.
    pub has_leader: bool,
    /// Whether it is [ready](quorate_node::metrics::Readiness).
    pub is_ready: bool,
    /// Whether it joins the voters, and its addition is not committed yet.
    pub is_joining: bool,
    /// Whether it has no leader, and a peer rejects its principal.
    pub is_unauthorized: bool,
    /// The voters in its log.
    pub voters: Vec<VoterAddress>,
    /// The `host:port` of its bootstrap servers and of the registered controllers. Some may be gone for good.
    pub known_controllers: Vec<String>,
    /// The problems of its storage, and a split brain that it has noticed.
    pub own_problems: Vec<ProblemData>,
    /// The problems of the quorum that it sees.
    pub quorum_problems: Vec<ProblemData>,
    /// The problems of its certificates.
    pub certificate_problems: Vec<ProblemData>,
    /// The end of the metadata that it has published, or has checked; 0 if it has none.
    pub metadata_end: i64,
    /// The result of the check of brokers and partitions, if it was requested.
    pub metadata: MetadataReport,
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
    /// Its `host:port` on the listener of the request; null if it has none there.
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
    /// Whether the check without that node is current: this controller was the active one after the request arrived,
    /// and it has counted only brokers that have sent a heartbeat since.
    pub is_current: bool,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

/// A [`Problem`] in a message.
#[derive(Debug, Clone, PartialEq, Eq, Fields)]
pub struct ProblemData {
    kind: String,
    node_id: i32,
    summary: String,
    detail: Option<String>,
    partition_count: i64,
    partitions: Vec<PartitionExampleData>,
    unknown_tags: UnknownTags,
}

#[derive(Debug, Clone, PartialEq, Eq, Fields)]
struct PartitionExampleData {
    topic: String,
    index: i32,
    leader_id: i32,
    replicas: Vec<i32>,
    isr: Vec<i32>,
    min_isr: i32,
    unknown_tags: UnknownTags,
}

impl HealthRequest {
    /// Adds this request to a DescribeQuorum request.
    pub fn add_to_request(&self, request: &mut DescribeQuorumRequest) {
        add_field(self, &mut request.unknown_tags);
    }

    /// The request in a DescribeQuorum request, if it has a valid one.
    pub fn from_request(request: &DescribeQuorumRequest) -> Option<HealthRequest> {
        find_field(&request.unknown_tags)
    }

    /// The node without which the partitions are checked.
    pub fn without(&self) -> Option<NodeId> {
        NodeId::from_wire(self.without_id).filter(|_| self.checks_metadata)
    }
}

impl HealthReport {
    /// Adds this report to the response to a [`HealthRequest`].
    pub fn add_to_response(&self, response: &mut DescribeQuorumResponse) {
        add_field(self, &mut response.unknown_tags);
    }

    /// The report in a response; `None` if the response is from one of Kafka's own controllers.
    pub fn from_response(response: &DescribeQuorumResponse) -> Option<HealthReport> {
        find_field(&response.unknown_tags)
    }
}

/// A message that cannot be encoded is left out, and its receiver reports that it has none.
fn add_field(message: &impl Message, tags: &mut UnknownTags) {
    if let Ok(data) = message.to_bytes(0) {
        tags.insert(RawTaggedField { tag: HEALTH_TAG, data });
    }
}

fn find_field<M: Message>(tags: &UnknownTags) -> Option<M> {
    let field = tags.as_slice().iter().find(|field| field.tag == HEALTH_TAG)?;
    M::decode(0, &mut Reader::new(&field.data)).ok()
}

impl From<Problem> for ProblemData {
    fn from(problem: Problem) -> ProblemData {
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let examples = problem.partitions.examples.iter().map(|it| PartitionExampleData {
            topic: it.topic.to_string(),
            index: it.index,
            leader_id: NodeId::to_wire(it.leader),
            replicas: ids(&it.replicas),
            isr: ids(&it.isr),
            min_isr: i32::try_from(it.min_isr).unwrap_or(i32::MAX),
            ..Default::default()
        });
        ProblemData {
            kind: problem.kind.name().to_owned(),
            node_id: NodeId::to_wire(problem.node),
            summary: problem.summary,
            detail: problem.detail,
            partition_count: i64::try_from(problem.partitions.count).unwrap_or(i64::MAX),
            partitions: examples.collect(),
            ..Default::default()
        }
    }
}

impl From<&ProblemData> for Problem {
    fn from(data: &ProblemData) -> Problem {
        let nodes = |ids: &[i32]| ids.iter().copied().map(NodeId).collect();
        let examples = data.partitions.iter().map(|it| PartitionExample {
            topic: it.topic.as_str().into(),
            index: it.index,
            leader: NodeId::from_wire(it.leader_id),
            replicas: nodes(&it.replicas),
            isr: nodes(&it.isr),
            min_isr: usize::try_from(it.min_isr).unwrap_or(0),
        });
        Problem {
            kind: ProblemKind::from_name(&data.kind),
            node: NodeId::from_wire(data.node_id),
            summary: data.summary.clone(),
            detail: data.detail.clone(),
            partitions: PartitionList {
                count: usize::try_from(data.partition_count).unwrap_or(0),
                examples: examples.collect(),
            },
        }
    }
}
