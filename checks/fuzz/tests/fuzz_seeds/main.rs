//! The checks pass for their seeds, and the seeds lead the fuzzer deep into the parsers.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_fuzz::key_stores;

fn seeds(target: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds").join(target);
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let seeds: Vec<_> = paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect();
    assert!(!seeds.is_empty(), "{target} has no seeds");
    seeds
}

fn check_all_prefixes(data: &[u8], check: fn(&[u8])) {
    for length in 0..=data.len() {
        check(&data[..length]);
    }
}

#[test]
fn messages_and_records_of_zeros_and_ones_round_trip() {
    for filler in [0, 1] {
        for (key, version) in (0..100).flat_map(|key| (0..4).map(move |version| (key, version))) {
            let mut data = [filler; 200];
            data[..2].copy_from_slice(&[key, version]);
            quorate_fuzz::rpc::check(&data);
            quorate_fuzz::log::check(&data);

            // A metadata record has the version of its frame first.
            data[..3].copy_from_slice(&[1, key, version]);
            quorate_fuzz::log::check(&data);
        }
    }
}

#[test]
fn no_prefix_of_an_exchange_authenticates() {
    for (_, data) in seeds("sasl") {
        check_all_prefixes(&data, quorate_fuzz::sasl::check);
    }
}

#[test]
fn a_truncated_properties_file_causes_no_panic() {
    for (_, data) in seeds("settings") {
        for length in (0..data.len()).step_by(17) {
            quorate_fuzz::settings::check(&data[..length]);
        }
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_no_prefix_of_a_properties_file_causes_a_panic() {
    for (_, data) in seeds("settings") {
        check_all_prefixes(&data, quorate_fuzz::settings::check);
    }
}

/// A seed with an error would hide all parsers that run after it.
#[test]
fn the_seeds_of_controller_settings_are_valid() {
    for (path, data) in
        seeds("settings").iter().filter(|(path, _)| !path.ends_with("meta.properties"))
    {
        let warnings = quorate_cli::validate_config(path, data).unwrap();
        assert!(warnings.is_empty(), "{warnings:?}");
    }
}

fn damage_key_stores(step: usize) {
    for format in ["jks", "pkcs12"] {
        let check = if format == "jks" { key_stores::check_jks } else { key_stores::check_pkcs12 };
        for (_, data) in seeds(format) {
            key_stores::read("keystore", format, &data).unwrap();
            for position in (0..data.len()).step_by(step) {
                let mut damaged = data.clone();
                damaged[position] ^= 0x80;
                check(&damaged);
            }
        }
    }
}

#[test]
fn the_seeds_of_key_stores_are_valid_and_no_damage_causes_a_panic() {
    damage_key_stores(401);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_seeds_of_key_stores_are_valid_and_no_damage_causes_a_panic_at_more_positions() {
    damage_key_stores(41);
}

#[test]
fn the_checksum_of_a_jks_file_is_that_of_keytool() {
    for (_, data) in seeds("jks") {
        assert_eq!(key_stores::with_jks_checksum(&data), data);
    }
}

#[test]
fn only_the_whole_seed_of_a_backup_is_a_complete_partition() {
    for (_, data) in seeds("topic_backup") {
        for length in 0..=data.len() {
            assert_eq!(quorate_fuzz::topic_backup::check(&data[..length]), length == data.len());
        }
    }
}
