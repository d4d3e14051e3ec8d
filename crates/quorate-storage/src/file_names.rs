//! Kafka's names of the files in a log directory.

use quorate_types::{Offset, OffsetAndEpoch};

/// The directory of the metadata log within a log directory.
pub const METADATA_PARTITION_DIR: &str = "__cluster_metadata-0";
/// The lock of a log directory.
pub const LOCK: &str = ".lock";
/// Identifies the cluster, the node and the log directory.
pub const META_PROPERTIES: &str = "meta.properties";
/// The records that the first active controller writes to the log.
pub const BOOTSTRAP_CHECKPOINT: &str = "bootstrap.checkpoint";
/// The node's vote, and the current epoch and leader.
pub const QUORUM_STATE: &str = "quorum-state";
/// The start offsets of the leader epochs, which are derived from the log.
pub const LEADER_EPOCH_CHECKPOINT: &str = "leader-epoch-checkpoint";
/// The topic id of the metadata log.
pub const PARTITION_METADATA: &str = "partition.metadata";

/// Exists beside a broker's metadata log while the broker has newer records in memory.
pub const INCOMPLETE_MARKER: &str = "incomplete";

/// The kind of a file in the metadata log's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LogFileKind {
    /// `%020d.log`
    Segment(Offset),
    /// `%020d.log.deleted`
    DeletedSegment(Offset),
    /// `%020d.index`, `.timeindex` or `.snapshot`, which are derived from the log
    Derived(Offset),
    /// `%020d-%010d.checkpoint`
    Snapshot(OffsetAndEpoch),
    /// A file that remains after an interrupted operation
    Temporary,
}

/// The kind of a file, or `None` if it is irrelevant for log recovery.
pub(crate) fn parse_file_name(name: &str) -> Option<LogFileKind> {
    if name.ends_with(".part") || name.ends_with(".tmp") {
        return Some(LogFileKind::Temporary);
    }

    // Kafka renames a file before it deletes it.
    if let Some(name) = name.strip_suffix(".deleted") {
        return match parse_file_name(name)? {
            LogFileKind::Segment(base) => Some(LogFileKind::DeletedSegment(base)),
            _ => Some(LogFileKind::Temporary),
        };
    }

    let (stem, kind) = name.split_once('.')?;
    match kind {
        "log" => parse_padded_number(stem, 20).map(|base| LogFileKind::Segment(Offset(base))),
        "index" | "timeindex" | "snapshot" => {
            parse_padded_number(stem, 20).map(|base| LogFileKind::Derived(Offset(base)))
        }
        "checkpoint" => parse_snapshot_id(stem).map(LogFileKind::Snapshot),
        _ => None,
    }
}

/// The name of a segment's file or of one of its index files.
pub(crate) fn segment_file_name(Offset(base): Offset, kind: &str) -> String {
    format!("{base:020}.{kind}")
}

/// The name of a snapshot's file.
pub fn snapshot_file_name(id: OffsetAndEpoch) -> String {
    format!("{:020}-{:010}.checkpoint", id.offset.0, id.epoch.0)
}

/// The name of a snapshot that is being written. `serial` makes it unique.
pub(crate) fn partial_snapshot_file_name(id: OffsetAndEpoch, serial: u64) -> String {
    format!("{:020}-{:010}-{serial}.checkpoint.part", id.offset.0, id.epoch.0)
}

fn parse_snapshot_id(stem: &str) -> Option<OffsetAndEpoch> {
    let (offset, epoch) = stem.split_once('-')?;
    let epoch = i32::try_from(parse_padded_number(epoch, 10)?).ok()?;
    Some(OffsetAndEpoch::new(parse_padded_number(offset, 20)?, epoch))
}

fn parse_padded_number(text: &str, digits: usize) -> Option<i64> {
    if text.len() != digits || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_kafka() {
        let id = OffsetAndEpoch::new(1253, 3);
        assert_eq!(snapshot_file_name(id), "00000000000000001253-0000000003.checkpoint");
        assert_eq!(segment_file_name(Offset(387), "log"), "00000000000000000387.log");
    }

    #[test]
    fn the_kind_of_a_file_is_recognized_by_its_name() {
        let id = OffsetAndEpoch::new(7, 2);
        let kinds = [
            (segment_file_name(Offset(7), "log"), Some(LogFileKind::Segment(Offset(7)))),
            (
                segment_file_name(Offset(7), "log.deleted"),
                Some(LogFileKind::DeletedSegment(Offset(7))),
            ),
            (segment_file_name(Offset(7), "index"), Some(LogFileKind::Derived(Offset(7)))),
            (segment_file_name(Offset(7), "index.deleted"), Some(LogFileKind::Temporary)),
            (snapshot_file_name(id), Some(LogFileKind::Snapshot(id))),
            (snapshot_file_name(id) + ".deleted", Some(LogFileKind::Temporary)),
            (partial_snapshot_file_name(id, 3), Some(LogFileKind::Temporary)),
            ("quorum-state.tmp".into(), Some(LogFileKind::Temporary)),
            ("quorum-state".into(), None),
            ("7.log".into(), None),
            ("99999999999999999999.log".into(), None),
            ("0000000000000000000x.log".into(), None),
        ];
        for (name, kind) in kinds {
            assert_eq!(parse_file_name(&name), kind, "{name}");
        }
    }
}
