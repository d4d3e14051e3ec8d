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
    ] {
        assert_eq!(rewritten::<Vec<Tenant>>(json!([a, b]), new), expected);
    }
}

#[test]
fn each_item_of_a_set_keeps_its_own_fields() {
    let stored = Value::from_iter((0..20).map(|quota| json!({"quota": quota, "twin": quota})));
    let new = Value::from_iter((1..20).map(|quota| json!({"quota": quota})));

    let set = rewritten::<HashSet<Tenant>>(stored, new);
    assert_eq!(set.as_array().unwrap().len(), 19);
    for item in set.as_array().unwrap() {
        assert_eq!(item["twin"], item["quota"]);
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

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Internal {
    Trial,
    Paid,
    Team { seats: u32 },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind", content = "plan")]
enum Adjacent {
    Trial { seats: u32 },
    Paid { seats: u32 },
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Team { seats: u32, admins: u32 },
    Paid { seats: u32 },
    Trial { days: u32 },
}

#[derive(Serialize, Deserialize)]
struct Flattened {
    #[serde(flatten)]
    plan: Internal,
}

#[test]
fn no_field_moves_to_another_variant() {
    let (trial, paid) = (json!({"kind": "Trial", "delete_at": 7}), json!({"kind": "Paid"}));
    assert_eq!(rewritten::<Internal>(trial.clone(), paid.clone()), paid);
    assert_eq!(rewritten::<Flattened>(trial.clone(), paid.clone()), paid);
    assert_eq!(
        rewritten::<BTreeMap<String, Internal>>(
            json!({"a": trial, "b": trial}),
            json!({"a": paid, "b": {"kind": "Trial"}})
        ),
        json!({"a": paid, "b": trial})
    );

    let trial = json!({"kind": "Trial", "plan": {"seats": 1, "delete_at": 7}});
    let paid = json!({"kind": "Paid", "plan": {"seats": 1}});
    assert_eq!(rewritten::<Adjacent>(trial, paid.clone()), paid);

    let variants = [json!({"seats": 1, "admins": 1}), json!({"seats": 1}), json!({"days": 1})];
    for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 1)] {
        let mut stored = variants[from].clone();
        stored["newer"] = 7.into();
        assert_eq!(rewritten::<Untagged>(stored, variants[to].clone()), variants[to]);
    }
}

#[derive(Serialize, Deserialize)]
enum Status {
    Trial,
    Paid,
}

#[derive(Serialize, Deserialize)]
struct Account {
    name: String,
    kind: Status,
    plan: Internal,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    extra: Option<Value>,
}

#[test]
fn a_value_that_keeps_its_variant_keeps_its_fields() {
    let team = |seats| json!({"kind": "Team", "seats": seats, "newer": 7});
    assert_eq!(rewritten::<Internal>(team(1), json!({"kind": "Team", "seats": 2})), team(2));
    assert_eq!(
        rewritten::<Untagged>(json!({"days": 1, "newer": 7}), json!({"days": 2})),
        json!({"days": 2, "newer": 7})
    );

    // Neither a string, nor an enum without fields, nor an optional field is a tag.
    let stored = json!({"name": "a", "kind": "Trial", "plan": team(1), "extra": 1, "owner": "o"});
    let mut new = json!({"name": "b", "kind": "Paid", "plan": {"kind": "Paid"}});
    let merged = rewritten::<Account>(stored, new.clone());
    new["owner"] = "o".into();
    assert_eq!(merged, new);
}

#[test]
fn an_edited_item_that_would_lose_a_field_is_refused_until_the_field_is_dropped() {
    for stored in [r#"[{"quota":1,"owner":"a"}]"#, r#"[{"quota":1,"owner":"a"},{"quota":1}]"#] {
        let mut cluster = rolled_back::<Vec<Tenant>>(stored);
        let edited = stored.replace(r#"1,"owner":"a""#, "2");
        let error = cluster.call(&(false, edited.clone())).unwrap_err().to_string();
        assert!(error.contains(r#""owner""#) && error.contains("remove"), "{error}");
        assert_eq!(entry(&cluster), stored);

        cluster.call(&(true, edited.clone())).unwrap();
        assert_eq!(entry(&cluster), edited);
    }
}

#[test]
fn an_unknown_field_blocks_no_other_edit() {
    let item = json!({"quota": 1, "owner": "a"});
    assert_eq!(
        rewritten::<Vec<Tenant>>(
            json!([item, {"limit": 2, "old_credit": 5}]),
            json!([{"quota": 1}, {"quota": 3}])
        ),
        json!([item, {"quota": 3}])
    );
    assert_eq!(
        rewritten::<(Tenant, u32)>(json!([item, 1]), json!([{"quota": 2}, 2])),
        json!([{"quota": 2, "owner": "a"}, 2])
    );

    // Many values of one shape do not use up the probes.
    let all =
        |value: Value| Value::from_iter((0..2000).map(|key| (key.to_string(), value.clone())));
    assert_eq!(
        rewritten::<BTreeMap<String, Tenant>>(all(item), all(json!({"quota": 2, "note": "n"}))),
        all(json!({"quota": 2, "note": "n", "owner": "a"}))
    );
}

#[test]
fn a_field_that_is_set_to_its_default_is_stored_beside_a_retired_one() {
    #[derive(Serialize, Deserialize)]
    struct Limits {
        #[serde(default)]
        quota: u32,
    }

    // Another version may have another default.
    assert_eq!(
        rewritten::<Limits>(json!({"retired": 1}), json!({"quota": 0})),
        json!({"quota": 0, "retired": 1})
    );
}

#[test]
fn no_field_moves_between_variants_beside_a_fallback() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum WithFallback {
        Trial,
        Paid,
        #[serde(untagged)]
        Unknown(Value),
    }

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum OneOrMany {
        One(Internal),
        Many(Vec<Internal>),
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum WithOther {
        #[serde(alias = "Demo")]
        Trial,
        #[serde(other)]
        Unknown,
    }

    let (trial, paid) = (json!({"kind": "Trial", "delete_at": 7}), json!({"kind": "Paid"}));
    assert_eq!(rewritten::<WithFallback>(trial.clone(), paid.clone()), paid);
    assert_eq!(rewritten::<OneOrMany>(trial.clone(), paid.clone()), paid);

    let unknown = json!({"kind": "Unknown"});
    assert_eq!(rewritten::<WithOther>(json!({"kind": "New", "sla": 5}), unknown.clone()), unknown);
    let renamed = json!({"kind": "Demo", "delete_at": 7});
    assert_eq!(rewritten::<WithOther>(renamed, json!({"kind": "Trial"})), trial);
}

#[test]
fn an_optional_part_is_not_taken_for_a_variant() {
    #[derive(Serialize, Deserialize)]
    struct Listener {
        #[serde(flatten)]
        tenant: Option<Tenant>,
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Plan {
        Paid,
        Trial(Tenant),
    }

    let (without, with) = (json!({"owner": "o"}), json!({"owner": "o", "quota": 1}));
    assert_eq!(rewritten::<Listener>(without.clone(), json!({"quota": 1})), with);
    assert_eq!(rewritten::<Listener>(with, json!({})), without);

    // Only one of the variants knows the field `note`.
    let paid = json!({"kind": "Paid", "note": "newer"});
    assert_eq!(
        rewritten::<BTreeMap<String, Plan>>(
            json!({"a": paid, "b": {"kind": "Trial", "quota": 1, "note": "n", "owner": "o"}}),
            json!({"a": {"kind": "Paid"}, "b": {"kind": "Trial", "quota": 1}})
        ),
        json!({"a": paid, "b": {"kind": "Trial", "quota": 1, "owner": "o"}})
    );
}

#[test]
fn items_that_differ_only_in_a_nested_list_keep_their_own_fields() {
    #[derive(Serialize, Deserialize, PartialEq, Eq, Hash)]
    struct Group {
        members: Vec<u32>,
    }

    let stored = Value::from_iter((0..20).map(|id| json!({"members": [id], "twin": [id]})));
    let new = Value::from_iter((0..20).map(|id| json!({"members": [id]})));
    for item in rewritten::<HashSet<Group>>(stored, new).as_array().unwrap() {
        assert_eq!(item["twin"], item["members"]);
    }

    let second = json!({"members": [2, 1], "owner": "b"});
    let stored = json!([{"members": [1, 2], "owner": "a"}, second]);
    assert_eq!(rewritten::<Vec<Group>>(stored, json!([{"members": [2, 1]}])), json!([second]));
}

#[test]
fn an_item_that_the_type_spells_differently_is_not_edited() {
    #[derive(Serialize, Deserialize)]
    struct Rule {
        weight: f64,
    }

    assert_eq!(
        rewritten::<Vec<Rule>>(
            json!([{"weight": 1, "retired": 1}]),
            json!([{"weight": 1.0}, {"weight": 2.0}])
        ),
        json!([{"weight": 1.0, "retired": 1}, {"weight": 2.0}])
    );
}

#[test]
fn many_changed_values_of_a_map_need_few_probes() {
    #[derive(Serialize, Deserialize)]
    enum State {
        Idle,
        Done,
        Running(Tenant, u32),
    }

    let map = |unit: &str, running: Value| {
        let value = |key| if key % 2 == 0 { unit.into() } else { json!({"Running": running}) };
        Value::from_iter((0..3000).map(|key| (key.to_string(), value(key))))
    };
    assert_eq!(
        rewritten::<BTreeMap<String, State>>(
            map("Idle", json!([{"quota": 1, "owner": "a"}, 1])),
            map("Done", json!([{"quota": 2}, 1]))
        ),
        map("Done", json!([{"quota": 2, "owner": "a"}, 1]))
    );
}
