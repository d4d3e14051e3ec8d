//! A public item is a promise, and `#[doc(hidden)]` would take it out of the lists in
//! `checks/public-api` and out of their check. So only a few modules named `__private` and the
//! methods that need their types are hidden, and each of them says why.

use crate::sources::{code_lines, contains_identifier};
use crate::tree;

/// The hidden items of all crates. Make a new item private, move it to an internal crate, or
/// document it instead.
const ALLOWED: [&str; 9] = [
    "crates/quorate/src/lib.rs: pub mod __private {",
    "crates/quorate-broker/src/broker/worker.rs: impl Broker {",
    "crates/quorate-broker/src/lib.rs: pub mod __private {",
    "crates/quorate-controller/src/lib.rs: pub mod __private {",
    "crates/quorate-engine/src/lib.rs: pub mod __private {",
    "crates/quorate-metadata/src/lib.rs: pub mod __private {",
    "crates/quorate-protocol/src/codec/mod.rs: pub mod __private {",
    "crates/quorate-sim/src/lib.rs: pub mod __private {",
    "crates/quorate-types/src/lib.rs: pub mod __private {",
];

/// What can change in any release: the internal crates of `crates/README.md`, the hidden modules,
/// and the package that is not published.
const INTERNAL_NAMES: [&str; 9] = [
    "quorate_node",
    "quorate_kafka_node",
    "quorate_runtime",
    "quorate_config",
    "quorate_sasl",
    "quorate_store",
    "quorate_protocol_derive",
    "__private",
    "quorate_test_support",
];

/// The line after each attribute that hides an item.
fn hidden_items(source: &str) -> Vec<&str> {
    let lines = code_lines(source);
    let hides = |line: &str| line.contains("doc(") && contains_identifier(line, "hidden");
    lines.windows(2).filter(|pair| hides(pair[0].1)).map(|pair| pair[1].1.trim()).collect()
}

#[test]
fn only_the_private_modules_are_hidden_from_the_documentation() {
    let mut found = Vec::new();
    for (_, path) in tree::crates() {
        for file in tree::rust_files(&path.join("src")) {
            for item in hidden_items(&tree::read(&file)) {
                found.push(format!("{}: {item}", tree::relative_path(&file)));
            }
        }
    }
    assert_eq!(
        found, ALLOWED,
        "make the item private, move it to an internal crate, or document it"
    );
}

/// People copy the examples.
#[test]
fn the_examples_use_nothing_internal() {
    let mut found = Vec::new();
    for file in tree::rust_files(&tree::root().join("examples")) {
        let path = tree::relative_path(&file);
        if path.contains("/tests/") {
            continue;
        }

        for (number, line) in code_lines(&tree::read(&file)) {
            let used = INTERNAL_NAMES.iter().filter(|name| contains_identifier(line, name));
            found.extend(used.map(|name| format!("{path}:{number} uses {name}")));
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn all_forms_of_the_attribute_are_found() {
    let source = "\
#[doc(hidden)]
pub fn plain() {}
#[cfg_attr(not(test), doc(hidden))]
pub fn conditional() {}
// #[doc(hidden)]
#[doc(inline)]
pub use visible;
";
    assert_eq!(hidden_items(source), ["pub fn plain() {}", "pub fn conditional() {}"]);
}
