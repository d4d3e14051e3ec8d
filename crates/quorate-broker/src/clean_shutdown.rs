//! The two files that a clean shutdown leaves in each log directory.
//!
//! Kafka's file contains the broker epoch. The next registration reports that epoch, so the
//! controller can tell a clean shutdown from a crash and keep the broker in the ELR (KIP-966).
//!
//! That trust is misplaced if a replica loses files while the broker is down. A second file
//! therefore lists the [`ClosedReplicas`], which the next process compares with what it finds.

use std::collections::BTreeMap;

use quorate_metadata::PartitionId;
use quorate_types::{BrokerEpoch, Offset, TopicId};
use serde_core::Serializer as _;
use serde_json::Serializer;

/// The name of Kafka's file in each log directory.
pub const FILE_NAME: &str = ".kafka_cleanshutdown";

/// The end and the high watermark of each [`PartitionReplica`](crate::replicas::PartitionReplica)
/// at a clean shutdown. Pass [`Broker::closed_replicas`](crate::Broker::closed_replicas) on to the
/// [next process](crate::lifecycle::LifecycleConfig::closed_replicas).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClosedReplicas(pub(crate) BTreeMap<PartitionId, ClosedReplica>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClosedReplica {
    pub(crate) end: Offset,
    pub(crate) high_watermark: Offset,
}

/// The JSON of the file: its version, the broker epoch, and for each replica its topic, index, end
/// and high watermark.
type ReplicasFile = (u32, i64, Vec<(String, i32, i64, i64)>);

impl ClosedReplicas {
    /// The name of the file in each log directory.
    pub const FILE_NAME: &str = ".quorate_cleanshutdown";

    /// Returns the content of the file, for the shutdown of the process with this epoch.
    pub fn encode(&self, epoch: BrokerEpoch) -> String {
        let rows = self.0.iter().map(|(id, closed)| {
            (id.topic.to_string(), id.index, closed.end.0, closed.high_watermark.0)
        });
        let file: ReplicasFile = (0, epoch.0, rows.collect());
        serde_json::to_string(&file).expect("JSON can hold strings and integers")
    }

    /// Reads the file. Returns `None` if the file is damaged, or if another process than the one
    /// with `epoch` has written it. Treat the shutdown as unclean then.
    pub fn decode(file: &[u8], epoch: BrokerEpoch) -> Option<ClosedReplicas> {
        let (version, written_by, rows): ReplicasFile = serde_json::from_slice(file).ok()?;
        if version != 0 || written_by != epoch.0 {
            return None;
        }

        let mut replicas = BTreeMap::new();
        for (topic, index, end, high_watermark) in rows {
            if !(0..=end).contains(&high_watermark) {
                return None;
            }
            let closed = ClosedReplica { end: Offset(end), high_watermark: Offset(high_watermark) };
            replicas.insert(PartitionId::new(TopicId(topic.parse().ok()?), index), closed);
        }
        Some(ClosedReplicas(replicas))
    }
}

/// Returns the content of the clean-shutdown file. Write that file to each log directory, after you
/// have synced and closed all other files there.
pub fn encode_broker_epoch(epoch: BrokerEpoch) -> String {
    // The fields have Kafka's order, which a `Value` would not keep.
    let fields = [("version", 0), ("brokerEpoch", epoch.0)];

    let mut bytes = Vec::new();
    Serializer::new(&mut bytes).collect_map(fields).expect("the keys are strings");
    String::from_utf8(bytes).expect("JSON is UTF-8")
}

/// Returns the broker epoch of the previous process, if that process shut down cleanly.
///
/// Pass the content of the clean-shutdown file of each log directory, or `None` for a directory
/// that is offline or lacks the file. The shutdown counts as clean only if every directory has the
/// same epoch.
///
/// ```
/// use quorate_broker::clean_shutdown::{encode_broker_epoch, read_broker_epoch};
/// use quorate_types::BrokerEpoch;
///
/// let file = encode_broker_epoch(BrokerEpoch(42));
/// assert_eq!(read_broker_epoch([Some(file.as_bytes())]), Some(BrokerEpoch(42)));
/// assert_eq!(read_broker_epoch([Some(file.as_bytes()), None]), None);
/// ```
pub fn read_broker_epoch<'a>(
    files: impl IntoIterator<Item = Option<&'a [u8]>>,
) -> Option<BrokerEpoch> {
    let mut common = None;
    for file in files {
        let epoch = parse_broker_epoch(file?)?;
        if *common.get_or_insert(epoch) != epoch {
            return None;
        }
    }
    common
}

fn parse_broker_epoch(file: &[u8]) -> Option<BrokerEpoch> {
    let json: serde_json::Value = serde_json::from_slice(file).ok()?;
    let epoch = json.get("brokerEpoch")?.as_i64()?;
    (epoch >= 0).then_some(BrokerEpoch(epoch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_kafkas_format() {
        assert_eq!(encode_broker_epoch(BrokerEpoch(42)), r#"{"version":0,"brokerEpoch":42}"#);
    }

    #[test]
    fn closed_replicas_are_read_only_from_the_complete_file_of_the_same_process() {
        let file = r#"[0,42,[["AAAAAAAAAAAAAAAAAAAABw",3,20,18]]]"#;
        let decode =
            |file: &str, epoch| ClosedReplicas::decode(file.as_bytes(), BrokerEpoch(epoch));

        assert_eq!(decode(file, 42).unwrap().encode(BrokerEpoch(42)), file);
        assert_eq!(decode(file, 43), None);
        assert_eq!(decode(&file.replace("[0,", "[1,"), 42), None, "an unknown version");
        assert_eq!(decode(&file.replace("18", "21"), 42), None);
        assert!((0..file.len()).all(|length| decode(&file[..length], 42).is_none()));
    }

    #[test]
    fn the_epoch_is_valid_only_if_all_directories_have_the_same() {
        let file = |text: &'static str| Some(text.as_bytes());
        type Case<'a> = (Vec<Option<&'a [u8]>>, Option<i64>);
        let four = "{\"version\":0,\"brokerEpoch\":4}";
        let five = "{ \"brokerEpoch\": 5, \"version\": 0 }";
        let cases: [Case<'_>; 8] = [
            (vec![], None),
            (vec![file(four)], Some(4)),
            (vec![file(five), file(five)], Some(5)),
            (vec![file(four), file(five)], None),
            (vec![file(four), None], None),
            (vec![file("")], None),
            (vec![file("{\"version\":0}")], None),
            (vec![file("{\"version\":0,\"brokerEpoch\":-1}")], None),
        ];
        for (files, epoch) in cases {
            assert_eq!(read_broker_epoch(files.clone()), epoch.map(BrokerEpoch), "{files:?}");
        }
    }
}
