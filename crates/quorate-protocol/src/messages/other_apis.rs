//! The APIs of Kafka 4.4 for which this crate has no messages.
//!
//! A server must still find the body of such a request, to decode it with another crate, and must
//! write the right header before its response. Both depend on whether the version is flexible.

/// The key, the name and the first flexible version (KIP-482).
const OTHER_APIS: &[(i16, &str, Option<i16>)] = &[
    (8, "OffsetCommit", Some(8)),
    (9, "OffsetFetch", Some(6)),
    (11, "JoinGroup", Some(6)),
    (12, "Heartbeat", Some(4)),
    (13, "LeaveGroup", Some(4)),
    (14, "SyncGroup", Some(4)),
    (15, "DescribeGroups", Some(5)),
    (16, "ListGroups", Some(3)),
    (21, "DeleteRecords", Some(2)),
    (24, "AddPartitionsToTxn", Some(3)),
    (25, "AddOffsetsToTxn", Some(3)),
    (26, "EndTxn", Some(3)),
    (27, "WriteTxnMarkers", Some(1)),
    (28, "TxnOffsetCommit", Some(3)),
    (42, "DeleteGroups", Some(2)),
    (47, "OffsetDelete", None),
    (61, "DescribeProducers", Some(0)),
    (65, "DescribeTransactions", Some(0)),
    (66, "ListTransactions", Some(0)),
    (68, "ConsumerGroupHeartbeat", Some(0)),
    (69, "ConsumerGroupDescribe", Some(0)),
    (71, "GetTelemetrySubscriptions", Some(0)),
    (72, "PushTelemetry", Some(0)),
    (76, "ShareGroupHeartbeat", Some(0)),
    (77, "ShareGroupDescribe", Some(0)),
    (78, "ShareFetch", Some(0)),
    (79, "ShareAcknowledge", Some(0)),
    (83, "InitializeShareGroupState", Some(0)),
    (84, "ReadShareGroupState", Some(0)),
    (85, "WriteShareGroupState", Some(0)),
    (86, "DeleteShareGroupState", Some(0)),
    (87, "ReadShareGroupStateSummary", Some(0)),
    (88, "StreamsGroupHeartbeat", Some(0)),
    (89, "StreamsGroupDescribe", Some(0)),
    (90, "DescribeShareGroupOffsets", Some(0)),
    (91, "AlterShareGroupOffsets", Some(0)),
    (92, "DeleteShareGroupOffsets", Some(0)),
    (93, "StreamsGroupTopologyDescriptionUpdate", Some(0)),
];

/// Kafka's name of the API.
pub(super) const fn name(key: i16) -> Option<&'static str> {
    match find(key) {
        Some((_, name, _)) => Some(name),
        None => None,
    }
}

/// Whether the version is flexible; `false` if Kafka has no such API.
pub(super) fn is_flexible(key: i16, version: i16) -> bool {
    matches!(find(key), Some((_, _, Some(first))) if version >= first)
}

const fn find(key: i16) -> Option<(i16, &'static str, Option<i16>)> {
    let mut index = 0;
    while index < OTHER_APIS.len() {
        if OTHER_APIS[index].0 == key {
            return Some(OTHER_APIS[index]);
        }
        index += 1;
    }
    None
}
