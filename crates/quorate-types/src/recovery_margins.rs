//! Where a log continues after the loss of its quorum, and how far the counters in its state rise.
//!
//! The new epoch exceeds all epochs of the sources by a margin, because other nodes may have
//! reached larger epochs. It is also at least the number of seconds since 2025. So it exceeds the
//! epochs of an earlier recovery that no source knows, such as a recovery from the same backup. All
//! other margins grow with the epoch.

use crate::{Epoch, Offset, OffsetAndEpoch, RecoveryPoint, WallTime};

/// The start of 2025, in seconds since 1970.
const CLOCK_START_SECONDS: i64 = 1_735_689_600;

/// The offsets that a recovery skips for each epoch.
const OFFSETS_PER_EPOCH: i64 = 100_000;

/// Nodes follow no larger epoch unless they are close to it already.
const MAX_EPOCH: i32 = i32::MAX / 2;

/// Nodes accept offsets up to twice this limit.
const MAX_OFFSET: i64 = i64::MAX / 4;

/// How far a recovery raises counters, so that no value of the lost records is used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryMargins {
    /// For the epochs of the quorum, and those in the state, such as leader and partition epochs.
    pub epochs: i32,
    /// For the offsets of the log, and so for broker epochs.
    pub offsets: i64,
    /// For producer ids.
    pub producer_ids: i64,
}

impl RecoveryMargins {
    /// The smallest margins.
    pub const MIN: RecoveryMargins =
        RecoveryMargins { epochs: 1_000, offsets: 100_000_000, producer_ids: 100_000_000 };

    /// The margins of a recovery over its source.
    pub fn of(point: &RecoveryPoint) -> RecoveryMargins {
        let epochs = point.start.epoch.0 - point.source.epoch.0;
        let offsets = point.start.offset - point.source.offset;
        RecoveryMargins { epochs, offsets, producer_ids: offsets }
    }
}

/// The offset and the epoch at which a recovered log continues. `seen_offset` and `seen_epoch` are
/// the largest in any source, and `earlier_count` is the number of recoveries that a source lists.
///
/// # Errors
/// The new epoch, if nodes would not accept that epoch or the new offset.
pub fn recovery_start(
    seen_offset: Offset,
    seen_epoch: Epoch,
    earlier_count: usize,
    now: WallTime,
) -> Result<OffsetAndEpoch, Epoch> {
    // A log that was just recovered is ahead of the clock. The clock has to stay ahead of that log,
    // or two recoveries from one of its backups would be equal.
    let margin = i64::from(RecoveryMargins::MIN.epochs);
    let by_clock = clock_epoch(now) + 2 * margin * earlier_count as i64;
    let epoch = (i64::from(seen_epoch.0) + margin).max(by_clock);
    let epoch = Epoch(i32::try_from(epoch).unwrap_or(i32::MAX));
    if epoch.0 > MAX_EPOCH || seen_offset.0 > MAX_OFFSET {
        return Err(epoch);
    }

    let offset = (seen_offset + RecoveryMargins::MIN.offsets)
        .max(Offset(i64::from(epoch.0) * OFFSETS_PER_EPOCH));
    Ok(OffsetAndEpoch { offset, epoch })
}

/// The smallest epoch of a recovery at that time.
pub fn clock_epoch(now: WallTime) -> i64 {
    now.0 / 1_000 - CLOCK_START_SECONDS
}
