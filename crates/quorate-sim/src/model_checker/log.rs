//! A compact log for the invariants: the epoch of each record, in four bits.
//!
//! An epoch has one leader, and a leader writes each offset once, so epoch and offset identify a
//! record. A log of up to 16 records fits in a number, and is compared with shifts and masks.

use std::fmt;

use super::disk::ModelBatch;

/// The maximum number of records.
const MAX_RECORDS: u8 = 16;

/// The epochs of a log's records, the first in the lowest bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct EpochLog(pub u64);

impl EpochLog {
    /// The number of records. Epochs of records are never 0.
    pub fn len(self) -> u8 {
        MAX_RECORDS - (self.0.leading_zeros() / 4) as u8
    }

    /// The epoch at an offset, or 0 after the end.
    pub fn epoch(self, offset: u8) -> u8 {
        (self.0 >> (4 * offset) & 15) as u8
    }

    /// The epoch of the last record, or 0 if there is none.
    pub fn last_epoch(self) -> u8 {
        self.len().checked_sub(1).map_or(0, |last| self.epoch(last))
    }

    /// The first `len` records.
    pub fn prefix(self, len: u8) -> EpochLog {
        match len {
            MAX_RECORDS.. => self,
            _ => EpochLog(self.0 & ((1 << (4 * len)) - 1)),
        }
    }

    pub fn starts_with(self, prefix: EpochLog) -> bool {
        self.prefix(prefix.len()) == prefix
    }

    /// Whether the logs are equal up to the last offset at which they have the same epoch.
    pub fn matches(self, other: EpochLog) -> bool {
        let shared = self.len().min(other.len());
        let mut offsets = (0..shared).skip_while(|at| self.epoch(*at) == other.epoch(*at));
        offsets.all(|at| self.epoch(at) != other.epoch(at))
    }
}

impl<'a> FromIterator<&'a ModelBatch> for EpochLog {
    fn from_iter<I: IntoIterator<Item = &'a ModelBatch>>(batches: I) -> EpochLog {
        let mut log = 0;
        for batch in batches {
            let fits = batch.end.0 <= MAX_RECORDS.into() && (1..16).contains(&batch.epoch.0);
            assert!(fits, "the scope has too many records or epochs: {batch:?}");
            for at in batch.base.0..batch.end.0 {
                log |= (batch.epoch.0 as u64) << (4 * at);
            }
        }
        EpochLog(log)
    }
}

impl fmt::Display for EpochLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let epochs: Vec<String> = (0..self.len()).map(|at| self.epoch(at).to_string()).collect();
        write!(f, "[{}]", epochs.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(epochs: &[u64]) -> EpochLog {
        let log = epochs.iter().rev().fold(0, |log, epoch| log << 4 | epoch);
        EpochLog(log)
    }

    #[test]
    fn logs_match_if_all_records_before_an_equal_epoch_are_equal() {
        let cases: [(&[u64], &[u64], bool); 5] = [
            (&[1, 1, 2], &[1, 1, 3, 3], true),
            (&[1, 1], &[1, 1, 2], true),
            (&[], &[1], true),
            (&[1, 2, 3], &[1, 1, 3], false),
            (&[2, 2], &[1, 2], false),
        ];
        for (left, right, expected) in cases {
            assert_eq!(log(left).matches(log(right)), expected, "{left:?} {right:?}");
            assert_eq!(log(right).matches(log(left)), expected, "{right:?} {left:?}");
        }
    }

    #[test]
    fn a_prefix_has_the_first_records() {
        let long = log(&[1; 16]);
        assert_eq!((long.len(), long.prefix(16)), (16, long));
        assert_eq!(log(&[1, 2, 2]).prefix(2), log(&[1, 2]));
        assert!(log(&[1, 2, 2]).starts_with(log(&[1])) && long.starts_with(log(&[])));
        assert_eq!((log(&[]).last_epoch(), log(&[1, 2, 3]).last_epoch()), (0, 3));
    }
}
