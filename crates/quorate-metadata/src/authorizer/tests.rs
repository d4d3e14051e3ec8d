//! Compares the authorizer with Kafka's, and with a simple authorizer that checks every ACL.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use quorate_engine::ReplicatedState;
use quorate_protocol::records::{
    FeatureLevelRecord, RemoveAccessControlEntryRecord, TopicRecord, VersionedRecord,
};
use quorate_types::{MonoTime, NodeId, Offset, Uuid};

use super::standard_authorizer::authorize;
use super::{
    Action, AuthorizationResult, Authorizer, AuthorizerConfig, AuthorizerPlugin, ClientAuthorizer,
    Principal,
};
use crate::{
    Acl, AclId, AclOperation, AclPermission, MetadataImage, MetadataStateMachine, PatternType,
    ResourceType,
};

/// Names with few letters, so that they often match. One of the letters has two bytes.
const RESOURCE_NAMES: &str = "[ab*é]{1,4}";

fn any_acl() -> impl Strategy<Value = Acl> {
    (
        2..5_i8,
        RESOURCE_NAMES,
        3..5_i8,
        prop::sample::select(vec!["User:a", "User:b", "User:*", "Group:a"]),
        prop::sample::select(vec!["*", "h", "10.0.0.1", "10.0.0.0/8"]),
        2..12_i8,
        2..4_i8,
    )
        .prop_map(|(kind, name, pattern, principal, host, operation, permission)| Acl {
            resource_type: ResourceType(kind),
            resource_name: name.as_str().into(),
            pattern_type: PatternType(pattern),
            principal: principal.into(),
            host: host.into(),
            operation: AclOperation(operation),
            permission: AclPermission(permission),
        })
}

fn image_with_acls(acls: &[Acl], removed: &[bool]) -> (MetadataImage, Vec<Acl>) {
    let mut image = MetadataImage::default();
    let mut left = Vec::new();
    let id = |index: usize| AclId(Uuid::reserved(index as u8 + 1));
    for (index, acl) in acls.iter().enumerate() {
        let record = VersionedRecord::new(0, acl.to_record(id(index)));
        MetadataStateMachine::apply(&mut image, &record, Offset(0)).unwrap();
    }
    for (index, acl) in acls.iter().enumerate() {
        if removed.get(index).copied().unwrap_or(false) {
            let removal = RemoveAccessControlEntryRecord { id: id(index).0, ..Default::default() };
            let record = VersionedRecord::new(0, removal);
            MetadataStateMachine::apply(&mut image, &record, Offset(0)).unwrap();
        } else {
            left.push(acl.clone());
        }
    }
    (image, left)
}

/// The rules of Kafka's documentation, applied to every ACL.
fn authorize_naively(acls: &[Acl], action: Action<'_>) -> AuthorizationResult {
    let on_it: Vec<&Acl> = acls
        .iter()
        .filter(|acl| acl.resource_type == action.resource_type)
        .filter(|acl| match acl.pattern_type {
            PatternType::PREFIXED => action.resource_name.starts_with(&*acl.resource_name),
            _ if action.resource_name.starts_with('*') => {
                *acl.resource_name == *action.resource_name
            }
            _ => [action.resource_name, "*"].contains(&&*acl.resource_name),
        })
        .collect();

    let ours = |acl: &&&Acl| {
        [action.principal, "User:*"].contains(&&*acl.principal)
            && (["*", action.host].contains(&&*acl.host)
                || *acl.host == *"10.0.0.0/8" && action.host.starts_with("10."))
    };
    let is = |acl: &Acl, operations: &[AclOperation]| operations.contains(&acl.operation);
    let denies = |acl: &&Acl| {
        acl.permission == AclPermission::DENY && is(acl, &[AclOperation::ALL, action.operation])
    };
    let allows = |acl: &&Acl| {
        let enough: &[AclOperation] = match action.operation {
            AclOperation::DESCRIBE => &[
                AclOperation::ALL,
                AclOperation::DESCRIBE,
                AclOperation::READ,
                AclOperation::WRITE,
                AclOperation::DELETE,
                AclOperation::ALTER,
            ],
            AclOperation::DESCRIBE_CONFIGS => {
                &[AclOperation::ALL, AclOperation::DESCRIBE_CONFIGS, AclOperation::ALTER_CONFIGS]
            }
            other => &[AclOperation::ALL, other],
        };
        acl.permission == AclPermission::ALLOW && is(acl, enough)
    };

    let counting: Vec<&Acl> = on_it.iter().filter(ours).copied().collect();
    if counting.iter().any(denies) {
        AuthorizationResult::Denied
    } else if counting.iter().any(allows) {
        AuthorizationResult::Allowed
    } else if on_it.is_empty() {
        AuthorizationResult::NoMatchingRule
    } else {
        AuthorizationResult::Denied
    }
}

/// Parses a line of `stock_verdicts.txt` that defines an ACL.
fn parse_acl(fields: &[&str]) -> Acl {
    let &[kind, pattern, name, principal, host, operation, permission] = fields else {
        panic!("{fields:?}");
    };
    Acl {
        resource_type: ResourceType(kind.parse().unwrap()),
        resource_name: name.into(),
        pattern_type: PatternType(pattern.parse().unwrap()),
        principal: principal.into(),
        host: host.into(),
        operation: AclOperation(operation.parse().unwrap()),
        permission: AclPermission(permission.parse().unwrap()),
    }
}

#[test]
fn decisions_equal_those_of_the_standard_authorizer() {
    let mut acls = Vec::new();
    let mut count = 0;
    for line in include_str!("stock_verdicts.txt").lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        match &*fields {
            [] => acls.clear(),
            ["#", ..] => {}
            ["rule", rest @ ..] => acls.push(parse_acl(rest)),
            &["ask", kind, name, principal, host, operation, expected] => {
                let (image, _) = image_with_acls(&acls, &[]);
                let action = Action {
                    principal,
                    host,
                    operation: AclOperation(operation.parse().unwrap()),
                    resource_type: ResourceType(kind.parse().unwrap()),
                    resource_name: name,
                };
                let decision = match authorize(image.acls(), action) {
                    AuthorizationResult::Allowed => "allowed",
                    AuthorizationResult::Denied => "denied",
                    AuthorizationResult::NoMatchingRule => "unmentioned",
                };
                assert_eq!(decision, expected, "{line}\n{acls:#?}");
                count += 1;
            }
            _ => panic!("{line}"),
        }
    }
    assert!(count > 300, "{count}");
}

#[test]
fn stored_network_acls_apply_at_every_metadata_version() {
    let acl = Acl {
        host: "10.0.0.0/8".into(),
        ..read_permission_acl("orders", "User:a", AclPermission::ALLOW)
    };
    for level in [29, 31, 32] {
        let (mut image, _) = image_with_acls(std::slice::from_ref(&acl), &[]);
        let name = "metadata.version".to_owned();
        let record = FeatureLevelRecord { name, feature_level: level, ..Default::default() };
        let level = VersionedRecord::new(0, record);
        MetadataStateMachine::apply(&mut image, &level, Offset(0)).unwrap();
        assert!(can_read(Some(&authorizer_config(&[], false)), &image, "a"));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn decisions_equal_those_of_the_simple_authorizer(
        acls in prop::collection::vec(any_acl(), 0..60),
        removed in prop::collection::vec(any::<bool>(), 0..60),
        queries in prop::collection::vec(
            (2..5_i8, RESOURCE_NAMES, "[abc]", prop::sample::select(vec!["h", "10.0.0.1", "10.9.9.9", "11.0.0.1"]), 2..12_i8),
            20,
        ),
    ) {
        let (image, left) = image_with_acls(&acls, &removed);
        for (kind, name, user, host, operation) in &queries {
            let principal = format!("User:{user}");
            let action = Action {
                principal: &principal,
                host,
                operation: AclOperation(*operation),
                resource_type: ResourceType(*kind),
                resource_name: name,
            };
            prop_assert_eq!(authorize(image.acls(), action), authorize_naively(&left, action), "{:?}", action);
        }
    }

    #[test]
    fn acls_are_found_until_they_are_removed(
        acls in prop::collection::vec(any_acl(), 0..40),
        removed in prop::collection::vec(any::<bool>(), 0..40),
    ) {
        let (image, left) = image_with_acls(&acls, &removed);
        for acl in &acls {
            prop_assert_eq!(image.acls().find(acl).is_some(), left.contains(acl));
        }
        prop_assert_eq!(image.acls().len(), left.len());
    }
}

fn authorizer_config(super_users: &[&str], allow: bool) -> AuthorizerConfig {
    AuthorizerConfig {
        super_users: super_users.iter().map(|name| Principal::user(*name)).collect(),
        allow_everyone_if_no_acl_found: allow,
    }
}

fn read_permission_acl(name: &str, principal: &str, permission: AclPermission) -> Acl {
    Acl {
        resource_type: ResourceType::TOPIC,
        resource_name: name.into(),
        pattern_type: PatternType::LITERAL,
        principal: principal.into(),
        host: "*".into(),
        operation: AclOperation::READ,
        permission,
    }
}

fn can_read(config: Option<&AuthorizerConfig>, image: &MetadataImage, user: &str) -> bool {
    let authorizer = ClientAuthorizer::new(config, None, image, &Principal::user(user), "10.0.0.1");
    authorizer.allows_topic(AclOperation::READ, "orders")
}

#[test]
fn super_users_are_allowed_everything() {
    let (image, _) =
        image_with_acls(&[read_permission_acl("orders", "User:*", AclPermission::DENY)], &[]);
    let config = authorizer_config(&["root"], false);
    assert!(can_read(Some(&config), &image, "root"));
    assert!(!can_read(Some(&config), &image, "alice"));
    assert!(can_read(None, &image, "alice"), "there is no authorizer");
}

#[test]
fn the_configuration_decides_for_resources_without_acls() {
    let (image, _) =
        image_with_acls(&[read_permission_acl("others", "User:a", AclPermission::ALLOW)], &[]);
    assert!(!can_read(Some(&authorizer_config(&[], false)), &image, "alice"));
    assert!(can_read(Some(&authorizer_config(&[], true)), &image, "alice"));
    // ACLs for other principals count.
    let (image, _) =
        image_with_acls(&[read_permission_acl("orders", "User:a", AclPermission::ALLOW)], &[]);
    assert!(!can_read(Some(&authorizer_config(&[], true)), &image, "alice"));
    assert!(can_read(Some(&authorizer_config(&[], true)), &image, "a"));
}

#[test]
fn cluster_operations_are_a_bit_field_and_empty_without_describe() {
    let on_cluster = |operation| Acl {
        resource_type: ResourceType::CLUSTER,
        operation,
        ..read_permission_acl("kafka-cluster", "User:a", AclPermission::ALLOW)
    };
    let of = |operations: &[AclOperation]| {
        let acls: Vec<Acl> = operations.iter().map(|operation| on_cluster(*operation)).collect();
        let (image, _) = image_with_acls(&acls, &[]);
        let config = authorizer_config(&[], false);
        ClientAuthorizer::new(Some(&config), None, &image, &Principal::user("a"), "h")
            .cluster_operations()
    };
    assert_eq!(of(&[AclOperation::CREATE]), 0);
    assert_eq!(of(&[AclOperation::DESCRIBE]), 1 << 8);
    assert_eq!(of(&[AclOperation::ALTER]), 1 << 7 | 1 << 8);
    let all: BTreeSet<u32> = [5, 7, 8, 9, 10, 11, 12].into();
    let all = all.into_iter().fold(0, |bits, code| bits | 1 << code);
    assert_eq!(of(&[AclOperation::ALL]), all);
}

/// A plugin that is a function of the action.
fn plugin(decide: fn(&Action<'_>) -> AuthorizationResult) -> AuthorizerPlugin {
    struct Rules(fn(&Action<'_>) -> AuthorizationResult);

    impl Authorizer for Rules {
        fn authorize(&self, action: &Action<'_>, _: &MetadataImage) -> AuthorizationResult {
            self.0(action)
        }
    }
    AuthorizerPlugin::new(Rules(decide))
}

fn alice<'a>(
    config: Option<&AuthorizerConfig>,
    plugin: &'a AuthorizerPlugin,
    image: &'a MetadataImage,
) -> ClientAuthorizer<'a> {
    ClientAuthorizer::new(config, Some(plugin), image, &Principal::user("alice"), "10.0.0.1")
}

#[test]
fn a_plugin_replaces_the_acls_also_without_a_configuration() {
    let (image, _) =
        image_with_acls(&[read_permission_acl("*", "User:alice", AclPermission::ALLOW)], &[]);
    let plugin = plugin(|action| match action.resource_name {
        "allowed" => AuthorizationResult::Allowed,
        "denied" => AuthorizationResult::Denied,
        _ => AuthorizationResult::NoMatchingRule,
    });
    let can_read = |config| {
        let client = alice(config, &plugin, &image);
        ["allowed", "denied", "other"].map(|topic| client.allows_topic(AclOperation::READ, topic))
    };

    let open = authorizer_config(&[], true);
    let super_user = authorizer_config(&["alice"], false);
    assert_eq!(can_read(None), [true, false, false]);
    assert_eq!(can_read(Some(&open)), [true, false, true]);
    assert_eq!(can_read(Some(&super_user)), [true, true, true]);
}

#[test]
fn only_acls_make_an_observer_or_a_worker() {
    let no_acls = MetadataImage::default();
    let allows_all = plugin(|_| AuthorizationResult::Allowed);
    let client = alice(None, &allows_all, &no_acls);
    assert!(!client.allows_observer() && !client.allows_worker(NodeId(7)));

    let acl = read_permission_acl(super::OBSERVER_RESOURCE, "User:alice", AclPermission::ALLOW);
    let (image, _) = image_with_acls(&[acl], &[]);
    assert!(alice(None, &plugin(|_| AuthorizationResult::Denied), &image).allows_observer());
}

/// Idempotent producers need this check. Plugins for Kafka have failed the check, because Kafka's
/// default method knows only ACLs.
#[test]
fn a_plugin_that_allows_an_existing_topic_allows_any_topic() {
    let plugin = plugin(|action| match (action.operation, action.resource_name) {
        (AclOperation::WRITE, "orders") => AuthorizationResult::Allowed,
        _ => AuthorizationResult::Denied,
    });
    let mut image = MetadataImage::default();
    assert!(!alice(None, &plugin, &image).allows_any_topic(AclOperation::WRITE));

    let topic_id = Uuid::from_bytes([7; 16]);
    let topic = TopicRecord { name: "orders".into(), topic_id, ..Default::default() };
    MetadataStateMachine::apply(&mut image, &VersionedRecord::new(0, topic), Offset(0)).unwrap();
    assert!(alice(None, &plugin, &image).allows_any_topic(AclOperation::WRITE));
    assert!(!alice(None, &plugin, &image).allows_any_topic(AclOperation::READ));
}

#[test]
fn a_panic_of_a_plugin_denies_and_is_reported_once_in_ten_seconds() {
    let image = MetadataImage::default();
    let open = authorizer_config(&[], true);
    let plugin = plugin(|_| panic!("no policy"));
    let can_read =
        || alice(Some(&open), &plugin, &image).allows_topic(AclOperation::READ, "orders");
    let fault_at = |seconds| plugin.take_fault(MonoTime::ZERO + Duration::from_secs(seconds));

    assert!(!can_read());
    assert!(fault_at(0).is_some_and(|line| line.ends_with("no policy")));

    assert!(!can_read());
    assert_eq!([9, 10, 60].map(|seconds| fault_at(seconds).is_some()), [false, true, false]);
}
