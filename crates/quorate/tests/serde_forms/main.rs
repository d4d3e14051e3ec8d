//! The serde forms that users store and send change only on purpose, and old forms stay readable.
//!
//! Each file in `releases` holds the forms of one release, as JSON and as CBOR in hex. Never edit
//! such a file. If you add a field, give it `#[serde(default)]`, leave that default in the samples,
//! and add the file that the failing test prints.

mod samples;

use std::collections::BTreeMap;
use std::fmt::{Debug, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The oldest first.
const RELEASES: [&str; 4] = [
    include_str!("releases/1.txt"),
    include_str!("releases/2.txt"),
    include_str!("releases/3.txt"),
    include_str!("releases/4.txt"),
];

/// Checks the samples, and collects their current forms.
#[derive(Default)]
struct Forms {
    text: String,
}

impl Forms {
    fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(
        &mut self,
        name: &str,
        sample: T,
    ) {
        let json = serde_json::to_string(&sample).unwrap();
        let mut cbor = Vec::new();
        ciborium::into_writer(&sample, &mut cbor).unwrap();
        let hex: String = cbor.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(self.text, "{name}\n{json}\n{hex}\n").unwrap();

        // This release reads what it writes, and what every earlier release has written.
        for release in RELEASES.into_iter().chain([self.text.as_str()]) {
            if let Some((json, cbor)) = parse(release).get(name) {
                assert_eq!(serde_json::from_str::<T>(json).expect(name), sample);
                assert_eq!(ciborium::from_reader::<T, _>(&cbor[..]).expect(name), sample);
            }
        }

        // It also ignores the fields that a later release adds.
        let mut later = serde_json::to_value(&sample).unwrap();
        add_unknown_fields(&mut later);
        assert_eq!(serde_json::from_str::<T>(&later.to_string()).expect(name), sample);
    }
}

/// The JSON and the CBOR of each sample.
fn parse(release: &str) -> BTreeMap<&str, (&str, Vec<u8>)> {
    let lines: Vec<&str> = release.lines().filter(|line| !line.is_empty()).collect();
    let (entries, _) = lines.as_chunks();
    entries.iter().map(|[name, json, hex]| (*name, (*json, decode_hex(hex)))).collect()
}

fn decode_hex(hex: &str) -> Vec<u8> {
    let byte = |index| u8::from_str_radix(&hex[index..index + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

fn add_unknown_fields(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(add_unknown_fields),
        Value::Object(fields) => {
            fields.values_mut().for_each(add_unknown_fields);

            // Only our structs can gain a field. Variants begin with a capital letter, the keys of
            // maps are numbers, and durations and ranges have serde's own forms.
            let names: Vec<&str> = fields.keys().map(String::as_str).collect();
            let is_struct = names.iter().all(|name| name.starts_with(char::is_lowercase));
            let is_foreign =
                names.contains(&"nanos") || (names.len() == 2 && names.contains(&"start"));
            if is_struct && !is_foreign {
                fields.insert("added_later".into(), Value::from([1, 2]));
            }
        }
        _ => {}
    }
}

#[test]
fn the_forms_are_those_of_the_latest_release_and_earlier_forms_are_readable() {
    let mut forms = Forms::default();
    samples::raft_requests(&mut forms);
    samples::raft_responses(&mut forms);
    samples::raft_storage(&mut forms);
    samples::replicas(&mut forms);
    samples::store(&mut forms);

    let current = forms.text.trim_end();
    let latest = RELEASES[RELEASES.len() - 1].trim_end();
    assert!(current == latest, "the forms have changed to:\n{current}\n");

    for name in RELEASES.into_iter().flat_map(|release| parse(release).into_keys()) {
        assert!(parse(current).contains_key(name), "the sample {name} has been removed");
    }
}
