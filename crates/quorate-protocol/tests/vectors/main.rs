//! Decodes and encodes messages that Kafka encoded.
//!
//! The test reads this crate's vectors and the files in `QUORATE_VECTORS` (separated by colons or
//! commas). Each line is a JSON object with `message`, `version` and `hex`. The test prints the
//! number of vectors that round-trip byte for byte, and fails unless all do. It also fails if a
//! supported version of one of Kafka's messages has no vector.
//!
//! With `--describe`, it prints the supported versions and feature levels instead.

#[path = "../common/mod.rs"]
mod common;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use quorate_metadata::Features;
use quorate_protocol::codec::DecodeErrorKind;
use quorate_protocol::messages::ApiKey;
use quorate_protocol::records::VersionedRecord;
use quorate_protocol::types::VersionRange;

/// quorate's own APIs have the keys from this one on.
const FIRST_OWN_KEY: i16 = 10_000;

/// The maximum number of failures to print.
const MAX_PRINTED: usize = 20;

fn main() -> ExitCode {
    if std::env::args().any(|argument| argument == "--describe") {
        describe();
        return ExitCode::SUCCESS;
    }

    let mut results = Vec::from_iter(missing_vectors().into_iter().map(Err));
    for (name, text) in common::vector_files() {
        results.extend(check(name, text));
    }
    let paths = std::env::var("QUORATE_VECTORS").unwrap_or_default();
    for path in paths.split([':', ',']).filter(|path| !path.is_empty()) {
        match read(path) {
            Ok(text) => results.extend(check(path, &text)),
            Err(error) => results.push(Err(format!("{path}: {error}"))),
        }
    }
    let failures: Vec<&String> =
        results.iter().filter_map(|result| result.as_ref().err()).collect();
    for failure in failures.iter().take(MAX_PRINTED) {
        println!("{failure}");
    }
    println!("{} of {} vectors", results.len() - failures.len(), results.len());
    if failures.is_empty() && !results.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints the JSON that `checks/interop/compare-release` compares with a release.
fn describe() {
    let bounds = |range: VersionRange| [range.min, range.max];
    let messages = common::codecs().into_iter().map(|codec| (codec.name, bounds(codec.versions)));
    let features = Features::supported().into_iter().map(|(name, levels)| (name, bounds(levels)));

    let messages = BTreeMap::from_iter(messages);
    let features = BTreeMap::from_iter(features);
    println!("{}", serde_json::json!({ "messages": messages, "features": features }));
}

fn missing_vectors() -> Vec<String> {
    let codecs = common::codecs();
    let unlisted = names_of_messages().filter(|name| codecs.iter().all(|codec| codec.name != name));
    let mut missing = Vec::from_iter(unlisted.map(|name| format!("add {name} to tests/common")));

    let vectors = common::recorded_vectors();
    let covered =
        BTreeSet::from_iter(vectors.iter().map(|vector| (vector.codec.name, vector.version)));
    for common::Codec { name, versions, .. } in codecs {
        for version in
            (versions.min..=versions.max).filter(|version| !covered.contains(&(name, *version)))
        {
            missing.push(format!(
                "{name} {version} has no vector; run checks/interop/compare-release"
            ));
        }
    }
    missing
}

/// Kafka's requests, responses and metadata records that the crate can decode.
fn names_of_messages() -> impl Iterator<Item = String> {
    let apis = ApiKey::ALL.iter().filter(|api| api.code() < FIRST_OWN_KEY);

    // The error for an impossible version names the record.
    let records = (0..=127).filter_map(|key| {
        match VersionedRecord::decode_frame(&[1, key, 127]).err()?.kind() {
            DecodeErrorKind::UnsupportedVersion { message, .. } => Some(message.to_owned()),
            _ => None,
        }
    });
    apis.flat_map(|api| [format!("{api}Request"), format!("{api}Response")]).chain(records)
}

/// Reads a file relative to the crate's directory, where tests run, or to the workspace's.
fn read(path: &str) -> std::io::Result<String> {
    std::fs::read_to_string(path).or_else(|error| {
        let workspace = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
        std::fs::read_to_string(std::path::Path::new(workspace).join(path)).map_err(|_| error)
    })
}

fn check(file: &str, text: &str) -> Vec<Result<(), String>> {
    let vectors = common::parse_vectors(file, text).into_iter();
    vectors
        .map(|vector| {
            let vector = vector?;
            common::round_trip(&vector)
                .and_then(|()| check_tags_are_known(&vector))
                .map_err(|error| format!("{}: {error}", vector.location))
        })
        .collect()
}

/// An unknown tagged field survives the round trip, although the crate ignores its meaning.
fn check_tags_are_known(vector: &common::Vector) -> Result<(), String> {
    let message =
        (vector.codec.read)(vector.version, &vector.bytes).map_err(|error| error.to_string())?;
    match message.debug.rsplit_once("RawTaggedField") {
        Some((_, field)) => Err(format!("has an unknown tagged field:{field:.40}")),
        None => Ok(()),
    }
}
