//! ApiVersions on a broker's listener: the supported APIs and features.
//!
//! The broker forwards some APIs to the active controller. For these APIs the broker offers only
//! the versions that the controller supports too. Until the broker knows the controller's versions,
//! it offers its own versions.

use std::collections::BTreeMap;

use quorate_metadata::__private::quorate_version;
use quorate_metadata::Features;
use quorate_protocol::messages::api_properties::is_forwardable;
use quorate_protocol::messages::api_versions::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use quorate_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use quorate_types::{ErrorCode, KRaftVersion, NodeId, VersionRange};

use super::MetadataCache;

const API_VERSIONS_KEY: i16 = 18;
const API_VERSIONS_MAX_VERSION: i16 = 5;

/// The APIs and features that a broker's listener offers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiVersionManager {
    broker_apis: BTreeMap<i16, VersionRange>,
    controller_apis: Option<BTreeMap<i16, VersionRange>>,
    features: BTreeMap<String, VersionRange>,
}

impl ApiVersionManager {
    /// Creates the manager for a listener. `own` lists the key and the versions of each API that
    /// the broker handles or forwards. `features` are the broker's supported features.
    pub fn new(
        own: impl IntoIterator<Item = (i16, VersionRange)>,
        features: BTreeMap<String, VersionRange>,
    ) -> ApiVersionManager {
        ApiVersionManager {
            broker_apis: own.into_iter().collect(),
            controller_apis: None,
            features,
        }
    }

    /// Stores the API versions that the active controller supports. For a forwarded API, the broker
    /// then offers only versions that the controller supports too.
    pub fn set_controller_apis(&mut self, apis: &BTreeMap<i16, VersionRange>) {
        if self.controller_apis.as_ref() != Some(apis) {
            self.controller_apis = Some(apis.clone());
        }
    }

    /// The APIs of the active controller, if they are known.
    pub fn controller_apis(&self) -> Option<&BTreeMap<i16, VersionRange>> {
        self.controller_apis.as_ref()
    }

    /// The key and the versions of each API that clients may use, in the order of the keys.
    pub(crate) fn offered_apis(&self) -> impl Iterator<Item = (i16, VersionRange)> + '_ {
        self.broker_apis.keys().filter_map(|key| Some((*key, self.offered_versions(*key)?)))
    }

    /// The versions of an API that clients may use, or `None` if the API is not offered. Close the
    /// connection of a client that requests such an API.
    pub fn offered_versions(&self, key: i16) -> Option<VersionRange> {
        let own = *self.broker_apis.get(&key)?;
        match &self.controller_apis {
            Some(controller) if is_forwardable(key) => {
                let controller = controller.get(&key)?;
                let common = VersionRange {
                    min: own.min.max(controller.min),
                    max: own.max.min(controller.max),
                };
                (common.min <= common.max).then_some(common)
            }
            _ => Some(own),
        }
    }
}

impl MetadataCache {
    /// Handles ApiVersions on the broker `node`. Returns the response and the version to encode it
    /// in. `request` is `None` if it could not be decoded because its version is unknown.
    /// `kraft_version` comes from Raft.
    pub fn handle_api_versions_request(
        &self,
        node: NodeId,
        apis: &ApiVersionManager,
        version: i16,
        request: Option<&ApiVersionsRequest>,
        kraft_version: KRaftVersion,
    ) -> (i16, ApiVersionsResponse) {
        let known = (0..=API_VERSIONS_MAX_VERSION).contains(&version);
        let Some(request) = request.filter(|_| known) else {
            return (0, unsupported_version_response());
        };

        // The address in the client's metadata now belongs to another broker, or to another cluster
        // (KIP-1242).
        let is_misdirected = request
            .cluster_id
            .as_deref()
            .is_some_and(|cluster_id| cluster_id != self.cluster_id() || request.node_id != node.0);
        if is_misdirected && is_valid_request(request, version) {
            return (version, error_response(ErrorCode::RebootstrapRequired));
        }

        let finalized = self.image().features().iter().chain([(Features::KRAFT, kraft_version.0)]);
        let mut supported = apis.features.clone();
        if self.image().has_manager() {
            supported.insert(Features::TABLES.to_owned(), Features::TABLES_LEVELS);
        }
        if quorate_version::is_in_use(self.image()) {
            supported.insert(Features::VERSION.to_owned(), Features::VERSION_LEVELS);
        }
        let response = api_versions_response(
            request,
            version,
            apis.offered_apis(),
            &supported,
            finalized,
            self.end().0 - 1,
        );
        (version, response)
    }
}

/// Builds the response of a broker or a controller to ApiVersions. `finalized` lists the cluster's
/// feature levels, and `finalized_epoch` is the log offset at which they apply.
///
/// A request can name the cluster and the node that the client expects. This function ignores both,
/// because only brokers check them.
pub fn api_versions_response<'a>(
    request: &ApiVersionsRequest,
    version: i16,
    apis: impl Iterator<Item = (i16, VersionRange)>,
    supported: &BTreeMap<String, VersionRange>,
    finalized: impl Iterator<Item = (&'a str, i16)>,
    finalized_epoch: i64,
) -> ApiVersionsResponse {
    if !is_valid_request(request, version) {
        return error_response(ErrorCode::InvalidRequest);
    }

    // Clients below version 4 reject a minimum version of 0, so those features are omitted.
    let is_listed = |(_, range): &(_, &VersionRange)| version >= 4 || range.min > 0;
    let mut supported: Vec<_> = supported.iter().filter(is_listed).collect();
    Features::sort_supported_like_kafka(&mut supported, |(name, _)| name);
    let mut finalized: Vec<_> = finalized.filter(|(_, level)| *level > 0).collect();
    Features::sort_finalized_like_kafka(&mut finalized, |(name, _)| name);

    let supported = supported.into_iter().map(|(name, range)| SupportedFeatureKey {
        name: name.clone(),
        min_version: range.min,
        max_version: range.max,
        ..Default::default()
    });
    let finalized = finalized.into_iter().map(|(name, level)| FinalizedFeatureKey {
        name: name.to_owned(),
        max_version_level: level,
        min_version_level: level,
        ..Default::default()
    });

    ApiVersionsResponse {
        api_keys: apis.map(api_version_to_wire).collect(),
        supported_features: supported.collect(),
        finalized_features_epoch: finalized_epoch,
        finalized_features: finalized.collect(),
        ..Default::default()
    }
}

fn api_version_to_wire((key, range): (i16, VersionRange)) -> ApiVersion {
    ApiVersion {
        api_key: key,
        min_version: range.min,
        max_version: range.max,
        ..Default::default()
    }
}

/// The response to an ApiVersions request whose version the server does not know (KIP-511).
///
/// Encode the response in version 0, which every client can decode. The response lists only the
/// versions of ApiVersions, so that the client can retry with a supported version.
pub fn unsupported_version_response() -> ApiVersionsResponse {
    let range = VersionRange { min: 0, max: API_VERSIONS_MAX_VERSION };
    ApiVersionsResponse {
        error_code: ErrorCode::UnsupportedVersion,
        api_keys: vec![api_version_to_wire((API_VERSIONS_KEY, range))],
        ..Default::default()
    }
}

fn error_response(error_code: ErrorCode) -> ApiVersionsResponse {
    ApiVersionsResponse { error_code, ..Default::default() }
}

fn is_valid_request(request: &ApiVersionsRequest, version: i16) -> bool {
    let names_both_or_neither = request.cluster_id.is_some() == (request.node_id != -1);
    names_both_or_neither && (version < 3 || is_valid_client_software(request))
}

/// Whether the name and the version of the client's software are valid. From version 3 on, both
/// contain only letters, digits, `-` and `.`, and begin and end with a letter or digit (KIP-511).
fn is_valid_client_software(request: &ApiVersionsRequest) -> bool {
    let is_valid = |text: &str| {
        let is_alphanumeric = |byte: &u8| byte.is_ascii_alphanumeric();
        let bytes = text.as_bytes();
        bytes.first().is_some_and(is_alphanumeric)
            && bytes.last().is_some_and(is_alphanumeric)
            && bytes.iter().all(|byte| is_alphanumeric(byte) || matches!(byte, b'-' | b'.'))
    };
    is_valid(&request.client_software_name) && is_valid(&request.client_software_version)
}
