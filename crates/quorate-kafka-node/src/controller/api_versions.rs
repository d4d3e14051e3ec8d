//! The APIs of a controller's listener, and the supported and finalized features.

use quorate_broker::__private;
use quorate_controller::ControllerConfig;
use quorate_metadata::__private::quorate_version;
use quorate_metadata::{Features, MetadataImage};
use quorate_protocol::messages::api_properties::api_properties;
use quorate_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse};
use quorate_types::{KRaftVersion, Offset};

/// Whether this controller offers an API. Without a manager it offers exactly Kafka's APIs to the
/// clients of others.
fn is_offered(config: &ControllerConfig, api: ApiKey, is_own_client: bool) -> bool {
    if api == ApiKey::CallManager {
        return config.plugins.has_manager();
    }
    let is_kafkas = api.code() < ApiKey::CallManager.code();
    api_properties(api).controller.is_some() && (is_kafkas || is_own_client)
}

/// Whether the listener accepts that version of the API.
pub fn is_supported_api(config: &ControllerConfig, api: ApiKey, version: i16) -> bool {
    is_offered(config, api, true) && api.versions().is_some_and(|range| range.contains(version))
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
    let offered = ApiKey::ALL.iter().filter(|api| is_offered(config, **api, is_own_client));
    let apis = offered.filter_map(|api| Some((api.code(), api.versions()?)));

    // Until it has the metadata, a controller of Kafka 4.4 reports no level at all (KAFKA-19964).
    let features = image.features();
    let kraft = features.has_metadata_version().then_some((Features::KRAFT, kraft_version.0));
    let finalized = features.iter().chain(kraft);
    let finalized_epoch = end.map_or(-1, |end| end.0 - 1);
    let mut supported = config.feature_ranges();
    if quorate_version::is_in_use(image) {
        quorate_version::add_features(&mut supported, config.program_levels());
    }
    __private::api_versions_response(request, version, apis, &supported, finalized, finalized_epoch)
}
