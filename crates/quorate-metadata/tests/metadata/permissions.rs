//! The permissions that a client has on any topic, and those of observers and workers.

use quorate_metadata::authorizer::{AuthorizerConfig, ClientAuthorizer, Principal};
use quorate_metadata::{
    Acl, AclId, AclOperation, AclPermission, MetadataImage, PatternType, ResourceType,
};
use quorate_types::NodeId;

use crate::common::*;

/// Lets anonymous clients write a topic, or a prefix if the name ends with `...`.
fn allow(name: &str) -> Acl {
    let prefix = name.strip_suffix("...");
    Acl {
        resource_type: ResourceType::TOPIC,
        resource_name: prefix.unwrap_or(name).into(),
        pattern_type: prefix.map_or(PatternType::LITERAL, |_| PatternType::PREFIXED),
        principal: "User:ANONYMOUS".into(),
        host: "*".into(),
        operation: AclOperation::WRITE,
        permission: AclPermission::ALLOW,
    }
}

fn deny(name: &str) -> Acl {
    Acl { permission: AclPermission::DENY, ..allow(name) }
}

fn image_with(acls: &[Acl]) -> MetadataImage {
    image(acls.iter().zip(1..).map(|(acl, number)| acl.to_record(AclId(id(number).0)).into()))
}

fn client<'a>(image: &'a MetadataImage, host: &'a str) -> ClientAuthorizer<'a> {
    ClientAuthorizer::new(
        Some(&AuthorizerConfig::new([])),
        None,
        image,
        &Principal::anonymous(),
        host,
    )
}

#[test]
fn only_an_acl_that_covers_a_real_worker_id_lets_a_worker_read_the_log() {
    for (acls, is_worker_7, is_any_worker) in [
        (vec![allow("quorate:worker:7")], true, true),
        (vec![allow("quorate:worker:0")], false, true),
        (vec![allow("quorate:...")], true, true),
        (vec![allow("quorate:worker:7..."), deny("quorate:worker:7")], false, true),
        (vec![allow("quorate:worker:7"), deny("*")], false, false),
        (vec![allow("*"), allow("quo...")], false, false),
        (vec![allow("quorate:worker:"), allow("quorate:worker:*")], false, false),
        (vec![allow("quorate:worker:07"), allow("quorate:worker:-7")], false, false),
    ] {
        let image = image_with(&acls);
        let client = client(&image, "10.0.0.1");
        assert_eq!(client.allows_worker(NodeId(7)), is_worker_7, "{acls:?}");
        assert_eq!(client.allows_observer(), is_any_worker, "{acls:?}");
    }
}

#[test]
fn a_cluster_without_acls_opens_its_log_only_to_super_users() {
    let image = image([]);
    let mut config = AuthorizerConfig::new([Principal::user("admin")]);
    config.allow_everyone_if_no_acl_found = true;

    for (user, is_super_user) in [("admin", true), ("guest", false)] {
        let client =
            ClientAuthorizer::new(Some(&config), None, &image, &Principal::user(user), "10.0.0.1");
        assert_eq!(client.is_unrestricted(), is_super_user);
        assert_eq!(client.allows_observer(), is_super_user);
        assert!(client.allows_any_topic(AclOperation::WRITE));
        assert!(client.allows(AclOperation::READ, ResourceType::GROUP, "quorate:observer"));
    }
}

#[test]
fn a_permission_counts_before_its_topic_exists_and_ends_when_its_acl_is_replaced() {
    let mut image = image_with(&[allow("orders...")]);
    assert!(client(&image, "10.0.0.1").allows_any_topic(AclOperation::WRITE));
    assert!(!client(&image, "10.0.0.1").allows_any_topic(AclOperation::READ));

    // WRITE has the code 4, and implies DESCRIBE, which has 8.
    assert_eq!(client(&image, "10.0.0.1").topic_operations("orders-1"), 1 << 4 | 1 << 8);

    apply(&mut image, allow("other").to_record(AclId(id(1).0))).unwrap();
    assert_eq!(image.acls().get(AclId(id(1).0)), Some(&allow("other")));
    assert_eq!(client(&image, "10.0.0.1").topic_operations("orders-1"), 0);
}

#[test]
fn the_host_of_an_acl_is_compared_as_an_address() {
    for (host, address, allows, denies) in [
        ("::1", "0:0:0:0:0:0:0:1", true, true),
        ("0:0:0:0:0:0:0:1", "::1", true, true),
        ("2001:0DB8::00001", "2001:db8:0:0:0:0:0:1", true, true),
        ("::ffff:10.0.0.1", "10.0.0.1", true, true),
        ("::FFFF:a00:1", "10.0.0.1", true, true),
        ("::ffff:010.0.0.1", "10.0.0.1", true, true),
        ("10.0.0.1", "::ffff:10.0.0.1", true, true),
        ("010.000.000.0001", "10.0.0.1", true, true),
        ("fe80::1%eth0", "fe80:0:0:0:0:0:0:1", true, true),
        ("fe80:0:0:0:0:0:0:1%2", "fe80:0:0:0:0:0:0:1", true, true),
        ("10.0.0.0/8", "::ffff:10.0.0.1", true, true),
        ("10.0.0.0/8", "10.0.0.1", true, true),
        ("10.0.0.0/8", "11.0.0.1", false, false),
        // Kafka takes these for no address, or may match them by the interface.
        ("[::1]", "0:0:0:0:0:0:0:1", false, true),
        ("[fe80::1%eth0]", "fe80:0:0:0:0:0:0:1", false, true),
        ("fe80::%eth0/64", "fe80:0:0:0:0:0:0:1", false, true),
        // These are other addresses, or none.
        ("::1", "127.0.0.1", false, false),
        ("::10.0.0.1", "10.0.0.1", false, false),
        ("010.0.0.1", "8.0.0.1", false, false),
        ("10.1", "10.0.0.1", false, false),
        ("+10.0.0.1", "10.0.0.1", false, false),
        ("10.0.0.1%eth0", "10.0.0.1", false, false),
        ("localhost", "127.0.0.1", false, false),
        ("localhost", "", false, false),
    ] {
        let may_write = |acls: &[Acl]| {
            client(&image_with(acls), address).allows_topic(AclOperation::WRITE, "a")
        };
        assert_eq!(may_write(&[Acl { host: host.into(), ..allow("a") }]), allows, "{host}");
        assert_eq!(
            may_write(&[allow("a"), Acl { host: host.into(), ..deny("a") }]),
            !denies,
            "{host}"
        );
    }
}
