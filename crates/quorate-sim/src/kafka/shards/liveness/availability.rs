//! Measures for how long each shard is not served, and how often it moves.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_metadata::PartitionId;
use quorate_types::{MonoTime, NodeId};
use serde::ser::{Serialize, SerializeStruct, Serializer};

/// How well the shards were served while the faults lasted. A shard counts while a worker of the
/// core may own it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Availability {
    /// The longest time for which one shard was not served.
    pub longest_gap: Duration,
    /// The time for which shards were not served, summed over the shards.
    pub unserved_time: Duration,
    /// The time for which shards had to be served, summed over the shards.
    pub total_time: Duration,
    /// How often a shard got another owner, or another target of a move.
    pub moves: u64,
}

impl Availability {
    /// The share of the time for which shards were not served, from 0 to 1.
    pub fn unserved_share(&self) -> f64 {
        if self.total_time.is_zero() {
            return 0.0;
        }
        self.unserved_time.div_duration_f64(self.total_time)
    }
}

impl fmt::Display for Availability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gap = self.longest_gap.as_secs_f64();
        let percent = self.unserved_share() * 100.0;
        write!(f, "longest gap {gap:.1} s, {percent:.2} % unserved, {} moves", self.moves)
    }
}

impl Serialize for Availability {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_struct("Availability", 3)?;
        object.serialize_field("longest_gap_ms", &(self.longest_gap.as_millis() as u64))?;
        object.serialize_field("unserved_share", &self.unserved_share())?;
        object.serialize_field("moves", &self.moves)?;
        object.end()
    }
}

/// One look at a shard.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    /// Whether the committed log says that it is open.
    pub(super) is_open_in_log: bool,
    /// Whether its owner in the committed log has opened it, and has a valid grant.
    pub(super) is_open: bool,
    /// Whether that owner can also write.
    pub(super) is_served: bool,
    /// Whether a worker of the core may own it.
    pub(super) is_required: bool,
    /// Whether it is suspected of killing its workers, and so has to wait for its turn.
    pub(super) is_suspect: bool,
    /// The worker that it is on, or is moving to.
    pub(super) destination: Option<NodeId>,
}

/// What the samples of one shard have shown.
#[derive(Debug, Clone, Copy)]
pub(super) struct ShardHistory {
    pub(super) last_open: MonoTime,
    pub(super) last_closed_in_log: MonoTime,
    /// When it was last served, or did not have to be.
    pub(super) last_available: MonoTime,
    /// Whether it has been a suspect since then.
    pub(super) was_suspect: bool,
    pub(super) last_sample: Sample,
    destination: Option<NodeId>,
}

#[derive(Debug, Default)]
pub(super) struct AvailabilityMeter {
    pub(super) totals: Availability,
    pub(super) shards: BTreeMap<PartitionId, ShardHistory>,
}

impl AvailabilityMeter {
    /// Adds a sample that stands for the last `interval`.
    pub(super) fn add(
        &mut self,
        now: MonoTime,
        interval: Duration,
        id: PartitionId,
        sample: Sample,
    ) -> &ShardHistory {
        let history = self.shards.entry(id).or_insert(ShardHistory {
            last_open: now,
            last_closed_in_log: now,
            last_available: now,
            was_suspect: false,
            last_sample: sample,
            destination: sample.destination,
        });
        history.last_sample = sample;
        if sample.is_open {
            history.last_open = now;
        }
        if !sample.is_open_in_log {
            history.last_closed_in_log = now;
        }

        if sample.is_served || !sample.is_required {
            history.last_available = now;
            history.was_suspect = false;
        } else {
            history.was_suspect |= sample.is_suspect;
            let gap = now.since(history.last_available);
            self.totals.longest_gap = self.totals.longest_gap.max(gap);
            self.totals.unserved_time += interval;
        }

        let destination = sample.destination.or(history.destination);
        let has_moved = std::mem::replace(&mut history.destination, destination) != destination;
        if sample.is_required {
            self.totals.total_time += interval;
            self.totals.moves += u64::from(has_moved);
        }
        history
    }
}
