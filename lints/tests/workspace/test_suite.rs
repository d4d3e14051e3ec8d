//! Every test is compiled, and every slow test is run by CI.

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

/// In a package with `autotests = false`, cargo silently ignores a file that nothing refers to.
#[test]
fn every_file_beside_a_main_file_of_tests_is_compiled() {
    for (_, package) in tree::packages() {
        let directory = package.join("tests");
        let main = directory.join("main.rs");
        if !main.exists() {
            continue;
        }

        let modules = tree::read(&main);
        let manifest = tree::read(&package.join("Cargo.toml"));
        let sources: String = tree::rust_files(&package).iter().map(|it| tree::read(it)).collect();
        for file in tree::rust_files(&directory) {
            if file == main || file.parent() != Some(&directory) {
                continue;
            }

            let name = file.file_stem().unwrap().to_string_lossy();
            let is_compiled = modules.contains(&format!("mod {name};"))
                || manifest.contains(&format!("[[test]]\nname = \"{name}\""))
                || sources.contains(&format!("#[path = \"tests/{name}.rs\"]"));
            assert!(is_compiled, "{} lacks `mod {name};`", tree::relative_path(&main));
        }
    }
}
