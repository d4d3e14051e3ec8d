//! The one table that says who may send each API, and which node handles it. The match is
//! exhaustive, so a new API does not compile without its row.

use super::ApiKey as Api;

/// A row of the table.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct ApiProperties {
    /// What the sender needs if the node has an authorizer.
    pub permission: ApiPermission,
    /// `None` if controllers do not offer the API.
    pub controller: Option<ControllerRoute>,
    /// `None` if brokers offer the API only when their storage serves it.
    pub broker: Option<BrokerRoute>,
    /// Whether it is an administrator's change, which is audited and has a limit on its retries.
    pub is_administrative: bool,
}

/// The permission for an API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiPermission {
    /// The response reveals no metadata.
    Anyone,
    /// The handler checks each resource of the request.
    PerResource,
    /// Describe on the cluster.
    Describe,
    /// Alter on the cluster.
    Alter,
    /// AlterConfigs on the cluster.
    AlterConfigs,
    /// ClusterAction on the cluster.
    ClusterAction,
    /// ClusterAction, or the permission of an observer or a worker.
    Observer,
    /// ClusterAction, or the permission of the worker that the request names.
    Worker,
}

/// The part of a controller that handles an API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControllerRoute {
    /// The full node, or its Raft.
    Node,
    /// `QuorumController`.
    Command,
}

/// What a broker does with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerRoute {
    /// The broker checks the permission, and responds from its metadata.
    Local,
    /// The active controller checks the permission, and responds.
    Forwarded,
}

/// Whether brokers forward the API to the active controller.
pub fn is_forwardable(api: impl Into<Api>) -> bool {
    api_properties(api.into()).broker == Some(BrokerRoute::Forwarded)
}

/// The row of an API.
#[rustfmt::skip]
pub fn api_properties(api: Api) -> ApiProperties {
    use ApiPermission::*;
    use BrokerRoute::*;
    use ControllerRoute::*;

    let (permission, controller, broker, is_administrative) = match api {
        // Only a broker's storage can serve these.
        Api::Produce                      => (PerResource,   None,          None,            false),
        Api::ListOffsets                  => (PerResource,   None,          None,            false),
        Api::InitProducerId               => (PerResource,   None,          None,            false),
        Api::OffsetForLeaderEpoch         => (PerResource,   None,          None,            false),
        Api::AlterReplicaLogDirs          => (PerResource,   None,          None,            false),
        Api::DescribeLogDirs              => (PerResource,   None,          None,            false),
        Api::ListConfigResources          => (PerResource,   None,          None,            false),

        // Reads.
        Api::ApiVersions                  => (Anyone,        Some(Node),    Some(Local),     false),
        Api::SaslHandshake                => (Anyone,        Some(Node),    Some(Local),     false),
        Api::SaslAuthenticate             => (Anyone,        Some(Node),    Some(Local),     false),
        Api::FindCoordinator              => (Anyone,        None,          Some(Local),     false),
        Api::Metadata                     => (PerResource,   None,          Some(Local),     false),
        Api::DescribeTopicPartitions      => (PerResource,   None,          Some(Local),     false),
        Api::DescribeClientQuotas         => (PerResource,   None,          Some(Local),     false),
        Api::DescribeCluster              => (PerResource,   Some(Node),    Some(Local),     false),
        Api::DescribeConfigs              => (PerResource,   Some(Node),    Some(Local),     false),
        Api::DescribeDelegationToken      => (PerResource,   Some(Node),    Some(Local),     false),
        Api::DescribeUserScramCredentials => (PerResource,   Some(Node),    Some(Local),     false),
        Api::DescribeAcls                 => (Describe,      Some(Command), Some(Local),     false),
        Api::DescribeQuorum               => (Describe,      Some(Node),    Some(Forwarded), false),
        Api::ListPartitionReassignments   => (Describe,      Some(Command), Some(Forwarded), false),
        Api::DescribeOfflinePartitions    => (Alter,         Some(Command), None,            false),

        // Changes by administrators.
        Api::CreateTopics                 => (PerResource,   Some(Command), Some(Forwarded), true),
        Api::DeleteTopics                 => (PerResource,   Some(Command), Some(Forwarded), true),
        Api::CreatePartitions             => (PerResource,   Some(Command), Some(Forwarded), true),
        Api::AlterConfigs                 => (PerResource,   Some(Command), Some(Forwarded), true),
        Api::IncrementalAlterConfigs      => (PerResource,   Some(Command), Some(Forwarded), true),
        Api::CreateDelegationToken        => (PerResource,   Some(Command), Some(Forwarded), true),
        Api::RenewDelegationToken         => (PerResource,   Some(Command), Some(Forwarded), true),
        Api::ExpireDelegationToken        => (PerResource,   Some(Command), Some(Forwarded), true),
        Api::CreateAcls                   => (Alter,         Some(Command), Some(Forwarded), true),
        Api::DeleteAcls                   => (Alter,         Some(Command), Some(Forwarded), true),
        Api::ElectLeaders                 => (Alter,         Some(Command), Some(Forwarded), true),
        Api::AlterPartitionReassignments  => (Alter,         Some(Command), Some(Forwarded), true),
        Api::AlterUserScramCredentials    => (Alter,         Some(Command), Some(Forwarded), true),
        Api::UpdateFeatures               => (Alter,         Some(Command), Some(Forwarded), true),
        Api::UnregisterBroker             => (Alter,         Some(Command), Some(Forwarded), true),
        Api::UnregisterController         => (Alter,         Some(Command), Some(Forwarded), true),
        Api::AlterClientQuotas            => (AlterConfigs,  Some(Command), Some(Forwarded), true),
        Api::AddRaftVoter                 => (Alter,         Some(Node),    Some(Forwarded), true),
        Api::RemoveRaftVoter              => (Alter,         Some(Node),    Some(Forwarded), true),
        Api::CallManager                  => (Alter,         Some(Command), None,            true),
        Api::ElectReplicas                => (Alter,         Some(Command), None,            true),
        Api::TransferLeader               => (Alter,         Some(Node),    None,            true),

        // Requests between nodes.
        Api::Fetch                        => (Observer,      Some(Node),    None,            false),
        Api::FetchSnapshot                => (Observer,      Some(Node),    None,            false),
        Api::Vote                         => (ClusterAction, Some(Node),    None,            false),
        Api::BeginQuorumEpoch             => (ClusterAction, Some(Node),    None,            false),
        Api::EndQuorumEpoch               => (ClusterAction, Some(Node),    None,            false),
        Api::UpdateRaftVoter              => (ClusterAction, Some(Node),    None,            false),
        Api::Envelope                     => (ClusterAction, Some(Node),    None,            false),
        Api::BrokerRegistration           => (Worker,        Some(Command), None,            false),
        Api::BrokerHeartbeat              => (Worker,        Some(Command), None,            false),
        Api::AlterPartition               => (Worker,        Some(Command), None,            false),
        Api::AssignReplicasToDirs         => (Worker,        Some(Command), None,            false),
        Api::AllocateProducerIds          => (Worker,        Some(Command), None,            false),
        Api::ControllerRegistration       => (ClusterAction, Some(Command), None,            false),
        Api::Other(_)                     => (ClusterAction, None,          None,            false),
    };
    ApiProperties { permission, controller, broker, is_administrative }
}
