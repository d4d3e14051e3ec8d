//! The error codes of a controller's responses, whatever their API.

use quorate_types::ErrorCode;

use super::Response;

impl Response {
    /// Calls `visit` with the error code of each item in the response, or with the error code of
    /// the whole response. This method does not allocate.
    ///
    /// Returns `false` and visits nothing for Raft's replication, the APIs of brokers, and most
    /// reads.
    pub fn for_each_error_code(&self, mut visit: impl FnMut(ErrorCode)) -> bool {
        macro_rules! visit_each {
            ($items:expr) => {
                $items.into_iter().for_each(|item| visit(item.error_code))
            };
        }

        match self {
            Response::CreateTopics(response) => visit_each!(&response.topics),
            Response::DeleteTopics(response) => visit_each!(&response.responses),
            Response::CreatePartitions(response) => visit_each!(&response.results),
            Response::AlterConfigs(response) => visit_each!(&response.responses),
            Response::IncrementalAlterConfigs(response) => visit_each!(&response.responses),
            Response::DescribeConfigs(response) => visit_each!(&response.results),
            Response::AlterClientQuotas(response) => visit_each!(&response.entries),
            Response::AlterUserScramCredentials(response) => visit_each!(&response.results),
            Response::CreateAcls(response) => visit_each!(&response.results),

            // A filter that matches no ACL changes nothing.
            Response::DeleteAcls(response) => {
                let filters = &response.filter_results;
                visit_each!(filters.iter().filter(|filter| !filter.error_code.is_none()));
                visit_each!(filters.iter().flat_map(|filter| &filter.matching_acls));
            }
            Response::ElectLeaders(response) if response.error_code.is_none() => {
                let topics = &response.replica_election_results;
                visit_each!(topics.iter().flat_map(|topic| &topic.partition_result));
            }
            Response::ElectReplicas(response) if response.error_code.is_none() => {
                visit_each!(&response.results);
            }
            Response::AlterPartitionReassignments(response) if response.error_code.is_none() => {
                visit_each!(response.responses.iter().flat_map(|topic| &topic.partitions));
            }

            // The errors of its partitions are for the broker that has sent it.
            Response::AlterPartition(response) => visit(response.error_code),

            Response::ElectLeaders(response) => visit(response.error_code),
            Response::AlterPartitionReassignments(response) => visit(response.error_code),
            Response::ElectReplicas(response) => visit(response.error_code),
            Response::DescribeOfflinePartitions(response) => visit(response.error_code),
            Response::UpdateFeatures(response) => visit(response.error_code),
            Response::UnregisterBroker(response) => visit(response.error_code),
            Response::UnregisterController(response) => visit(response.error_code),
            Response::AddRaftVoter(response) => visit(response.error_code),
            Response::RemoveRaftVoter(response) => visit(response.error_code),
            Response::TransferLeader(response) => visit(response.error_code),
            Response::CreateDelegationToken(response) => visit(response.error_code),
            Response::RenewDelegationToken(response) => visit(response.error_code),
            Response::ExpireDelegationToken(response) => visit(response.error_code),
            Response::CallManager(response) => visit(response.error_code),
            Response::DescribeCluster(response) => visit(response.error_code),
            Response::AllocateProducerIds(response) => visit(response.error_code),
            Response::AssignReplicasToDirs(response) => visit(response.error_code),
            Response::BrokerHeartbeat(response) => visit(response.error_code),
            Response::BrokerRegistration(response) => visit(response.error_code),
            Response::ControllerRegistration(response) => visit(response.error_code),
            Response::Envelope(response) => visit(response.error_code),
            Response::ListPartitionReassignments(response) => visit(response.error_code),
            _ => return false,
        }
        true
    }
}
