//! Configurations, quotas and credentials in images and deltas.

use quorate_metadata::{Change, ConfigResource, Delta};
use quorate_protocol::records::*;

use crate::common::*;

fn quota(key: &str, value: Option<f64>) -> MetadataRecord {
    let user = EntityData {
        entity_type: "user".into(),
        entity_name: Some("ada".into()),
        ..Default::default()
    };
    ClientQuotaRecord {
        entity: vec![user],
        key: key.into(),
        value: value.unwrap_or_default(),
        remove: value.is_none(),
        ..Default::default()
    }
    .into()
}

#[test]
fn a_delta_lists_each_changed_quota_once() {
    let before = image(["kept", "raised", "removed"].map(|key| quota(key, Some(2.0))));
    let after = image_after(
        &before,
        [quota("added", Some(3.0)), quota("raised", Some(4.0)), quota("removed", None)],
    );
    let delta = Delta::new(before, after);

    let change = delta.client_quotas().next().unwrap();
    assert_eq!(change.entity().name("user"), Some(Some("ada")));
    assert_eq!(
        Vec::from_iter(change.value_changes()),
        [
            Change { key: "raised", before: Some(2.0), after: Some(4.0) },
            Change { key: "removed", before: Some(2.0), after: None },
            Change { key: "added", before: None, after: Some(3.0) },
        ]
    );

    let quotas = delta.after().client_quotas();
    assert_eq!(quotas.get(change.entity(), "raised"), Some(4.0));
    assert!(quotas.limits(change.entity()).eq([("added", 3.0), ("kept", 2.0), ("raised", 4.0)]));
}

#[test]
fn an_entity_disappears_with_its_last_quota() {
    assert_eq!(image([quota("a", Some(1.0)), quota("a", None)]), image([]));
}

#[test]
fn a_changed_resource_shows_its_unchanged_configurations_too() {
    let before = image([broker_config("", "a", "1")]);
    let after = image_after(&before, [broker_config("", "b", "2")]);
    assert_eq!(after.configs().cluster_config("b"), Some("2"));
    assert!(after.configs().resources().eq([&ConfigResource::cluster()]));

    let delta = Delta::new(before, after);
    assert!(delta.configs().next().unwrap().after().eq([("a", "1"), ("b", "2")]));
}

#[test]
fn removed_credentials_leave_the_image_and_are_in_the_delta() {
    let before = image([
        UserScramCredentialRecord { name: "ada".into(), mechanism: 1, ..Default::default() }.into(),
        DelegationTokenRecord { token_id: "t".into(), ..Default::default() }.into(),
    ]);
    let after = image_after(
        &before,
        [
            RemoveUserScramCredentialRecord {
                name: "ada".into(),
                mechanism: 1,
                ..Default::default()
            }
            .into(),
            RemoveDelegationTokenRecord { token_id: "t".into(), ..Default::default() }.into(),
        ],
    );
    assert_eq!(after, image([]));
    let delta = Delta::new(before.clone(), after);

    let Change { key: (mechanism, user), before: credential, after } =
        delta.scram().next().unwrap();
    assert_eq!((user, credential, after), ("ada", before.scram().get(mechanism, "ada"), None));

    let token = Change { key: "t", before: before.delegation_tokens().get("t"), after: None };
    assert!(delta.delegation_tokens().eq([token]));
    assert!(before.delegation_tokens().iter().map(|(id, _)| id).eq(["t"]));
}
