//! `quorate table`: prints the tables of a manager in a running cluster.

use std::collections::BTreeMap;

use clap::Args;
use quorate::metadata::MetadataImage;
use quorate::metadata::shards::describe_reserved_entry;
use serde::Serialize;
use serde_json::Value;

use super::controller_args::ControllerArgs;
use super::format_table;
use crate::output;
use crate::table_entry::{TableEntryJson, column_text};

/// List the tables of a manager, or print the entries of one table.
///
/// It fetches all metadata from the controllers, so raise --timeout for a large cluster. With ACLs,
/// the principal needs Read on the topic quorate:observer.
///
/// A table exists only while it has entries, so a misspelled name gives an empty result. Tables
/// whose names start with quorate: are internal to the controller. The column Topic shows the topic
/// that an entry belongs to. Deleting that topic also deletes the entry.
///
/// Keys and values are shortened to 120 characters. With --json, they are printed in full, in the
/// fields `key` and `value`. A key that is not JSON is in `keyText`, or in `keyBase64` if it is not
/// UTF-8. Values likewise use `valueText` and `valueBase64`.
#[derive(Debug, Args)]
pub struct Table {
    /// The table to print [default: list all tables with their sizes].
    name: Option<String>,
    #[command(flatten)]
    controllers: ControllerArgs,
    /// Print JSON, in which long keys and values are not shortened.
    #[arg(long)]
    json: bool,
}

/// The size of a table.
#[derive(Serialize)]
struct TableSize<'a> {
    /// The bytes of all keys and values.
    bytes: usize,
    entries: usize,
    name: &'a str,
}

impl Table {
    /// Reads the metadata and prints the tables or the entries.
    pub fn run(&self) -> anyhow::Result<bool> {
        let image = self.controllers.read_metadata()?;
        match &self.name {
            Some(name) => self.print_entries(&image, name),
            None => self.print_sizes(&image),
        }
        Ok(true)
    }

    fn print_sizes(&self, image: &MetadataImage) {
        let mut sizes = BTreeMap::new();
        for (key, value) in image.tables().iter() {
            let name = &*key.table;
            let size = sizes.entry(name).or_insert(TableSize { bytes: 0, entries: 0, name });
            size.entries += 1;
            size.bytes += key.key.len() + value.bytes.len();
        }
        if self.json {
            return output::print_json(&sizes.values().collect::<Vec<_>>());
        }

        let mut rows = vec![["Table", "Entries", "Bytes"].map(str::to_owned).to_vec()];
        for TableSize { bytes, entries, name } in sizes.values() {
            rows.push(vec![column_text(name.as_bytes()), entries.to_string(), bytes.to_string()]);
        }
        output::print_text(format_table(&rows));
    }

    fn print_entries(&self, image: &MetadataImage, name: &str) {
        let entries = image.tables().entries(name);
        if self.json {
            let entries: Vec<_> = entries
                .map(|(key, value)| TableEntryJson {
                    table: name,
                    topic: value.topic,
                    key: &key.key,
                    value: Some(&value.bytes),
                })
                .collect();
            return output::print_json(&entries);
        }

        let mut rows = vec![["Key", "Topic", "Value"].map(str::to_owned).to_vec()];
        for (key, value) in entries {
            let topic = value.topic.and_then(|id| image.topics().by_id(id));
            let topic = topic.map_or("–".to_owned(), |topic| topic.name().to_string());
            let [key, value] = describe_reserved_entry(name, &key.key, &value.bytes)
                .unwrap_or_else(|| [marked_text(&key.key), marked_text(&value.bytes)]);
            rows.push(vec![key, topic, value]);
        }

        // A table exists only while it has entries, so an unknown name is no error.
        if rows.len() == 1 {
            output::print_line(format_args!("table {name} has no entries"));
        } else {
            output::print_text(format_table(&rows));
        }
    }
}

/// A key or a value for a column, with a mark if no typed table can decode it.
fn marked_text(bytes: &[u8]) -> String {
    match serde_json::from_slice::<Value>(bytes) {
        Ok(_) => column_text(bytes),
        Err(_) => format!("not JSON: {}", column_text(bytes)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_not_json_are_shown_with_a_mark() {
        assert_eq!(marked_text(br#"{"a":1}"#), r#"{"a":1}"#);
        assert_eq!(marked_text(b"plain"), "not JSON: plain");
        assert_eq!(marked_text(b"\xff"), "not JSON: \\xff");
        assert_eq!(marked_text(b""), "not JSON: ");
    }
}
