//! The evidence that a topic which the metadata lacks was deleted. A move and a retention need the
//! same evidence.
//!
//! After a recovery or a restore of the controllers, a replica of a missing topic may be the last
//! copy of its records. So a topic counts as deleted in only two cases:
//!
//! 1. This process has replayed the topic's removal.
//! 2. The broker has known the topic at a position that the controllers' log continues. A higher
//!    offset proves nothing, so the log must have the same [first batch](EpochStart) in the epoch
//!    of that position, and no later recovery.
//!
//! A file carries the second kind of evidence to the next process. The broker never waits for that
//! file, because without evidence it only keeps the records.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_types::{Epoch, EpochHistory, EpochStart, MonoTime, Offset, TopicId};

/// The name of the file. It belongs into the directory of the metadata log, so that an operator who
/// discards that log discards its evidence too.
pub const FILE_NAME: &str = "known-topics";

/// Each write has all topics, so a broker with many topics writes less often.
const PAUSE_PER_TOPIC: Duration = Duration::from_micros(100);

/// The JSON of the file: its version; the number, the first offset and the checksum of an epoch;
/// an offset in that epoch; and topics that were created before that offset.
type TopicsFile = (u32, i32, i64, u32, i64, Vec<String>);

/// The end of some metadata, and the start of its last epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Position {
    epoch: EpochStart,
    end: Offset,
}

#[derive(Debug, Default)]
pub(crate) struct KnownTopics {
    /// The topics that the log has had. Those among them that the image lacks are deleted.
    topics: BTreeSet<TopicId>,
    /// The file of the previous process, and whether the latest image continues it.
    restored: Option<(Position, Vec<TopicId>, bool)>,
    /// The position of the latest image, if the driver knows it.
    position: Option<Position>,
    stored_epoch: Option<EpochStart>,
    is_outdated: bool,
    next_write: MonoTime,
}

impl KnownTopics {
    /// Takes the file of the previous process. A damaged file is no evidence.
    pub(crate) fn restore(&mut self, file: &[u8]) {
        if let Ok::<TopicsFile, _>((0, epoch, offset, checksum, end @ 1.., topics)) =
            serde_json::from_slice(file)
        {
            let epoch = EpochStart { epoch: Epoch(epoch), offset: Offset(offset), checksum };
            let topics = topics.iter().filter_map(|id| id.parse().ok().map(TopicId));
            self.restored = Some((Position { epoch, end: Offset(end) }, topics.collect(), false));
        }
    }

    /// The next image ends at `end` of a log with this history.
    pub(crate) fn set_position(&mut self, history: &EpochHistory, end: Offset) {
        let position_at = |end| Some(Position { epoch: history.start_of_epoch_at(end - 1)?, end });
        self.position = position_at(end);

        if let Some((known, _, is_continued)) = &mut self.restored {
            *is_continued = known.end <= end
                && position_at(known.end) == Some(*known)
                && history.recoveries().iter().all(|point| point.start.offset <= known.end);
        }
    }

    /// Judges the file of the previous process, once the image has this process's registration.
    /// Returns whether the log continues that file.
    pub(super) fn on_recovered(&mut self) -> bool {
        let Some((_, topics, true)) = self.restored.take() else { return false };
        self.topics.extend(topics);
        true
    }

    pub(crate) fn insert(&mut self, topic: TopicId) {
        self.is_outdated |= self.topics.insert(topic);
    }

    /// The file's position must follow each new replica and each change of its topic's settings. A
    /// log that has lost a move or a retention would otherwise still continue that file.
    pub(super) fn on_replica_changed(&mut self, topic: TopicId) {
        self.topics.insert(topic);
        self.is_outdated = true;
    }

    pub(super) fn contains(&self, topic: TopicId) -> bool {
        self.topics.contains(&topic)
    }

    pub(super) fn retain(&mut self, is_needed: impl Fn(TopicId) -> bool) {
        self.topics.retain(|topic| is_needed(*topic));
    }

    /// The content of the file, if a write is due. A new epoch needs one only because a log forgets
    /// its old epochs, so that write delays no job that `is_urgent`.
    pub(super) fn take_file(&mut self, now: MonoTime, is_urgent: bool) -> Option<Vec<u8>> {
        let Position { epoch, end } = self.position?;
        let is_due = self.is_outdated || (self.stored_epoch != Some(epoch) && !is_urgent);
        if !is_due || now < self.next_write {
            return None;
        }

        self.is_outdated = false;
        self.stored_epoch = Some(epoch);
        self.next_write = now + PAUSE_PER_TOPIC * self.topics.len() as u32;
        let topics = self.topics.iter().map(ToString::to_string).collect();
        let file: TopicsFile = (0, epoch.epoch.0, epoch.offset.0, epoch.checksum, end.0, topics);
        Some(serde_json::to_vec(&file).expect("JSON can hold strings and integers"))
    }
}
