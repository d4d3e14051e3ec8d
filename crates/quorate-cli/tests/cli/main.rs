//! Runs the `quorate` binary as operators do.

mod administration;
mod audit;
mod backup;
mod cluster;
mod damaged_files;
mod data_dir;
mod deletion_proxy;
mod dump;
mod embedded_controller;
mod environment;
mod failures;
mod features;
mod foreign_clusters;
mod format;
mod health;
mod last_copy;
mod listeners;
mod metrics;
mod old_metadata_versions;
mod process;
mod process_cluster;
mod rebalance;
mod recover;
mod recover_embedded;
mod released_formats;
mod security_files;
mod shards;
mod snapshot;
mod untrusted_text;
mod workers;

use std::path::PathBuf;

use process::run_quorate;

/// The directory of this crate.
fn crate_directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn every_command_has_a_help_text() {
    let help = |arguments: &[&str]| {
        let output = run_quorate(&crate_directory(), arguments);
        assert_eq!(output.status.code(), Some(0), "{arguments:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let all = help(&["--help"]);
    let (_, commands) = all.split_once("Commands:").unwrap();
    let names = commands.lines().skip(1).take_while(|line| !line.is_empty());
    let mut count = 0;
    for name in names.filter_map(|line| line.split_whitespace().next()) {
        assert!(help(&["help", name]).contains("Usage: quorate"), "{name}");
        count += 1;
    }
    assert!(count >= 10, "{all}");
}

#[test]
fn the_exit_code_of_wrong_usage_is_2() {
    for arguments in [
        &[][..],
        &["nothing"],
        &["start"],
        &["format", "--config", "x"],
        &["health", "--bootstrap-controller", "localhost:1", "--ignore-non-redundant"],
        &["topics", "list", "--bootstrap-server", "localhost"],
        &["rebalance", "--bootstrap-server", "localhost:1", "--throttle", "1MB"],
        &["rebalance", "--bootstrap-server", "localhost:1", "--replace-after", "1"],
        &[
            "rebalance",
            "--bootstrap-server",
            "localhost:1",
            "--continuous",
            "--remove-brokers",
            "1",
        ],
        &["brokers", "label", "1", "--bootstrap-controller", "localhost:1"],
    ] {
        let output = run_quorate(&crate_directory(), arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
    }
}

#[test]
fn completion_scripts_are_generated() {
    for shell in ["bash", "zsh", "fish"] {
        let script = run_quorate(&crate_directory(), &["completions", shell]).stdout;
        let script = String::from_utf8(script).unwrap();
        assert!(script.contains("random-uuid") && script.contains("transfer-leader"), "{shell}");
    }
}
