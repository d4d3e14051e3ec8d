//! A version of a program does not rewrite an entry of which it would drop a part.
#![allow(clippy::disallowed_types)] // Users' values may have hash sets.

use std::collections::{BTreeMap, HashSet};
use std::marker::PhantomData;

use quorate_controller::manager::*;
use quorate_controller::{ApiError, ControllerConfig, Plugins};
use quorate_metadata::Table;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

trait Stored: Serialize + DeserializeOwned + 'static {}

impl<V: Serialize + DeserializeOwned + 'static> Stored for V {}

/// Stores the JSON of a request through the type `V`, after a removal if the request says so.
struct Version<V>(PhantomData<fn(V)>);

impl<V: Stored> Manager for Version<V> {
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
fn rolled_back<V: Stored>(stored: &str) -> ManagerHarness<Newer> {
    let mut cluster = ManagerHarness::new(Version(PhantomData), 0);
    cluster.call(&(false, stored.to_owned())).unwrap();

    let plugins = Plugins::default().with_manager(Version::<V>(PhantomData));
    cluster.deploy_controller(ControllerConfig::new(plugins)).unwrap();
    cluster
}

fn entry<M: Manager>(cluster: &ManagerHarness<M>) -> Value {
    serde_json::from_slice(&cluster.image().tables().get("entries", b"0").unwrap().bytes).unwrap()
}

/// Checks that the `put` is refused with `cause` and with the way out, and that this way works.
#[track_caller]
fn assert_refused<V: Stored>(stored: Value, new: Value, cause: &str) {
    let mut cluster = rolled_back::<V>(&stored.to_string());
    let error = cluster.call(&(false, new.to_string())).unwrap_err().to_string();
    for text in [cause, "retired", "remove the entry"] {
        assert!(error.contains(text), "no {text:?} in: {error}");
    }
    assert_eq!(entry(&cluster), stored);

    cluster.call(&(true, new.to_string())).unwrap();
}

#[track_caller]
fn assert_replaced<V: Stored>(stored: Value, new: Value) {
    let mut cluster = rolled_back::<V>(&stored.to_string());
    cluster.call(&(false, new.to_string())).unwrap();
    assert_eq!(entry(&cluster), new);
}

#[derive(Serialize, Deserialize, PartialEq, Eq, Hash)]
struct User {
    #[serde(alias = "login")]
    name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
    #[serde(default, skip_serializing)]
    old_credit: u32,
}

fn ann() -> Value {
    json!({"name": "ann"})
}

fn admin_ann() -> Value {
    json!({"name": "ann", "is_admin": true})
}

fn bob() -> Value {
    json!({"name": "bob"})
}

#[test]
fn a_new_owner_does_not_inherit_the_field_of_the_old_one() {
    #[derive(Serialize, Deserialize)]
    struct Bucket {
        owner: Option<User>,
    }

    for owner in [bob(), ann(), Value::Null] {
        let stored = json!({"owner": admin_ann()});
        assert_refused::<Bucket>(stored, json!({"owner": owner}), "/owner/is_admin");
    }
}

#[test]
fn swapped_structs_do_not_exchange_their_fields() {
    #[derive(Serialize, Deserialize)]
    struct Pair {
        first: User,
        second: User,
    }

    let stored = json!({"first": admin_ann(), "second": bob()});
    assert_refused::<Pair>(stored, json!({"first": bob(), "second": ann()}), "/first/is_admin");
}

#[test]
fn an_item_that_moves_to_another_list_does_not_lose_its_field() {
    assert_refused::<BTreeMap<String, Vec<User>>>(
        json!({"active": [bob(), admin_ann()], "former": []}),
        json!({"active": [bob()], "former": [ann()]}),
        "/active/1/is_admin",
    );
}

#[test]
fn only_a_null_holds_nothing() {
    assert_replaced::<User>(json!({"name": "ann", "newer": null, "note": null}), bob());
    assert_replaced::<User>(Value::Null, bob());
    for value in [json!(false), json!(0), json!(""), json!([]), json!({}), json!([null])] {
        assert_refused::<User>(json!({"name": "ann", "newer": value}), bob(), "/newer");
    }
}

#[test]
fn an_alias_and_a_field_that_is_never_written_count_as_retired() {
    assert_refused::<User>(json!({"login": "ann"}), bob(), "/login");
    assert_refused::<User>(json!({"name": "ann", "old_credit": 5}), bob(), "/old_credit");
}

#[test]
fn a_declared_field_can_be_cleared() {
    assert_replaced::<User>(json!({"name": "ann", "note": "n", "tags": ["t"]}), ann());

    // An earlier version had no `skip_serializing_if`.
    let all = |user: Value| Value::from_iter((0..500).map(|key| (key.to_string(), user.clone())));
    assert_replaced::<BTreeMap<String, User>>(all(json!({"name": "a", "tags": []})), all(bob()));
}

#[test]
fn defaults_and_other_spellings_of_numbers_are_no_loss() {
    #[derive(Serialize, Deserialize)]
    struct Rule {
        weight: f32,
        #[serde(default)]
        quota: u32,
    }

    let stored = json!([{"weight": 1}, {"weight": 0.123_456_789_012}, {"weight": 1e10}]);
    assert_replaced::<Vec<Rule>>(stored, json!([{"weight": 2.0, "quota": 0}]));

    let mut cluster = rolled_back::<(u128, Rule)>(&format!(r#"[{},{{"weight":1}}]"#, u128::MAX));
    cluster.call(&(false, r#"[1,{"weight":2}]"#.to_owned())).unwrap();
}

#[derive(Serialize, Deserialize, PartialEq, Eq, Hash)]
#[serde(tag = "kind")]
enum Plan {
    Free,
    Team {
        #[serde(default)]
        seats: u32,
    },
    Personal(User),
}

#[test]
fn an_unknown_field_is_found_in_every_form_of_an_enum() {
    #[derive(Serialize, Deserialize)]
    enum External {
        Empty {},
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind", content = "plan")]
    enum Adjacent {
        Personal(User),
    }

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        One(User),
        Many(Vec<User>),
    }

    #[derive(Serialize, Deserialize)]
    struct Flattened {
        #[serde(flatten)]
        plan: Plan,
        #[serde(flatten)]
        user: Option<User>,
    }

    let free = json!({"kind": "Free"});
    assert_refused::<Plan>(json!({"kind": "Free", "seats": 1}), free.clone(), "/seats");
    assert_refused::<Flattened>(json!({"kind": "Free", "sla": 1}), free.clone(), "/sla");
    assert_refused::<External>(json!({"Empty": {"sla": 1}}), json!({"Empty": {}}), "/Empty/sla");
    assert_refused::<Untagged>(json!([admin_ann()]), bob(), "/0/is_admin");
    let personal = |user| json!({"kind": "Personal", "plan": user});
    assert_refused::<Adjacent>(personal(admin_ann()), personal(bob()), "/plan/is_admin");

    // Another item has a field of that name.
    let stored = json!([{"kind": "Team"}, {"kind": "Free", "seats": 0}]);
    assert_refused::<Vec<Plan>>(stored, json!([]), "/1/seats");
    assert_replaced::<Plan>(json!({"kind": "Team", "seats": 1}), free);
}

#[test]
fn an_unknown_variant_is_not_overwritten() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum WithOther {
        #[serde(other)]
        Unknown,
    }

    assert_refused::<Plan>(json!({"kind": "Newer"}), json!({"kind": "Free"}), "Newer");
    assert_refused::<WithOther>(json!({"kind": "Newer"}), json!({"kind": "Unknown"}), "/kind");
}

#[test]
fn a_map_that_collects_unknown_fields_drops_none() {
    #[derive(Serialize, Deserialize)]
    struct Open {
        name: String,
        #[serde(flatten)]
        rest: BTreeMap<String, Value>,
    }

    assert_replaced::<Open>(admin_ann(), bob());
}

#[test]
fn the_order_of_a_set_does_not_matter() {
    let plan = |number: u32| match number % 3 {
        0 => json!({"kind": "Team", "seats": number}),
        1 => json!({"kind": "Personal", "name": number.to_string()}),
        _ => json!({"kind": "Personal", "name": "ann", "note": number.to_string()}),
    };
    let mut plans = Vec::from_iter((1..200).map(plan));
    plans.extend([json!({"kind": "Team"}), json!({"kind": "Free"})]);
    assert_replaced::<HashSet<Plan>>(plans.clone().into(), json!([]));

    plans[77]["sla"] = 1.into();
    assert_refused::<HashSet<Plan>>(plans.into(), json!([]), "/77/sla");
}

/// Stores the value that its function creates, which may differ from every decoded value.
struct Writer<V>(fn(u32) -> V);

impl<V: Stored> Manager for Writer<V> {
    type Request = u32;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, number: u32) -> Result<(), ApiError> {
        tx.put(Table::<u8, V>::new("entries"), &0, &self.0(number))
    }
}

#[track_caller]
fn assert_rewrites_its_own_values<V: Stored>(create: fn(u32) -> V) {
    let mut cluster = ManagerHarness::new(Writer(create), 0);
    for number in [1, 2, 0, 3] {
        cluster.call(&number).unwrap();
        assert_eq!(entry(&cluster), serde_json::to_value(create(number)).unwrap());
    }

    let end = cluster.log_end();
    cluster.call(&3).unwrap();
    assert_eq!(cluster.log_end(), end, "an unchanged value was written");
}

#[derive(Serialize, Deserialize)]
struct Summary {
    #[serde(skip_deserializing)]
    text: String,
    #[serde(skip_deserializing)]
    totals: BTreeMap<String, Vec<u32>>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    largest: Option<u32>,
}

#[test]
fn no_type_is_refused_a_value_that_it_has_written_itself() {
    #[derive(Serialize, Deserialize)]
    struct Nested {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        limit: Option<Option<u32>>,
    }

    /// Every value decodes as the first variant.
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Shadowed {
        Small { seats: u32 },
        Large { seats: u32, admins: u32 },
    }

    assert_rewrites_its_own_values(|number| Nested { limit: Some(number.checked_sub(2)) });
    assert_rewrites_its_own_values(|seats| Shadowed::Large { seats, admins: 1 });
    assert_rewrites_its_own_values(|number| Summary {
        text: number.to_string(),
        totals: [(number.to_string(), vec![number])].into(),
        largest: number.checked_sub(1),
    });
}

#[test]
fn a_field_that_is_only_written_hides_no_other_field() {
    let empty = json!({"text": "", "totals": {}});
    let mut stored = json!({"text": "of 0.3", "totals": {"a": [1]}});
    assert_replaced::<Summary>(stored.clone(), empty.clone());

    stored["newer"] = 1.into();
    assert_refused::<Summary>(stored, empty, "/newer");
}

#[test]
fn a_field_that_accepts_anything_hides_no_other_field() {
    #[derive(Serialize, Deserialize)]
    struct Lax {
        #[serde(default, skip_serializing, rename = "old")]
        _old: IgnoredAny,
    }

    assert_refused::<Lax>(json!({"newer": 1}), json!({}), "/newer");
}

#[test]
fn a_computed_field_hides_no_field_of_the_same_name_elsewhere() {
    #[derive(Serialize, Deserialize)]
    struct Team {
        #[serde(skip_deserializing)]
        owner: Option<User>,
        project: Project,
    }

    #[derive(Serialize, Deserialize)]
    struct Project {
        owner: User,
    }

    let stored = json!({"owner": bob(), "project": {"owner": admin_ann()}});
    let new = json!({"project": {"owner": bob()}});
    assert_refused::<Team>(stored, new, "/project/owner/is_admin");
}
