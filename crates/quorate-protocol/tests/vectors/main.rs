//! Decodes and encodes messages that Kafka encoded.
//!
//! The test reads this crate's vectors and the files in `QUORATE_VECTORS` (separated by colons or
//! commas). Each line is a JSON object with `message`, `version` and `hex`. The test prints the
//! number of vectors that round-trip byte for byte, and fails unless all do.

#[path = "../common/mod.rs"]
mod common;

use std::process::ExitCode;

/// The maximum number of failures to print.
const MAX_PRINTED: usize = 20;

fn main() -> ExitCode {
    let mut results = Vec::new();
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
            common::round_trip(&vector).map_err(|error| format!("{}: {error}", vector.location))
        })
        .collect()
}
