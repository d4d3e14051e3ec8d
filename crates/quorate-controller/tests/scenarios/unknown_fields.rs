//! An older version of a program rewrites the entries of a newer one.
#![allow(clippy::disallowed_types)] // Users' values may have hash sets.

use std::collections::{BTreeMap, HashSet};
use std::marker::PhantomData;

use quorate_controller::manager::*;
use quorate_controller::{ApiError, ControllerConfig, Plugins};
use quorate_metadata::Table;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// Stores the JSON of a request through the type `V`, after a removal if the request says so.
struct Version<V>(PhantomData<fn(V)>);

impl<V: Serialize + DeserializeOwned + 'static> Manager for Version<V> {
    type Request = (bool, String);
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, (removes, json): (bool, String)) -> Result<(), ApiError> {
        let table = Table::<u8, V>::new("entries");
        if removes {
            tx.remove(table, &0)?;
        }
        tx.put(table, &0, &serde_json::from_str(&json).unwrap())
    }
}

type Newer = Version<Box<RawValue>>;

/// A cluster with this entry, whose controller knows only the type `V`.
fn rolled_back<V: Serialize + DeserializeOwned + 'static>(stored: &str) -> ManagerHarness<Newer> {
    let mut cluster = ManagerHarness::new(Version(PhantomData), 0);
    cluster.call(&(false, stored.to_owned())).unwrap();

    let plugins = Plugins::default().with_manager(Version::<V>(PhantomData));
    cluster.deploy_controller(ControllerConfig::new(plugins)).unwrap();
    cluster
}

fn entry(cluster: &ManagerHarness<Newer>) -> &str {
    str::from_utf8(&cluster.image().tables().get("entries", b"0").unwrap().bytes).unwrap()
}

fn rewritten<V: Serialize + DeserializeOwned + 'static>(stored: Value, new: Value) -> Value {
    let mut cluster = rolled_back::<V>(&stored.to_string());
    cluster.call(&(false, new.to_string())).unwrap();
    serde_json::from_str(entry(&cluster)).unwrap()
}

#[derive(Serialize, Deserialize, PartialEq, Eq, Hash)]
struct Tenant {
    #[serde(alias = "limit")]
    quota: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    #[serde(default, skip_serializing)]
    old_credit: u32,
}

#[test]
fn unknown_fields_stay_and_known_ones_can_be_cleared() {
    for (stored, expected) in [
        (json!({"quota": 1, "owner": "a"}), json!({"quota": 2, "owner": "a"})),
        (json!({"quota": 1, "note": "n", "owner": "a"}), json!({"quota": 2, "owner": "a"})),
        (json!({"quota": 1, "note": null}), json!({"quota": 2})),
        (json!({"quota": 1, "old_credit": 5, "owner": "a"}), json!({"quota": 2, "owner": "a"})),
        // The type would find this field twice.
        (json!({"limit": 1, "owner": "a"}), json!({"quota": 2, "owner": "a"})),
        (json!("unreadable"), json!({"quota": 2})),
    ] {
        assert_eq!(rewritten::<Tenant>(stored, json!({"quota": 2})), expected);
    }
}

#[test]
fn nested_values_keep_their_own_fields_and_removed_ones_stay_removed() {
    let (a, b) = (json!({"quota": 1, "owner": "a"}), json!({"quota": 2, "owner": "b"}));
    assert_eq!(
        rewritten::<BTreeMap<String, Tenant>>(json!({"a": a, "b": b}), json!({"b": {"quota": 3}})),
        json!({"b": {"quota": 3, "owner": "b"}})
    );

    for (new, expected) in [
        (json!([{"quota": 2}]), json!([b])),
        (json!([{"quota": 2}, {"quota": 1}, {"quota": 3}]), json!([b, a, {"quota": 3}])),
        (json!([{"quota": 1}, {"quota": 3}]), json!([a, {"quota": 3}])),
    ] {
        assert_eq!(rewritten::<Vec<Tenant>>(json!([a, b]), new), expected);
    }
}

#[test]
fn an_item_of_a_set_never_gets_the_fields_of_another() {
    let stored = Value::from_iter((0..20).map(|quota| json!({"quota": quota, "twin": quota})));
    let new = Value::from_iter((1..20).map(|quota| json!({"quota": quota})));

    let set = rewritten::<HashSet<Tenant>>(stored, new);
    assert_eq!(set.as_array().unwrap().len(), 19);
    for item in set.as_array().unwrap() {
        assert!(item["twin"].is_null() || item["twin"] == item["quota"], "{item}");
    }
}

#[test]
fn an_unchanged_value_writes_nothing_and_a_removal_drops_the_fields() {
    let mut cluster =
        rolled_back::<Tenant>(r#"{"quota":1,"id":340282366920938463463374607431768211455}"#);
    let end = cluster.log_end();
    cluster.call(&(false, r#"{"quota":1}"#.to_owned())).unwrap();
    assert_eq!(cluster.log_end(), end);

    cluster.call(&(false, r#"{"quota":2}"#.to_owned())).unwrap();
    assert!(entry(&cluster).contains(&u128::MAX.to_string()));

    cluster.call(&(true, r#"{"quota":2}"#.to_owned())).unwrap();
    assert_eq!(entry(&cluster), r#"{"quota":2}"#);
}
