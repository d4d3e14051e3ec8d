//! Which segments a log has, and how a start finds them.

use std::collections::VecDeque;
use std::io;
use std::ops::{Range, RangeInclusive};

use quorate_types::Offset;

use super::files::LogFiles;
use super::scan::{BadRecord, Scan, Segment};
use crate::io_errors::catch_damage;

/// The segments of a log, whose numbers have no gaps.
#[derive(Debug, Default)]
pub(crate) struct Segments {
    /// The segments before the last one, oldest first.
    pub(super) finished: VecDeque<Segment>,
    /// The last segment, to which the log appends.
    pub(super) tail: Scan,
}

/// How much of the finished segments is read.
pub(super) enum Depth {
    /// Only those whose headers or lengths are wrong, and not what an earlier scan has read.
    Headers(Option<Scan>),
    Entries,
}

impl Segments {
    /// Reads the readable prefix of a range, and returns it with what has ended it.
    pub(super) fn read(
        files: &mut LogFiles,
        (first, last): (u64, u64),
        committed_end: Offset,
        mut depth: Depth,
    ) -> io::Result<(Segments, Option<BadRecord>)> {
        let mut finished = VecDeque::new();
        let mut number = first;
        let (tail, bad) = loop {
            let mut scan = None;
            if let Depth::Headers(known) = &mut depth {
                number = skip_whole_segments(files, number, last, &mut finished)?;
                scan = known.take_if(|known| known.number == number).map(Ok);
            }
            let scan = scan.unwrap_or_else(|| Scan::at_or_before(files, first, number));
            let mut scan = match catch_damage(scan)? {
                Ok(scan) => scan,
                Err(error) => break (Scan::default(), Some(error.into())),
            };
            finished.retain(|segment: &Segment| segment.number < scan.number);

            let end = stored_end(files, scan.number, last)?;
            let bad = scan.read_until(files, end)?;
            if bad.is_some() || scan.number == last {
                break (scan, bad);
            }

            // Without the watermark, nothing would show what a lost segment has contained.
            let next = match scan.end().offset < committed_end || end.is_some() {
                true => scan.next_segment(files),
                false => Scan::new(files, scan.number + 1),
            };
            if let Err(error) = catch_damage(next)? {
                break (scan, Some(error.into()));
            }
            finished.push_back(scan.segment());
            number = scan.number + 1;
        };

        let mut segments = Segments { finished, tail: Scan::default() };
        segments.end_with(tail);
        Ok((segments, bad))
    }

    /// Makes a scanned segment the last one.
    pub(super) fn end_with(&mut self, tail: Scan) {
        self.finished.retain(|segment| segment.number < tail.number);
        let previous = self.finished.back();
        assert!(previous.is_none_or(|it| it.number + 1 == tail.number), "a log lacks a segment");
        self.tail = tail;
    }

    pub(super) fn first(&self) -> Segment {
        self.finished.front().copied().unwrap_or(self.tail.segment())
    }

    pub(crate) fn numbers(&self) -> RangeInclusive<u64> {
        self.first().number..=self.tail.number
    }

    pub(super) fn end_of(&self, number: u64) -> Offset {
        let index = (number - self.first().number) as usize;
        match self.finished.get(index + 1) {
            Some(next) => next.start.offset,
            None if index < self.finished.len() => self.tail.start.offset,
            None => self.tail.end().offset,
        }
    }

    /// The end of the segment that has this offset.
    pub(crate) fn end_after(&self, offset: Offset) -> Offset {
        self.end_of(self.containing(offset).number)
    }

    pub(super) fn containing(&self, offset: Offset) -> Segment {
        if offset >= self.tail.start.offset {
            return self.tail.segment();
        }
        let count = self.finished.partition_point(|segment| segment.start.offset <= offset);
        self.finished.get(count.saturating_sub(1)).copied().unwrap_or(self.tail.segment())
    }

    /// The offsets and the bytes of each segment.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (Range<Offset>, u64)> {
        let segments = self.finished.iter().copied().chain([self.tail.segment()]);
        segments.map(|segment| (segment.start.offset..self.end_of(segment.number), segment.bytes))
    }

    /// About the size of the entries from an offset on.
    pub(crate) fn bytes_from(&self, from: Offset) -> u64 {
        let mut total = 0;
        for (Range { start, end }, bytes) in self.iter().rev() {
            if start < from {
                let share = (end - from).max(0) as f64 / (end - start).max(1) as f64;
                return total + (bytes as f64 * share) as u64;
            }
            total += bytes;
        }
        total
    }
}

/// Where the next header says that a segment ends, if there is such a header.
pub(super) fn stored_end(files: &LogFiles, number: u64, last: u64) -> io::Result<Option<Offset>> {
    if number == last {
        return Ok(None);
    }
    let next = catch_damage(files.read(number + 1, |reader| reader.read_header()))?;
    Ok(next.ok().map(|header| header.start.offset))
}

/// Skips the segments from `number` on whose length is what the next header says. Returns the
/// number of the first other segment.
fn skip_whole_segments(
    files: &LogFiles,
    mut number: u64,
    last: u64,
    finished: &mut VecDeque<Segment>,
) -> io::Result<u64> {
    let read = |number| {
        let header = files.read(number, |reader| Ok((reader.read_header()?, reader.end)));
        catch_damage(header).map(Result::ok)
    };

    let mut current = if number < last { read(number)? } else { None };
    while let Some((header, bytes)) = current.filter(|_| number < last) {
        current = read(number + 1)?.filter(|(next, _)| {
            next.previous_bytes == bytes && next.start.offset > header.start.offset
        });
        if current.is_some() {
            finished.push_back(Segment { number, start: header.start, bytes });
            number += 1;
        }
    }
    Ok(number)
}
