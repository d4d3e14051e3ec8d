//! CreateAcls, DeleteAcls and DescribeAcls.

use quorate_controller::__private::{bootstrap_records, describe_acls};
use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_metadata::{
    Acl, AclOperation, AclPermission, MetadataVersion, PatternType, ResourceType,
};
use quorate_protocol::messages::create_acls::AclCreation;
use quorate_protocol::messages::delete_acls::{DeleteAclsFilter, DeleteAclsFilterResult};
use quorate_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse,
};
use quorate_types::ErrorCode;

use crate::cluster::TestController;

const TOPIC_RESOURCE: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const MATCH_PATTERN: i8 = 2;
const FILTER_ANY: i8 = 1;

/// A cluster with an authorizer. Requests are sent by the super user, unless a test changes that.
pub fn cluster_with_authorizer() -> TestController {
    cluster_with_authorizer_at(MetadataVersion::DEFAULT)
}

/// The same at that metadata.version.
pub fn cluster_with_authorizer_at(version: MetadataVersion) -> TestController {
    TestController::with_config(|config| {
        config.bootstrap_records = Some(bootstrap_records(version));
        config.authorizer = Some(AuthorizerConfig::new(["User:ANONYMOUS".parse().unwrap()]));
    })
}

/// An ACL that allows alice to read topics by name or prefix.
pub fn topic_read_acl(pattern: i8, name: &str) -> AclCreation {
    AclCreation {
        resource_type: TOPIC_RESOURCE,
        resource_name: name.into(),
        resource_pattern_type: pattern,
        principal: "User:alice".into(),
        host: "*".into(),
        operation: 3,
        permission_type: 3,
        ..Default::default()
    }
}

/// Creates ACLs. Returns the error code and message of each.
pub fn create_acls(
    cluster: &mut TestController,
    creations: Vec<AclCreation>,
) -> Vec<(ErrorCode, String)> {
    let response: CreateAclsResponse =
        cluster.send_request(CreateAclsRequest { creations, ..Default::default() });
    let results = response.results.into_iter();
    results.map(|result| (result.error_code, result.error_message.unwrap_or_default())).collect()
}

fn topic_acl_filter(pattern_type_filter: i8, name: Option<&str>) -> DeleteAclsFilter {
    DeleteAclsFilter {
        resource_type_filter: TOPIC_RESOURCE,
        resource_name_filter: name.map(Into::into),
        pattern_type_filter,
        principal_filter: None,
        host_filter: None,
        operation: FILTER_ANY,
        permission_type: FILTER_ANY,
        ..Default::default()
    }
}

/// The filter after a change.
fn changed_filter(
    mut filter: DeleteAclsFilter,
    change: fn(&mut DeleteAclsFilter),
) -> DeleteAclsFilter {
    change(&mut filter);
    filter
}

fn delete_acls(
    cluster: &mut TestController,
    filters: Vec<DeleteAclsFilter>,
) -> Vec<DeleteAclsFilterResult> {
    let response: DeleteAclsResponse =
        cluster.send_request(DeleteAclsRequest { filters, ..Default::default() });
    response.filter_results
}

/// The names of the ACLs that a filter matched.
fn matched_resource_names(result: &DeleteAclsFilterResult) -> Vec<&str> {
    assert_eq!(result.error_code, ErrorCode::None);
    let acls = result.matching_acls.iter();
    let mut names: Vec<&str> = acls.map(|acl| acl.resource_name.as_str()).collect();
    names.sort_unstable();
    names
}

/// A resource's name and pattern type, and the principals and operations of its ACLs.
type DescribedAcls = (String, i8, Vec<(String, i8)>);

fn no_error() -> (ErrorCode, String) {
    (ErrorCode::None, String::new())
}

#[test]
fn creating_an_existing_acl_writes_no_record() {
    let mut cluster = cluster_with_authorizer();
    let orders = || topic_read_acl(LITERAL, "orders");
    let written = cluster.record_names_written_by(|cluster| {
        let twice = create_acls(cluster, vec![orders(), orders()]);
        assert_eq!(twice, [no_error(), no_error()]);
    });
    assert_eq!(written, ["AccessControlEntryRecord"]);
    let written = cluster.record_names_written_by(|cluster| {
        assert_eq!(create_acls(cluster, vec![orders()]), [no_error()])
    });
    assert!(written.is_empty(), "{written:?}");
    let acls: Vec<&Acl> = cluster.image().acls().iter().map(|(_, acl)| acl).collect();
    let expected = Acl {
        resource_type: ResourceType::TOPIC,
        resource_name: "orders".into(),
        pattern_type: PatternType::LITERAL,
        principal: "User:alice".into(),
        host: "*".into(),
        operation: AclOperation::READ,
        permission: AclPermission::ALLOW,
    };
    assert_eq!(acls, [&expected]);
}

#[test]
fn invalid_acls_are_rejected_independently_with_kafkas_messages() {
    let mut cluster = cluster_with_authorizer();

    type Case = (&'static str, fn(&mut AclCreation));
    let cases: [Case; 14] = [
        ("Invalid resourceType ANY", |it| it.resource_type = 1),
        ("Invalid resourceType UNKNOWN", |it| it.resource_type = 0),
        ("Invalid resourceType UNKNOWN", |it| it.resource_type = 8),
        ("Invalid patternType ANY", |it| it.resource_pattern_type = 1),
        ("Invalid patternType MATCH", |it| it.resource_pattern_type = 2),
        ("Invalid patternType UNKNOWN", |it| it.resource_pattern_type = 5),
        ("Invalid operation ANY", |it| it.operation = 1),
        ("Invalid operation UNKNOWN", |it| it.operation = 16),
        ("Invalid operation UNKNOWN", |it| it.operation = -1),
        ("Invalid permissionType ANY", |it| it.permission_type = 1),
        ("Invalid permissionType UNKNOWN", |it| it.permission_type = 4),
        ("Invalid empty resource name", |it| it.resource_name.clear()),
        (
            "Could not parse principal from `alice` (no colon is present separating the principal \
             type from the principal name)",
            |it| it.principal = "alice".into(),
        ),
        ("The only valid name for the CLUSTER resource is kafka-cluster", |it| {
            it.resource_type = 4
        }),
    ];

    let mut creations = vec![topic_read_acl(LITERAL, "first")];
    for (_, change) in &cases {
        let mut creation = topic_read_acl(LITERAL, "orders");
        change(&mut creation);
        creations.push(creation);
    }
    creations.push(topic_read_acl(LITERAL, "last"));

    let mut results = create_acls(&mut cluster, creations);
    assert_eq!(results.remove(0), no_error());
    assert_eq!(results.pop(), Some(no_error()));
    for ((message, _), result) in cases.iter().zip(results) {
        assert_eq!(result, (ErrorCode::InvalidRequest, (*message).to_owned()));
    }
    assert_eq!(cluster.image().acls().len(), 2);
}

#[test]
fn filters_match_by_name_and_pattern_type() {
    let mut cluster = cluster_with_authorizer();
    let patterns = [
        (LITERAL, "orders"),
        (LITERAL, "orders-new"),
        (LITERAL, "*"),
        (PREFIXED, "ord"),
        (PREFIXED, "orders-"),
        (PREFIXED, "other"),
    ];

    for (wanted, filter) in [
        (&["orders"][..], topic_acl_filter(LITERAL, Some("orders"))),
        (&[], topic_acl_filter(PREFIXED, Some("orders"))),
        (&["ord"], topic_acl_filter(FILTER_ANY, Some("ord"))),
        (
            &["*", "ord", "orders-", "orders-new"],
            topic_acl_filter(MATCH_PATTERN, Some("orders-new")),
        ),
        (&["*"], topic_acl_filter(MATCH_PATTERN, Some("*"))),
        (&["*"], topic_acl_filter(MATCH_PATTERN, Some("x"))),
        (&["ord", "orders-", "other"], topic_acl_filter(PREFIXED, None)),
        (
            &["*", "ord", "orders", "orders-", "orders-new", "other"],
            topic_acl_filter(MATCH_PATTERN, None),
        ),
        (
            &["*"],
            changed_filter(topic_acl_filter(LITERAL, Some("*")), |it| {
                it.resource_type_filter = FILTER_ANY
            }),
        ),
        (&[], changed_filter(topic_acl_filter(FILTER_ANY, None), |it| it.resource_type_filter = 3)),
        (
            &[],
            changed_filter(topic_acl_filter(FILTER_ANY, None), |it| {
                it.principal_filter = Some("User:bob".into())
            }),
        ),
        (
            &[],
            changed_filter(topic_acl_filter(FILTER_ANY, None), |it| {
                it.host_filter = Some("10.0.0.1".into())
            }),
        ),
        (&[], changed_filter(topic_acl_filter(FILTER_ANY, None), |it| it.operation = 4)),
        (&[], changed_filter(topic_acl_filter(FILTER_ANY, None), |it| it.permission_type = 2)),
    ] {
        let creations = patterns.iter().map(|(kind, name)| topic_read_acl(*kind, name));
        create_acls(&mut cluster, creations.collect());

        let results = delete_acls(&mut cluster, vec![filter.clone()]);
        assert_eq!(matched_resource_names(&results[0]), wanted, "{filter:?}");
        let left = patterns.len() - wanted.len();
        assert_eq!(cluster.image().acls().len(), left, "{filter:?}");
    }
}

#[test]
fn an_acl_that_matches_two_filters_is_in_both_results_and_removed_once() {
    let mut cluster = cluster_with_authorizer();
    create_acls(&mut cluster, vec![topic_read_acl(LITERAL, "orders")]);
    let written = cluster.record_names_written_by(|cluster| {
        let filters =
            vec![topic_acl_filter(FILTER_ANY, None), topic_acl_filter(LITERAL, Some("orders"))];
        let results = delete_acls(cluster, filters);
        assert_eq!(matched_resource_names(&results[0]), ["orders"]);
        assert_eq!(matched_resource_names(&results[1]), ["orders"]);
    });
    assert_eq!(written, ["RemoveAccessControlEntryRecord"]);
}

#[test]
fn a_filter_with_unknown_enum_codes_is_rejected_without_affecting_others() {
    let mut cluster = cluster_with_authorizer();
    create_acls(&mut cluster, vec![topic_read_acl(LITERAL, "orders")]);
    let unknown_pattern = topic_acl_filter(9, None);
    let unknown_operation =
        changed_filter(topic_acl_filter(FILTER_ANY, None), |it| it.operation = 16);
    let good = topic_acl_filter(FILTER_ANY, None);
    let results = delete_acls(&mut cluster, vec![unknown_pattern, unknown_operation, good]);
    for (result, message) in results.iter().zip(["Unknown patternFilter.", "Unknown entryFilter."])
    {
        assert_eq!(result.error_code, ErrorCode::InvalidRequest);
        assert_eq!(result.error_message.as_deref(), Some(message));
    }
    assert_eq!(matched_resource_names(&results[2]), ["orders"]);
    assert!(cluster.image().acls().is_empty());
}

#[test]
fn deleting_more_than_ten_thousand_acls_deletes_none() {
    let mut cluster = cluster_with_authorizer();
    for hundred in 0..101 {
        let topics = (0..100).map(|i| topic_read_acl(LITERAL, &format!("t-{hundred}-{i}")));
        assert!(create_acls(&mut cluster, topics.collect()).iter().all(|it| *it == no_error()));
    }
    let before = cluster.image().acls().len();
    let filters =
        || vec![topic_acl_filter(LITERAL, Some("t-0-0")), topic_acl_filter(FILTER_ANY, None)];
    let results = delete_acls(&mut cluster, filters());
    for result in &results {
        assert_eq!(result.error_code, ErrorCode::InvalidRequest);
        assert_eq!(
            result.error_message.as_deref(),
            Some("Cannot remove more than 10000 acls in a single delete operation.")
        );
        assert!(result.matching_acls.is_empty());
    }
    assert_eq!((results.len(), cluster.image().acls().len()), (2, before));
    // Exactly 10,000 are deleted.
    for i in 0..100 {
        delete_acls(&mut cluster, vec![topic_acl_filter(LITERAL, Some(&format!("t-100-{i}")))]);
    }
    let results = delete_acls(&mut cluster, vec![topic_acl_filter(FILTER_ANY, None)]);
    assert_eq!(matched_resource_names(&results[0]).len(), 10_000);
    assert!(cluster.image().acls().is_empty());
}

#[test]
fn filters_that_would_list_the_same_acls_without_bound_delete_none() {
    let mut cluster = cluster_with_authorizer();
    let topics = (0..100).map(|index| topic_read_acl(LITERAL, &format!("t-{index}")));
    create_acls(&mut cluster, topics.collect());

    let results = delete_acls(&mut cluster, vec![topic_acl_filter(FILTER_ANY, None); 1_001]);
    assert!(results.iter().all(|result| result.error_code == ErrorCode::InvalidRequest));
    assert_eq!(cluster.image().acls().len(), 100);

    let results = delete_acls(&mut cluster, vec![topic_acl_filter(FILTER_ANY, None); 1_000]);
    assert!(results.iter().all(|result| result.matching_acls.len() == 100));
    assert!(cluster.image().acls().is_empty());
}

#[test]
fn acls_are_described_by_resource() {
    let mut cluster = cluster_with_authorizer();
    let mut writes = topic_read_acl(LITERAL, "orders");
    writes.operation = 4;
    let mut others = topic_read_acl(PREFIXED, "orders");
    others.principal = "User:bob".into();
    create_acls(&mut cluster, vec![writes, topic_read_acl(LITERAL, "orders"), others]);
    let describe = |request: &DescribeAclsRequest| -> Vec<DescribedAcls> {
        let response: DescribeAclsResponse = describe_acls(cluster.image().acls(), request);
        assert_eq!(response.error_code, ErrorCode::None);
        let resources = response.resources.into_iter();
        resources
            .map(|resource| {
                let acls = resource.acls.into_iter();
                let acls = acls.map(|acl| (acl.principal, acl.operation));
                (resource.resource_name, resource.pattern_type, acls.collect())
            })
            .collect()
    };
    let all = DescribeAclsRequest {
        resource_type_filter: FILTER_ANY,
        pattern_type_filter: FILTER_ANY,
        operation: FILTER_ANY,
        permission_type: FILTER_ANY,
        ..Default::default()
    };
    let alices = vec![("User:alice".to_owned(), 3), ("User:alice".to_owned(), 4)];
    let bobs = vec![("User:bob".to_owned(), 3)];
    assert_eq!(
        describe(&all),
        [("orders".to_owned(), LITERAL, alices), ("orders".to_owned(), PREFIXED, bobs.clone()),]
    );
    let only_bobs = DescribeAclsRequest { principal_filter: Some("User:bob".into()), ..all };
    assert_eq!(describe(&only_bobs), [("orders".to_owned(), PREFIXED, bobs)]);
}

#[test]
fn acl_requests_are_rejected_without_an_authorizer() {
    let mut cluster = TestController::new();
    let disabled = (ErrorCode::SecurityDisabled, "No Authorizer is configured.".to_owned());
    let results = create_acls(&mut cluster, vec![topic_read_acl(LITERAL, "orders")]);
    assert_eq!(results, std::slice::from_ref(&disabled));
    let results = delete_acls(&mut cluster, vec![topic_acl_filter(FILTER_ANY, None)]);
    let results = (results[0].error_code, results[0].error_message.clone().unwrap_or_default());
    assert_eq!(results, disabled);
    let response: DescribeAclsResponse = cluster.send_request(DescribeAclsRequest::default());
    assert_eq!(response.error_code, ErrorCode::SecurityDisabled);
    assert!(cluster.image().acls().is_empty());
}

#[test]
fn a_filter_needs_a_known_type_and_permission_and_matches_an_exact_rule() {
    let mut cluster = cluster_with_authorizer();
    create_acls(&mut cluster, vec![topic_read_acl(LITERAL, "t")]);
    let any = topic_acl_filter(FILTER_ANY, None);
    let filters = vec![
        DeleteAclsFilter { resource_type_filter: 0, ..any.clone() },
        DeleteAclsFilter { permission_type: 0, ..any.clone() },
        DeleteAclsFilter { operation: 3, permission_type: 3, ..any },
    ];

    let results = delete_acls(&mut cluster, filters);
    assert_eq!([results[0].error_code, results[1].error_code], [ErrorCode::InvalidRequest; 2]);
    assert_eq!(matched_resource_names(&results[2]), ["t"]);
}
