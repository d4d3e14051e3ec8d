//! The APIs of a controller's listener, and the supported and finalized features.

use quorate_broker::__private;
use quorate_controller::ControllerConfig;
use quorate_metadata::{Features, MetadataImage, MetadataVersion};
use quorate_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse};
use quorate_types::{KRaftVersion, Offset};

/// The APIs of a controller's listener, as Kafka 4.2 lists them, and the one that 4.4 added.
pub const APIS: [ApiKey; 42] = [
    ApiKey::Fetch,
    ApiKey::SaslHandshake,
    ApiKey::ApiVersions,
    ApiKey::CreateTopics,
    ApiKey::DeleteTopics,
    ApiKey::DescribeAcls,
    ApiKey::CreateAcls,
    ApiKey::DeleteAcls,
    ApiKey::DescribeConfigs,
    ApiKey::AlterConfigs,
    ApiKey::SaslAuthenticate,
    ApiKey::CreatePartitions,
    ApiKey::CreateDelegationToken,
    ApiKey::RenewDelegationToken,
    ApiKey::ExpireDelegationToken,
    ApiKey::DescribeDelegationToken,
    ApiKey::ElectLeaders,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::AlterPartitionReassignments,
    ApiKey::ListPartitionReassignments,
    ApiKey::AlterClientQuotas,
    ApiKey::DescribeUserScramCredentials,
    ApiKey::AlterUserScramCredentials,
    ApiKey::Vote,
    ApiKey::BeginQuorumEpoch,
    ApiKey::EndQuorumEpoch,
    ApiKey::DescribeQuorum,
    ApiKey::AlterPartition,
    ApiKey::UpdateFeatures,
    ApiKey::Envelope,
    ApiKey::FetchSnapshot,
    ApiKey::DescribeCluster,
    ApiKey::BrokerRegistration,
    ApiKey::BrokerHeartbeat,
    ApiKey::UnregisterBroker,
    ApiKey::AllocateProducerIds,
    ApiKey::ControllerRegistration,
    ApiKey::AssignReplicasToDirs,
    ApiKey::AddRaftVoter,
    ApiKey::RemoveRaftVoter,
    ApiKey::UpdateRaftVoter,
    ApiKey::UnregisterController,
];

/// The APIs that only quorate's tools use.
const OWN_APIS: [ApiKey; 3] =
    [ApiKey::TransferLeader, ApiKey::DescribeOfflinePartitions, ApiKey::ElectReplicas];

/// The APIs of this controller. Without a manager it offers exactly Kafka's to the clients of
/// others.
fn offered_apis(config: &ControllerConfig, is_own_client: bool) -> impl Iterator<Item = ApiKey> {
    APIS.into_iter()
        .chain(config.plugins.has_manager().then_some(ApiKey::CallManager))
        .chain(OWN_APIS.into_iter().filter(move |_| is_own_client))
}

/// Whether the listener accepts that version of the API.
pub fn is_supported_api(config: &ControllerConfig, api: ApiKey, version: i16) -> bool {
    offered_apis(config, true).any(|offered| offered == api)
        && api.versions().is_some_and(|range| range.contains(version))
}

/// The response to ApiVersions: all APIs, and the features of `image`. `end` is the end of the
/// published image that last changed a feature.
pub fn api_versions_response(
    request: &ApiVersionsRequest,
    version: i16,
    config: &ControllerConfig,
    image: &MetadataImage,
    end: Option<Offset>,
    kraft_version: KRaftVersion,
) -> ApiVersionsResponse {
    let is_own_client =
        request.client_software_name == ApiVersionsRequest::from_quorate().client_software_name;
    let apis =
        offered_apis(config, is_own_client).filter_map(|api| Some((api.code(), api.versions()?)));
    let features = image.features();
    // A cluster without a metadata.version is at the lowest one.
    let minimum = (MetadataVersion::FEATURE, MetadataVersion::MINIMUM.level());
    let lowest = (!features.has_metadata_version()).then_some(minimum);
    let finalized = features.iter().chain([(Features::KRAFT, kraft_version.0)]).chain(lowest);
    let finalized_epoch = end.map_or(-1, |end| end.0 - 1);
    let supported = config.feature_ranges();
    __private::api_versions_response(request, version, apis, &supported, finalized, finalized_epoch)
}
