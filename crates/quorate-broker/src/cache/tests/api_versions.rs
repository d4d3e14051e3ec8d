//! ApiVersions on a broker's listener.

use std::collections::BTreeMap;

use quorate_metadata::Features;
use quorate_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse, encode_response};
use quorate_types::{ErrorCode, KRaftVersion, NodeId, VersionRange};

use super::{cache_from_log, log_with_three_brokers};
use crate::cache::ApiVersionManager;

fn version_range(min: i16, max: i16) -> VersionRange {
    VersionRange { min, max }
}

fn api_version_manager() -> ApiVersionManager {
    let own = [
        (3, version_range(0, 13)),
        (18, version_range(0, 4)),
        (19, version_range(2, 7)),
        (55, version_range(0, 2)),
    ];
    let features =
        [("group.version", version_range(0, 1)), ("metadata.version", version_range(7, 29))];
    let features = features.map(|(name, range)| (name.to_owned(), range));
    ApiVersionManager::new(own, features.into())
}

#[test]
fn forwarded_apis_are_limited_to_the_controllers_versions() {
    let mut apis = api_version_manager();
    assert_eq!(apis.offered_versions(19), Some(version_range(2, 7)), "without a known controller");
    apis.set_controller_apis(&BTreeMap::from([
        (3, version_range(0, 1)),
        (19, version_range(4, 6)),
    ]));
    let offered_apis: Vec<_> = apis.offered_apis().collect();
    let expected =
        [(3, version_range(0, 13)), (18, version_range(0, 4)), (19, version_range(4, 6))];
    assert_eq!(offered_apis, expected, "the controller does not offer 55, and 3 is not forwarded");
    apis.set_controller_apis(&BTreeMap::from([
        (19, version_range(8, 9)),
        (55, version_range(1, 9)),
    ]));
    assert_eq!(apis.offered_versions(19), None, "no common version");
    assert_eq!(apis.offered_versions(55), Some(version_range(1, 2)));
}

fn api_versions_request() -> ApiVersionsRequest {
    ApiVersionsRequest {
        client_software_name: "quorate-test".to_owned(),
        client_software_version: "1.0".to_owned(),
        ..Default::default()
    }
}

#[test]
fn an_unknown_version_of_api_versions_gets_a_response_in_version_0() {
    let cache = cache_from_log(&log_with_three_brokers());
    for (version, request) in [(6, None), (-1, None), (99, Some(api_versions_request()))] {
        let (encode_as, response) = cache.handle_api_versions_request(
            NodeId(1),
            &api_version_manager(),
            version,
            request.as_ref(),
            KRaftVersion(1),
        );
        assert_eq!(encode_as, 0);
        assert_eq!(response.error_code, ErrorCode::UnsupportedVersion);
        let keys: Vec<_> = response
            .api_keys
            .iter()
            .map(|api| (api.api_key, api.min_version, api.max_version))
            .collect();
        assert_eq!(keys, [(18, 0, 5)]);
        encode_response(18, encode_as, 1, &response).expect("encodable");
    }
}

#[test]
fn features_with_minimum_0_are_listed_from_version_4_on() {
    let mut log = log_with_three_brokers();
    log.set_feature_level("group.version", 1);
    let cache = cache_from_log(&log);
    let names = |version| -> (Vec<String>, ApiVersionsResponse) {
        let (encode_as, response) = cache.handle_api_versions_request(
            NodeId(1),
            &api_version_manager(),
            version,
            Some(&api_versions_request()),
            KRaftVersion(1),
        );
        assert_eq!(encode_as, version);
        let supported = response.supported_features.iter();
        (supported.map(|feature| feature.name.clone()).collect(), response)
    };
    assert_eq!(names(3).0, ["metadata.version"]);
    let (supported, response) = names(4);
    assert_eq!(supported, ["group.version", "metadata.version"]);
    assert_eq!(response.finalized_features_epoch, log.end.0 - 1);
    let finalized: Vec<(&str, i16, i16)> = response
        .finalized_features
        .iter()
        .map(|feature| {
            let min = feature.min_version_level;
            let max = feature.max_version_level;
            (feature.name.as_str(), min, max)
        })
        .collect();
    let expected = [("group.version", 1, 1), ("kraft.version", 1, 1), ("metadata.version", 29, 29)];
    assert_eq!(finalized, expected);
}

#[test]
fn an_invalid_client_name_is_rejected_from_version_3_on() {
    let cache = cache_from_log(&log_with_three_brokers());
    for name in ["", "-x", "x.", "a b", "x\u{e4}"] {
        let request =
            ApiVersionsRequest { client_software_name: name.to_owned(), ..api_versions_request() };
        let error = |version| {
            let result = cache.handle_api_versions_request(
                NodeId(1),
                &api_version_manager(),
                version,
                Some(&request),
                KRaftVersion(0),
            );
            result.1.error_code
        };
        assert_eq!(error(2), ErrorCode::None, "{name:?}");
        assert_eq!(error(3), ErrorCode::InvalidRequest, "{name:?}");
        assert_eq!(error(4), ErrorCode::InvalidRequest, "{name:?}");
    }
}

/// The expected results are those of Kafka 4.4.
#[test]
fn a_client_that_expects_another_broker_must_bootstrap_again() {
    let cache = cache_from_log(&log_with_three_brokers());
    let ours = Some(cache.cluster_id());
    for (cluster_id, node_id, expected) in [
        (None, -1, ErrorCode::None),
        (ours, 1, ErrorCode::None),
        (ours, 2, ErrorCode::RebootstrapRequired),
        (Some("another"), 1, ErrorCode::RebootstrapRequired),
        (ours, -1, ErrorCode::InvalidRequest),
        (None, 1, ErrorCode::InvalidRequest),
    ] {
        let cluster_id = cluster_id.map(str::to_owned);
        let request = ApiVersionsRequest { cluster_id, node_id, ..api_versions_request() };
        let (version, response) = cache.handle_api_versions_request(
            NodeId(1),
            &api_version_manager(),
            5,
            Some(&request),
            KRaftVersion(1),
        );
        assert_eq!((version, response.error_code), (5, expected), "{request:?}");
        assert_eq!(response.api_keys.is_empty(), expected != ErrorCode::None);
    }
}

#[test]
fn a_single_version_in_common_with_the_controller_is_offered() {
    let mut apis = api_version_manager();
    let of_controller = BTreeMap::from([(19, version_range(7, 9))]);
    apis.set_controller_apis(&of_controller);
    assert_eq!(apis.controller_apis(), Some(&of_controller));
    assert_eq!(apis.offered_versions(19), Some(version_range(7, 7)));
}

#[test]
fn tables_are_supported_with_a_manager_and_a_level_of_0_is_not_finalized() {
    let cache = cache_from_log(log_with_three_brokers().set_feature_level(Features::TABLES, 1));
    let apis = api_version_manager();
    let request = api_versions_request();
    let (_, response) =
        cache.handle_api_versions_request(NodeId(1), &apis, 4, Some(&request), KRaftVersion(0));

    assert!(response.supported_features.iter().any(|feature| feature.name == Features::TABLES));
    assert!(response.finalized_features.iter().all(|feature| feature.name != Features::KRAFT));
}
