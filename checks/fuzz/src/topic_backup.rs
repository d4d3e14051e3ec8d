//! The backup of a store's topic, and the messages that carry it.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_store::{
    BackupHeader, BackupHello, BackupPart, BackupRequest, BackupResponse, TopicBackupReader,
    TopicBackupWriter,
};
use quorate_types::{TopicId, Uuid};

/// Reads the input as a file, as a message, and as the records of a partition, which no checksum
/// hides from the fuzzer. Returns whether those records are a complete partition.
///
/// # Panics
/// If a parser panics, or if the reader refuses or changes what the writer has accepted.
pub fn check(data: &[u8]) -> bool {
    if let Ok(mut reader) = TopicBackupReader::new(data) {
        while let Ok(Some(_)) = reader.read() {}
    }
    let records = Bytes::copy_from_slice(data);
    let _ = (
        BackupHello::decode(data),
        BackupRequest::decode(records.clone()),
        BackupResponse::decode(records.clone()),
    );

    let header = BackupHeader {
        id: Uuid::default(),
        topic: "t".to_owned(),
        topic_id: TopicId::default(),
        partition_count: 1,
        replication_factor: 1,
        has_states: true,
        settings: BTreeMap::new(),
    };
    let (mut writer, part) =
        (TopicBackupWriter::new(Vec::new(), header).unwrap(), BackupPart { index: 0, records });
    if writer.write(part.clone()).is_err() {
        return false;
    }
    let mut reader = TopicBackupReader::new(&writer.output[..]).unwrap();
    assert_eq!(reader.read().unwrap(), Some(part));
    assert_eq!(reader.read().is_ok(), writer.contents.is_complete());
    writer.contents.is_complete()
}
