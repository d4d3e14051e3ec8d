//! Remembers where an open log has met damage, until that is [mended](super::mending).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;

use quorate_types::Offset;

use super::scan::Scan;
use crate::io_errors::{Refusal, is_damage};

/// Each needs the memory of a history. Further ones are found again when these are mended.
const MAX_DAMAGED_SEGMENTS: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Holes {
    /// The segments in which a read has met damage, each with the scan that has found its hole.
    pub(super) segments: RefCell<BTreeMap<u64, Option<Scan>>>,
    /// The hole for which the log has failed, because the leader lacks that entry too.
    pub(super) hopeless: Option<Offset>,
}

impl Holes {
    /// Notes damage in a segment, and makes its error temporary.
    pub(super) fn note(&self, number: u64, error: io::Error) -> io::Error {
        if !is_damage(&error) {
            return error;
        }
        let mut segments = self.segments.borrow_mut();
        if segments.len() < MAX_DAMAGED_SEGMENTS && !segments.contains_key(&number) {
            tracing::warn!("{error}; the log is mended from the other replicas");
            segments.insert(number, None);
        }
        Refusal::Mending.into()
    }

    pub(crate) fn needs_search(&self) -> bool {
        self.segments.borrow().values().any(Option::is_none)
    }

    pub(super) fn search_again(&mut self) {
        self.segments.get_mut().values_mut().for_each(|scan| *scan = None);
    }

    /// Forgets the segments that have left the log.
    pub(super) fn retain(&mut self, numbers: RangeInclusive<u64>) {
        self.segments.get_mut().retain(|number, scan| {
            scan.take_if(|scan| !numbers.contains(&scan.number));
            numbers.contains(number)
        });
    }
}
