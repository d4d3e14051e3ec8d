//! The file `.kafka_cleanshutdown`, which a clean shutdown leaves in each log directory.
//!
//! The file contains the broker epoch. The next registration reports that epoch, so the controller
//! can tell a clean shutdown from a crash and keep the broker in the ELR (KIP-966).

use quorate_types::BrokerEpoch;
use serde_core::Serializer as _;
use serde_json::Serializer;

/// The name of the file in each log directory.
pub const FILE_NAME: &str = ".kafka_cleanshutdown";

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
