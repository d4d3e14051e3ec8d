//! Errors that indicate outdated metadata.

use quorate_types::ErrorCode;

/// Whether an error in any response indicates that the metadata is outdated, and has to be
/// requested again. A lost connection counts as `NETWORK_EXCEPTION`.
pub fn invalidates_metadata(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::LeaderNotAvailable
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::ListenerNotFound
            | ErrorCode::ReplicaNotAvailable
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::KafkaStorageError
            | ErrorCode::InconsistentTopicId
            | ErrorCode::NetworkException
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_about_leaders_and_topics_invalidate_metadata() {
        let codes: Vec<i16> =
            (-1..140).filter(|code| invalidates_metadata(ErrorCode::from_code(*code))).collect();
        assert_eq!(codes, [3, 5, 6, 9, 13, 56, 72, 74, 100, 103]);
    }
}
