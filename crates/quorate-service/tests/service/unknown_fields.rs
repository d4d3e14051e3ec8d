//! The default `decode_record` refuses a field that the type of the records ignores.
#![allow(clippy::disallowed_types)] // Users' records may have hash sets.

use std::collections::{BTreeMap, HashSet};
use std::ffi::CString;
use std::time::Duration;

use quorate_service::prelude::*;
use quorate_service::{EncodingError, backup_from_directory, restore};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::common::peers;

trait Record: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {}

impl<R: Serialize + DeserializeOwned + Clone + Send + Sync + 'static> Record for R {}

/// Keeps all its records. A request pushes the record that the function creates.
struct History<R, const IS_CBOR: bool = false>(fn() -> R);

impl<R: Record, const IS_CBOR: bool> StateMachine for History<R, IS_CBOR> {
    type State = Vec<R>;
    type Record = R;
    type Request = ();
    type Response = ();

    fn apply(records: &mut Vec<R>, record: &R) {
        records.push(record.clone());
    }

    fn snapshot(records: Vec<R>) -> impl Iterator<Item = R> + Send + 'static {
        records.into_iter()
    }

    fn handle(&self, changes: &mut Changes<'_, Self>, (): &()) -> Result<(), EarlyReturn> {
        changes.push(self.0())
    }

    fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, EncodingError> {
        let mut bytes = Vec::new();
        match IS_CBOR {
            true => ciborium::into_writer(value, &mut bytes)?,
            false => serde_json::to_writer(&mut bytes, value)?,
        }
        Ok(bytes)
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
        Ok(if IS_CBOR { ciborium::from_reader(bytes)? } else { serde_json::from_slice(bytes)? })
    }
}

/// The errors of decoding `stored` as an `R`, from JSON and from CBOR.
fn errors<R: Record>(stored: &impl Serialize) -> [Option<String>; 2] {
    fn error<S: StateMachine>(stored: &impl Serialize) -> Option<String> {
        S::decode_record(&S::encode(stored).unwrap()).err().map(|error| error.to_string())
    }
    [error::<History<R, false>>(stored), error::<History<R, true>>(stored)]
}

#[track_caller]
fn assert_refused<R: Record>(stored: impl Serialize, field: &str) {
    for error in errors::<R>(&stored) {
        let error = error.expect("the record was accepted");
        assert!(error.contains(field) && error.contains("retired"), "{error}");
    }
}

#[track_caller]
fn assert_accepted<R: Record>(stored: impl Serialize) {
    assert_eq!(errors::<R>(&stored), [None, None]);
}

#[derive(Clone, Serialize, Deserialize, PartialEq, Eq, Hash)]
struct User {
    #[serde(alias = "login")]
    name: String,
    #[serde(default, alias = "limit", skip_serializing_if = "Option::is_none")]
    quota: Option<u32>,
    #[serde(default, alias = "labels", skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
enum External {
    #[serde(alias = "Created")]
    Added {
        #[serde(alias = "members")]
        users: BTreeMap<String, User>,
    },
    #[serde(skip_serializing)]
    Former(#[allow(dead_code, reason = "it is only decoded")] User),
}

#[derive(Clone, Serialize, Deserialize, PartialEq, Eq, Hash)]
#[serde(tag = "kind")]
enum Internal {
    Cleared,
    Added(User),
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "kind", content = "user")]
enum Adjacent {
    Added(User),
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    One(User),
    Many(Vec<User>),
}

#[derive(Clone, Serialize, Deserialize)]
struct Flattened {
    #[serde(flatten)]
    user: Option<User>,
}

/// The errors of decoding `user` inside each form of a record.
fn errors_in_all_forms(user: Value) -> Vec<Option<String>> {
    let mut tagged = user.clone();
    tagged["kind"] = "Added".into();
    [
        errors::<User>(&user),
        errors::<External>(&json!({"Added": {"users": {"a": user}}})),
        errors::<External>(&json!({"Created": {"members": {"a": user}}})),
        errors::<External>(&json!({"Former": user})),
        errors::<Internal>(&tagged),
        errors::<HashSet<Internal>>(&json!([{"kind": "Cleared"}, tagged])),
        errors::<Adjacent>(&json!({"kind": "Added", "user": user})),
        errors::<Untagged>(&user),
        errors::<Untagged>(&json!([user])),
        errors::<Flattened>(&user),
    ]
    .concat()
}

#[test]
fn an_ignored_field_is_refused_in_every_form_of_a_record() {
    for value in [json!(true), json!(false), json!([]), json!({"level": 1})] {
        for name in ["name", "login"] {
            let errors = errors_in_all_forms(json!({name: "ann", "is_admin": value}));
            let has_name = |error: &String| error.contains("is_admin`");
            assert!(errors.iter().all(|error| error.as_ref().is_some_and(has_name)), "{errors:?}");
        }
    }

    let stored = json!([{"kind": "Added", "name": "ann"}, {"kind": "Cleared", "name": "bob"}]);
    assert_refused::<Vec<Internal>>(stored, "name");
}

#[test]
fn aliases_defaults_and_nulls_are_accepted_in_every_form_of_a_record() {
    for user in [
        json!({"name": "ann"}),
        json!({"login": "ann", "limit": 1, "labels": ["a"]}),
        json!({"name": "ann", "quota": null, "tags": []}),
        json!({"name": "ann", "labels": []}),
        json!({"name": "ann", "newer": null}),
    ] {
        let errors = errors_in_all_forms(user);
        assert!(errors.iter().all(Option::is_none), "{errors:?}");
    }
}

#[test]
fn many_aliases_do_not_hide_an_ignored_field() {
    let user = |number: u32| (number.to_string(), json!({"login": "ann"}));
    let mut users = Value::from_iter((0..2000).map(user));
    assert_accepted::<External>(json!({"Added": {"users": users}}));
    assert_accepted::<External>(json!({"Added": {"members": users}}));

    users["999"]["is_admin"] = true.into();
    assert_refused::<External>(json!({"Added": {"users": users}}), "is_admin");
    assert_refused::<External>(json!({"Added": {"members": users}}), "is_admin");
}

#[test]
fn a_field_that_is_only_read_or_only_written_is_accepted() {
    #[derive(Clone, Serialize, Deserialize)]
    #[allow(dead_code, reason = "the retired fields are only decoded")]
    struct OneWay {
        #[serde(default, skip_serializing)]
        retired: Option<IgnoredAny>,
        #[serde(default, skip_serializing)]
        legacy: Value,
        #[serde(skip_deserializing)]
        totals: BTreeMap<String, u32>,
    }

    let mut stored = json!({"retired": {"a": 1}, "legacy": {"b": {"c": 1}}, "totals": {"d": 1}});
    assert_accepted::<OneWay>(&stored);
    stored["newer"] = 1.into();
    assert_refused::<OneWay>(stored, "newer");
}

#[test]
fn values_that_json_lacks_do_not_hide_an_ignored_field() {
    let stored = (u128::MAX, 1e30, BTreeMap::from([(7, json!({"name": "ann", "newer": 1}))]));
    assert_refused::<(u128, f64, BTreeMap<u8, User>)>(&stored, "newer");

    // This type is encoded as a string of bytes.
    let stored = (CString::from(c"bytes"), json!({"name": "ann", "newer": 1}));
    assert_refused::<(CString, User)>(stored, "newer");
}

#[test]
fn a_response_may_have_unknown_fields() {
    History::<User>::decode::<User>(br#"{"name":"ann","is_admin":true}"#).unwrap();
}

async fn start<R: Record>(directory: &TempDir, create: fn() -> R) -> RunningService<History<R>> {
    let spec = ServiceSpec::new(History(create), NodeId(1), directory.path(), &peers([1]));
    spec.with_start_mode(StartMode::Standalone).start().await.unwrap()
}

/// Writes a record into a log, a backup and a snapshot, and returns them in this order.
async fn write_files<R: Record>(create: fn() -> R) -> [TempDir; 3] {
    let [log, backup, snapshot] = [(); 3].map(|()| TempDir::new().unwrap());
    let node = start(&log, create).await;
    node.submit(()).await.unwrap();
    node.backup(backup.path().join("backup")).await.unwrap();
    node.shutdown().await.unwrap();

    restore::<History<R>>(backup.path().join("backup"), NodeId(1), snapshot.path()).unwrap();
    start(&snapshot, create).await.shutdown().await.unwrap();
    [log, backup, snapshot]
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_node_opens_no_log_snapshot_or_backup_with_a_newer_field() {
    let small = || json!({"name": "ann", "is_admin": true});
    let fragmented = || json!({"name": "a".repeat(600_000), "is_admin": true});
    for newer in [small, fragmented] {
        let [log, backup, snapshot] = write_files(newer).await;
        let target = backup.path().join("target");
        let restored = restore::<History<User>>(backup.path().join("backup"), NodeId(1), &target);
        let mut errors = vec![restored.unwrap_err().to_string()];

        for directory in [log, snapshot] {
            let saved = backup_from_directory::<History<User>>(directory.path(), &target);
            errors.push(saved.unwrap_err().to_string());

            let older = start::<User>(&directory, || unreachable!()).await;
            tokio::time::timeout(Duration::from_secs(60), older.stopped()).await.unwrap();
            errors.push(older.shutdown().await.unwrap_err().to_string());

            let node = start(&directory, newer).await;
            assert!(node.read().await.unwrap().state == [newer()], "the field is lost");
        }
        assert!(errors.iter().all(|error| error.contains("field `is_admin`")), "{errors:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_type_is_refused_a_record_that_it_has_written_itself() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Cached {
        #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
        total: Option<u32>,
    }

    let create = || Cached { total: Some(1) };
    let [log, _, snapshot] = write_files(create).await;
    for directory in [log, snapshot] {
        assert_eq!(start(&directory, create).await.read().await.unwrap().state.len(), 1);
    }
}
