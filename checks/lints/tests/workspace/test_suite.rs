//! The tests have one layout, every test is compiled, and every slow test is run by CI.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::tree;

/// Marks a test that `cargo test` skips. `.ci/run` selects these tests by [`SLOW_PREFIX`].
const SLOW_ATTRIBUTE: &str = "#[ignore = \"slow, so CI runs it\"]";
const SLOW_PREFIX: &str = "fn slow_";

#[test]
fn slow_tests_have_the_prefix_by_which_ci_selects_them() {
    for (_, package) in tree::packages() {
        for file in tree::rust_files(&package) {
            let source = tree::read(&file);
            let lines: Vec<&str> = source.lines().map(str::trim).collect();
            for pair in lines.windows(2).filter(|pair| pair[0] == SLOW_ATTRIBUTE) {
                let path = tree::relative_path(&file);
                assert!(pair[1].contains(SLOW_PREFIX), "{path}: CI does not run `{}`", pair[1]);
            }
        }
    }
}

/// The files that the `#[path]` attributes of a file refer to.
fn path_attributes(file: &Path) -> Vec<PathBuf> {
    let source = tree::read(file);
    source
        .lines()
        .filter_map(|line| line.trim().strip_prefix("#[path = \"")?.strip_suffix("\"]"))
        .map(|path| file.with_file_name(path).canonicalize().expect("the module exists"))
        .collect()
}

#[test]
fn no_path_attribute_reaches_into_another_package() {
    for (_, package) in tree::packages() {
        for file in tree::rust_files(&package) {
            assert!(
                path_attributes(&file).iter().all(|module| module.starts_with(&package)),
                "{}: share the code through a library, such as quorate-test-support",
                tree::relative_path(&file)
            );
        }
    }
}

#[test]
fn every_test_program_has_a_directory_that_cargo_discovers() {
    for (name, package) in tree::packages() {
        let manifest = tree::read(&package.join("Cargo.toml"));
        assert!(!manifest.contains("autotests"), "{name} turns off the discovery of tests");

        let tests = package.join("tests");
        for file in tree::rust_files(&tests) {
            let path = tree::relative_path(&file);
            assert!(file.parent() != Some(&tests), "{path} belongs in a directory tests/NAME");
        }
    }
}

/// Cargo silently ignores a file that nothing refers to.
#[test]
fn every_file_in_the_directory_of_a_test_program_is_compiled() {
    for (_, package) in tree::packages() {
        let tests = package.join("tests");
        let included: Vec<PathBuf> =
            tree::rust_files(&package).iter().flat_map(|file| path_attributes(file)).collect();

        for file in tree::rust_files(&tests) {
            let main = file.with_file_name("main.rs");
            let is_top_level = file.ancestors().nth(2) == Some(&tests);
            if !is_top_level || file == main || included.contains(&file) {
                continue;
            }

            let name = file.file_stem().unwrap().to_string_lossy();
            let is_declared = main.exists() && tree::read(&main).contains(&format!("mod {name};"));
            assert!(is_declared, "no module includes {}", tree::relative_path(&file));
        }
    }
}

/// The packages that the tests of a selection need, each with its enabled features.
fn packages_with_features(selection: &str) -> BTreeSet<String> {
    let arguments =
        ["tree", "--locked", "--color=never", "--prefix=none", "--format={p} {f}", selection];
    let output = Command::new(env!("CARGO")).args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_tests_of_one_crate_reuse_the_build_of_the_workspace() {
    let of_workspace = packages_with_features("--workspace");
    let of_one_crate = packages_with_features("--package=quorate-test-features");

    let different = Vec::from_iter(of_one_crate.difference(&of_workspace));
    assert!(
        different.is_empty(),
        "checks/test-support/features/Cargo.toml must enable more features of {different:#?}"
    );
}
