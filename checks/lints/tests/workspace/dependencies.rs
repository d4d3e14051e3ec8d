//! The dependencies between the crates equal the table in `allowed_dependencies.md`. Dependencies
//! that must never be added to the table are listed here.

use std::collections::{BTreeMap, BTreeSet};

use crate::tree;

type Dependencies = BTreeMap<String, BTreeSet<String>>;

/// The line before the table of allowed dependencies.
const TABLE_MARKER: &str = "<!-- allowed edges -->";

/// The entries of these sections of a manifest, for all targets, with the names of their packages.
fn entries(manifest: &str, kinds: &[&str]) -> Vec<(String, toml::Value)> {
    let manifest: toml::Table = manifest.parse().expect("a manifest is TOML");
    let targets = manifest.get("target").and_then(toml::Value::as_table);
    let mut tables = vec![&manifest];
    tables.extend(
        targets.into_iter().flat_map(|targets| targets.values()).filter_map(toml::Value::as_table),
    );

    let sections = tables.iter().flat_map(|table| kinds.iter().filter_map(|kind| table.get(*kind)));
    let mut entries = Vec::new();
    for (key, value) in sections.filter_map(toml::Value::as_table).flatten() {
        let renamed = value.get("package").and_then(toml::Value::as_str);
        entries.push((renamed.unwrap_or(key).to_owned(), value.clone()));
    }
    entries
}

/// The dependencies of a crate without dev-dependencies.
fn dependencies(manifest: &str) -> BTreeSet<String> {
    let entries = entries(manifest, &["dependencies", "build-dependencies"]);
    entries.into_iter().map(|(name, _)| name).collect()
}

/// The dev-dependencies that a published crate keeps. Cargo drops those that have only a path.
fn published_dev_dependencies(manifest: &str) -> BTreeSet<String> {
    let has_only_path =
        |value: &toml::Value| value.get("path").is_some() && value.get("version").is_none();
    let entries = entries(manifest, &["dev-dependencies"]);
    entries.into_iter().filter(|(_, value)| !has_only_path(value)).map(|(name, _)| name).collect()
}

/// Whether a dependency is only used with a feature.
fn is_optional(manifest: &str, dependency: &str) -> bool {
    let manifest: toml::Table = manifest.parse().expect("a manifest is TOML");
    let dependency = &manifest["dependencies"][dependency];
    let optional = dependency.get("optional").and_then(toml::Value::as_bool);
    optional.unwrap_or(false)
}

fn workspace_crates(names: BTreeSet<String>) -> BTreeSet<String> {
    names.into_iter().filter(|name| name.starts_with("quorate")).collect()
}

/// The names in backticks.
fn names_in_backticks(text: &str) -> impl Iterator<Item = String> + '_ {
    text.split('`').skip(1).step_by(2).map(str::to_owned)
}

/// The table's first two columns: a crate and its allowed dependencies.
fn parse_dependency_table(document: &str) -> Dependencies {
    let (_, after) = document.split_once(TABLE_MARKER).expect("the document contains the marker");
    let rows = after.lines().skip_while(|line| !line.starts_with('|')).skip(2);
    rows.take_while(|line| line.starts_with('|'))
        .filter_map(|row| {
            let mut columns = row.split('|').skip(1);
            let name = names_in_backticks(columns.next()?).next()?;
            Some((name, names_in_backticks(columns.next()?).collect()))
        })
        .collect()
}

/// The differences between the actual and the allowed dependencies.
fn violations(actual: &Dependencies, allowed: &Dependencies) -> Vec<String> {
    let nothing = BTreeSet::new();
    let mut wrong = Vec::new();
    for (name, dependencies) in actual {
        let Some(allowed) = allowed.get(name) else {
            wrong.push(format!("{name} has no row in the table"));
            continue;
        };
        for dependency in dependencies.difference(allowed) {
            wrong.push(format!("{name} depends on {dependency}, which the table does not allow"));
        }
    }
    for (name, allowed) in allowed {
        for unused in allowed.difference(actual.get(name).unwrap_or(&nothing)) {
            wrong.push(format!("the table allows {name} to depend on {unused}, which it does not"));
        }
    }
    wrong
}

fn actual_dependencies() -> Dependencies {
    let edges = tree::crates().into_iter().map(|(name, path)| {
        let manifest = tree::read(&path.join("Cargo.toml"));
        (name, workspace_crates(dependencies(&manifest)))
    });
    edges.collect()
}

fn allowed_dependencies() -> Dependencies {
    parse_dependency_table(include_str!("allowed_dependencies.md"))
}

fn name_set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| name.to_string()).collect()
}

#[test]
fn dependencies_equal_the_allowed_dependencies() {
    let wrong = violations(&actual_dependencies(), &allowed_dependencies());
    assert!(
        wrong.is_empty(),
        "\n{}\nThe allowed dependencies are in allowed_dependencies.md beside this test; adding one \
         is a decision about the architecture.",
        wrong.join("\n")
    );
}

#[test]
fn the_crates_have_an_order_in_which_they_can_be_published() {
    let mut unpublished = Dependencies::new();
    for (name, path) in tree::crates() {
        let manifest = tree::read(&path.join("Cargo.toml"));
        let needed = &dependencies(&manifest) | &published_dev_dependencies(&manifest);
        unpublished.insert(name, needed);
    }

    while let Some((name, _)) = unpublished
        .iter()
        .find(|(_, needed)| needed.iter().all(|other| !unpublished.contains_key(other)))
    {
        unpublished.remove(&name.clone());
    }
    assert!(
        unpublished.is_empty(),
        "{:?} are in a cycle of dependencies, or depend on one. Give the dev-dependency that closes \
         the cycle only a path, instead of `workspace = true`.",
        unpublished.keys()
    );
}

#[test]
fn generic_cores_depend_only_on_the_types() {
    let actual = actual_dependencies();
    for core in ["quorate-raft", "quorate-placement"] {
        assert_eq!(actual[core], name_set(&["quorate-types"]), "{core}");
    }
    assert_eq!(actual["quorate-types"], name_set(&[]));

    // The engine runs on any log, so it needs our Raft only for `RaftEngine`.
    assert_eq!(actual["quorate-engine"], name_set(&["quorate-types", "quorate-raft"]));
    let manifest = tree::read(&tree::root().join("crates/quorate-engine/Cargo.toml"));
    assert!(is_optional(&manifest, "quorate-raft"));
}

#[test]
fn no_crate_below_the_runtimes_depends_on_them() {
    let actual = actual_dependencies();
    let above =
        name_set(&["quorate", "quorate-cli", "quorate-runtime", "quorate-service", "quorate-sim"]);
    for (name, dependencies) in actual.iter().filter(|(name, _)| !above.contains(*name)) {
        let upwards: Vec<_> = dependencies.intersection(&above).collect();
        assert!(upwards.is_empty(), "{name} depends on {upwards:?}");
    }
    assert!(
        !actual["quorate-sim"].contains("quorate-runtime"),
        "the simulator does not depend on the runtime"
    );
}

#[test]
fn the_simulator_runs_nodes_without_kafkas_crates() {
    let manifest = tree::read(&tree::root().join("crates/quorate-sim/Cargo.toml"));
    for dependency in ["metadata", "controller", "broker", "kafka-node"] {
        let name = format!("quorate-{dependency}");
        assert!(is_optional(&manifest, &name), "{name}");
    }
}

#[test]
fn only_the_runtime_does_io() {
    let runtimes =
        name_set(&["tokio", "mio", "async-std", "smol", "crossbeam", "rayon", "getrandom", "rand"]);
    for (name, path) in tree::crates() {
        if ["quorate-runtime", "quorate-service", "quorate", "quorate-cli"].contains(&name.as_str())
        {
            continue;
        }
        let manifest = tree::read(&path.join("Cargo.toml"));
        let mut dependencies = dependencies(&manifest);
        if name == "quorate-client" || name == "quorate-sim" {
            // The client's connections are behind a feature. So is the simulator's runtime for the
            // code of users.
            dependencies.retain(|it| !is_optional(&manifest, it));
        }
        let found: Vec<_> = dependencies.intersection(&runtimes).collect();
        assert!(found.is_empty(), "{name} depends on {found:?}, which only the runtimes may use");
    }
}

#[test]
fn forbidden_unused_and_unlisted_dependencies_are_reported() {
    let document = format!(
        "text\n{TABLE_MARKER}\n\n| crate | may depend on | is for |\n|---|---|---|\n\
         | `a` | – | `x` |\n| `b` | `a`, `c` | y |\n\n| `z` | `a` | |\n"
    );
    let allowed = parse_dependency_table(&document);
    assert_eq!(
        allowed,
        Dependencies::from([("a".into(), name_set(&[])), ("b".into(), name_set(&["a", "c"]))])
    );
    let actual = Dependencies::from([
        ("a".into(), name_set(&["b"])),
        ("b".into(), name_set(&["a"])),
        ("c".into(), name_set(&[])),
    ]);
    assert_eq!(
        violations(&actual, &allowed),
        [
            "a depends on b, which the table does not allow",
            "c has no row in the table",
            "the table allows b to depend on c, which it does not",
        ]
    );
}

#[test]
fn all_forms_of_dependencies_are_recognized() {
    let manifest = r#"
        [dependencies]
        quorate-types.workspace = true
        short = { package = "quorate-raft", version = "1" }
        [dependencies.quorate-engine]
        path = "../quorate-engine"
        [target.'cfg(unix)'.dependencies]
        quorate-runtime = "1"
        [build-dependencies]
        quorate-sim = "1"
        [dev-dependencies]
        quorate-client = "1"
    "#;
    let expected =
        ["quorate-types", "quorate-raft", "quorate-engine", "quorate-runtime", "quorate-sim"];
    assert_eq!(dependencies(manifest), name_set(&expected));
}
