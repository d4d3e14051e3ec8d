//! Tests of the rule that users can import the types in public signatures.

use serde_json::{Value, json};

use super::*;

/// A crate whose root module contains the items with the given ids.
fn krate(name: &str, exported: &[u64], mut index: Value, mut paths: Value) -> (String, Crate) {
    index["0"] = json!({ "crate_id": 0, "inner": { "module": { "items": exported } } });
    paths["0"] = json!({ "crate_id": 0, "path": [name] });
    let json = json!({ "root": 0, "index": index, "paths": paths });
    (name.to_owned(), Crate::new(json, name == "quorate_node").unwrap())
}

/// The problems of `quorate` with a method `Spec::clock` that returns the type `Clock` of the crate
/// `origin`.
fn problems(origin: &str, is_exported: bool) -> Vec<String> {
    let clock = json!({ "resolved_path": { "path": "Clock", "id": 5 } });
    let index = json!({
        "1": { "crate_id": 0, "name": "Spec", "inner": { "struct": { "impls": [2] } } },
        "2": { "crate_id": 0, "inner": { "impl": { "items": [3] } } },
        "3": { "crate_id": 0, "name": "clock", "inner": { "function": { "sig": { "output": clock } } } },
        "4": { "crate_id": 0, "inner": { "use": { "id": 5 } } },
    });
    let paths = json!({
        "1": { "crate_id": 0, "path": [MAIN_CRATE, "Spec"] },
        "5": { "crate_id": 1, "path": [origin, "Clock"] },
    });
    let main_crate = krate(MAIN_CRATE, if is_exported { &[1, 4] } else { &[1] }, index, paths);

    let index = json!({ "1": { "crate_id": 0, "name": "Clock", "inner": { "struct": {} } } });
    let paths = json!({ "1": { "crate_id": 0, "path": ["quorate_node", "Clock"] } });
    let internal = krate("quorate_node", &[1], index, paths);

    Vec::from_iter(unimportable_types(&Workspace([main_crate, internal].into()), MAIN_CRATE))
}

#[test]
fn a_type_of_an_internal_crate_must_be_exported() {
    assert_eq!(
        problems("quorate_node", false),
        ["quorate: users cannot import quorate_node::Clock, which quorate::Spec::clock names"]
    );
    assert!(problems("quorate_node", true).is_empty());
}

#[test]
fn a_type_of_a_third_party_needs_a_public_dependency() {
    assert_eq!(problems("jiff", false).len(), 1);
    assert!(problems("bytes", false).is_empty());
}
