//! Prints the records of a batch as text or JSON.

use std::io::{self, Write};

use bytes::Bytes;
use quorate::protocol::batch::{BatchView, RawRecord};
use quorate::protocol::codec::{DecodeError, Message, Reader};
use quorate::protocol::control::{
    KRaftVersionRecord, LeaderChangeMessage, SnapshotFooterRecord, SnapshotHeaderRecord,
    VotersRecord,
};
use quorate::protocol::json::Versioned;
use quorate::protocol::records::{MetadataRecord, VersionedRecord};
use quorate::types::TopicId;
use serde::{Serialize, Serializer};

use crate::json;
use crate::output::escape_invisible;
use crate::table_entry::TableEntryJson;

/// A decoded record. As JSON it is the payload that Kafka's tool prints.
#[derive(Serialize)]
struct DecodedRecord {
    /// The type in the text output of a control record, including its colon.
    #[serde(skip)]
    text_type_name: &'static str,
    /// The type in JSON.
    #[serde(rename = "type")]
    json_type_name: String,
    version: i16,
    data: RecordBody,
}

/// The fields of a metadata record or a control record.
enum RecordBody {
    Metadata(VersionedRecord),
    LeaderChange(LeaderChangeMessage),
    SnapshotHeader(SnapshotHeaderRecord),
    SnapshotFooter(SnapshotFooterRecord),
    KRaftVersion(KRaftVersionRecord),
    Voters(VotersRecord),
}

impl Serialize for RecordBody {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            RecordBody::Metadata(VersionedRecord {
                data: MetadataRecord::TableEntry(entry),
                ..
            }) => {
                let entry = TableEntryJson {
                    table: &entry.table,
                    topic: entry.topic_id.non_zero().map(TopicId),
                    key: &entry.key,
                    value: entry.value.as_deref(),
                };
                entry.serialize(serializer)
            }
            RecordBody::Metadata(record) => {
                Versioned(&record.data, record.version).serialize(serializer)
            }
            RecordBody::LeaderChange(record) => Versioned(record, 0).serialize(serializer),
            RecordBody::SnapshotHeader(record) => Versioned(record, 0).serialize(serializer),
            RecordBody::SnapshotFooter(record) => Versioned(record, 0).serialize(serializer),
            RecordBody::KRaftVersion(record) => Versioned(record, 0).serialize(serializer),
            RecordBody::Voters(record) => Versioned(record, 0).serialize(serializer),
        }
    }
}

/// The line of a record in JSON. It has either the fields of the record or an error.
#[derive(Serialize)]
struct RecordJson<'a> {
    file: &'a str,
    kind: &'static str,
    offset: i64,
    epoch: i32,
    timestamp: i64,
    #[serde(flatten)]
    record: Option<&'a DecodedRecord>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a String>,
}

/// Prints the records of a batch. Returns false if one of them cannot be decoded.
pub fn write_records(
    file: &str,
    batch: &BatchView,
    as_json: bool,
    out: &mut impl Write,
) -> io::Result<bool> {
    let mut is_complete = true;
    for (offset, record) in (batch.base_offset().0..).zip(batch.raw_records()) {
        let content = match record {
            Ok(record) => {
                if !as_json {
                    write!(out, "{}", record_prefix(offset, batch, &record))?;
                }
                let decoded = if batch.is_control() {
                    decode_control_record(&record)
                } else {
                    decode_metadata_record(&record.value)
                };
                decoded.map_err(|error| error.to_string())
            }
            Err(error) => {
                if !as_json {
                    write!(out, "| offset: {offset}")?;
                }
                Err(error.to_string())
            }
        };

        is_complete &= content.is_ok();
        if as_json {
            writeln!(out, "{}", record_json(file, offset, batch, content))?;
        } else {
            writeln!(out, "{}", record_suffix(offset, batch, content))?;
        }
    }
    Ok(is_complete)
}

/// The batch's timestamp type.
pub fn timestamp_type(batch: &BatchView) -> &'static str {
    match batch.header().attributes & 0x08 {
        0 => "CreateTime",
        _ => "LogAppendTime",
    }
}

fn record_prefix(offset: i64, batch: &BatchView, record: &RawRecord) -> String {
    let key_size = record.key.as_ref().map_or("-1".to_owned(), |key| key.len().to_string());
    format!(
        "| offset: {offset} {}: {} keySize: {key_size} valueSize: {} sequence: -1 headerKeys: []",
        timestamp_type(batch),
        batch.timestamp().0,
        record.value.len(),
    )
}

fn record_suffix(offset: i64, batch: &BatchView, content: Result<DecodedRecord, String>) -> String {
    match content {
        Ok(content) if batch.is_control() => {
            format!(" {} {}", content.text_type_name, json::to_json(&content.data))
        }
        Ok(content) => format!(" payload: {}", json::to_json(&content)),
        Err(problem) => {
            format!(" payload: Error at {offset}, skipping. {}", escape_invisible(&problem))
        }
    }
}

fn record_json(
    file: &str,
    offset: i64,
    batch: &BatchView,
    content: Result<DecodedRecord, String>,
) -> String {
    json::to_json(&RecordJson {
        file,
        kind: "record",
        offset,
        epoch: batch.epoch().0,
        timestamp: batch.timestamp().0,
        record: content.as_ref().ok(),
        error: content.as_ref().err(),
    })
}

fn decode_metadata_record(value: &Bytes) -> Result<DecodedRecord, DecodeError> {
    let record = VersionedRecord::decode_frame(value)?;
    Ok(DecodedRecord {
        text_type_name: "",
        json_type_name: record_type_name(record.data.name()),
        version: record.version,
        data: RecordBody::Metadata(record),
    })
}

fn decode_control_record(record: &RawRecord) -> Result<DecodedRecord, DecodeError> {
    let key = record.key.clone().unwrap_or_default();
    // Rejects unknown and incomplete records.
    quorate::protocol::control::decode_control_record(&key, &record.value)?;

    let value = &record.value;
    let (text_type_name, json_type_name, data) = match key.last() {
        Some(2) => ("LeaderChange:", "LEADER_CHANGE", RecordBody::LeaderChange(decode(value)?)),
        Some(3) => {
            ("SnapshotHeader", "SNAPSHOT_HEADER", RecordBody::SnapshotHeader(decode(value)?))
        }
        Some(4) => {
            ("SnapshotFooter", "SNAPSHOT_FOOTER", RecordBody::SnapshotFooter(decode(value)?))
        }
        Some(5) => ("KRaftVersion", "KRAFT_VERSION", RecordBody::KRaftVersion(decode(value)?)),
        _ => ("KRaftVoters", "KRAFT_VOTERS", RecordBody::Voters(decode(value)?)),
    };
    Ok(DecodedRecord { text_type_name, json_type_name: json_type_name.into(), version: 0, data })
}

fn decode<M: Message>(value: &Bytes) -> Result<M, DecodeError> {
    M::decode(0, &mut Reader::from_shared(value))
}

/// `FeatureLevelRecord` as `FEATURE_LEVEL_RECORD`.
fn record_type_name(name: &str) -> String {
    let mut text = String::with_capacity(name.len() + 4);
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.push(letter.to_ascii_uppercase());
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn all_record_types_have_kafkas_json() {
        let vectors = include_str!("../../../quorate-protocol/tests/data/metadata-records.jsonl");
        let mut seen = 0;
        for line in vectors.lines() {
            let vector: Value = serde_json::from_str(line).unwrap();
            let text = |key: &str| vector[key].as_str().unwrap().to_owned();
            let hex = text("hex");
            let bytes: Bytes = (0..hex.len())
                .step_by(2)
                .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
                .collect();
            let key = vector["apiKey"].as_u64().unwrap();
            let version = i16::try_from(vector["version"].as_i64().unwrap()).unwrap();
            let key = u32::try_from(key).unwrap();
            let record =
                MetadataRecord::read_body(key, version, &mut Reader::from_shared(&bytes)).unwrap();
            let json: Value = serde_json::to_value(Versioned(&record, version)).unwrap();
            assert_eq!(json, vector["json"], "{} {version}", text("message"));
            seen += 1;
        }
        assert!(seen > 200);
    }

    #[test]
    fn type_names_are_those_of_kafka() {
        for (name, shown) in
            [("NoOpRecord", "NO_OP_RECORD"), ("FeatureLevelRecord", "FEATURE_LEVEL_RECORD")]
        {
            assert_eq!(record_type_name(name), shown);
        }
    }
}
