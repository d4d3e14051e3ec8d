//! Opens a log, and tells the traces of a crash from damage.
//!
//! - After a crash, the last segment is cut at its first bad record, and the cut bytes are
//!   quarantined. Valid records after a hole prove nothing, because a power failure reorders
//!   unsynced pages.
//! - Anything else is damage: a bad record after a clean stop, a missing or shortened segment, or a
//!   missing range. Damage inside an earlier segment is found when it is read. A file marks a
//!   damaged log, because its node's next start counts as one after a crash.
//! - If an operator has created the file `salvage`, every segment is read, and the log is cut at
//!   its first damage.

use std::collections::VecDeque;
use std::io;

use quorate_broker::replicas::{LogPosition, ReplicaLog};
use quorate_storage::vfs::{OpenMode, read_full};
use quorate_types::Offset;

use super::{LogFile, LogFiles, Segment, SegmentLog, Tail};

const SCAN_CHUNK_BYTES: usize = 1 << 20;
const WHOLE_SEGMENT: Offset = Offset(i64::MAX);

impl SegmentLog {
    /// Damage is an error of the kind `InvalidData`, and only adds its mark to the files.
    pub(crate) fn open(files: &mut LogFiles, was_closed_cleanly: bool) -> io::Result<SegmentLog> {
        SegmentLog::recover(files, was_closed_cleanly).inspect_err(|error| {
            if error.kind() == io::ErrorKind::InvalidData {
                files.mark_as_damaged();
            }
        })
    }

    fn recover(files: &mut LogFiles, mut was_closed_cleanly: bool) -> io::Result<SegmentLog> {
        let is_salvaged = files.existing.contains(&LogFile::Salvage);
        if is_salvaged {
            salvage(files)?;
            was_closed_cleanly = false;
        }

        if files.existing.contains(&LogFile::Damaged) {
            let problem =
                "the log was found damaged; delete this file only if you have repaired it";
            return Err(files.damage(LogFile::Damaged, problem));
        }

        let range = find_range(files)?;
        let (first, last) = range.unwrap_or_default();
        let mut finished = VecDeque::new();
        let mut last_start = LogPosition::default();
        if range.is_some() {
            last_start = read_segments(files, first, last, &mut finished)?;
        }

        let mut tail = Tail::default();
        if files.existing.contains(&LogFile::Segment(last)) {
            tail = recover_tail(files, last, was_closed_cleanly)?;
        }

        let mut log = SegmentLog {
            files: files.clone(),
            finished,
            last_number: last,
            last_start,
            bytes: Default::default(),
            max_segment_bytes: u64::MAX,
            unsynced: None,
            // A killed process can leave entries and names that only the page cache has.
            synced_end: if was_closed_cleanly { tail.history.end() } else { last_start }.offset,
            has_unsynced_names: !was_closed_cleanly,
            tail,
            read_ends: Default::default(),
            next_history: None,
        };
        log.on_segments_changed();
        log.delete_excluded_segments()?;

        if is_salvaged {
            log.sync()?;
            log.files.remove(LogFile::Salvage)?;
            log.files.sync_directory()?;
        }
        Ok(log)
    }
}

fn ranges(files: &LogFiles) -> Vec<(u64, u64)> {
    let ranges = files.existing.iter().filter_map(|file| match *file {
        LogFile::Range(first, last) => Some((first, last)),
        _ => None,
    });
    ranges.collect()
}

fn segment_numbers(files: &LogFiles) -> Vec<u64> {
    let numbers = files.existing.iter().filter_map(|file| match *file {
        LogFile::Segment(number) => Some(number),
        _ => None,
    });
    numbers.collect()
}

fn find_range(files: &LogFiles) -> io::Result<Option<(u64, u64)>> {
    match ranges(files)[..] {
        [(first, last)] if first <= last => Ok(Some((first, last))),
        [] => match segment_numbers(files).last() {
            Some(&last) if last > 0 => {
                Err(files.damage(LogFile::Segment(last), "the log's file *.range is missing"))
            }
            None if files.existing.contains(&LogFile::Summary) => {
                Err(files.damage(LogFile::Summary, "the log's segments are missing"))
            }
            _ => Ok(None),
        },
        [(first, last), ..] => {
            Err(files.damage(LogFile::Range(first, last), "it is not the log's only valid range"))
        }
    }
}

/// Reads the header of each segment. Returns the start of the last segment.
fn read_segments(
    files: &LogFiles,
    first: u64,
    last: u64,
    finished: &mut VecDeque<Segment>,
) -> io::Result<LogPosition> {
    let mut start = LogPosition::default();
    for number in first..=last {
        // Segment 0 has a fixed start, and may lack its header if it has no entries.
        let (header, bytes) = files.read(number, |reader| match number {
            0 => Ok((Default::default(), reader.end)),
            _ => Ok((reader.read_header()?, reader.end)),
        })?;

        if let Some(previous) = finished.back()
            && (previous.bytes != header.previous_bytes
                || previous.start.offset >= header.start.offset)
        {
            let problem = format!("it does not end where segment {number} begins");
            return Err(files.damage(LogFile::Segment(previous.number), problem));
        }
        start = header.start;
        finished.push_back(Segment { number, start, bytes });
    }
    finished.pop_back();
    Ok(start)
}

fn recover_tail(files: &LogFiles, number: u64, was_closed_cleanly: bool) -> io::Result<Tail> {
    let (tail, damage) = scan(files, number, read_summary(files, number), WHOLE_SEGMENT)?;
    match damage {
        None => {}
        Some(damage) if was_closed_cleanly => return Err(damage),
        Some(_) => cut(files, number, tail.bytes)?,
    }
    Ok(tail)
}

/// The state of a segment at the last clean stop, if its summary is readable.
fn read_summary(files: &LogFiles, number: u64) -> Option<Tail> {
    files.existing.get(&LogFile::Summary)?;
    let summary = files.read_file(LogFile::Summary, number + 1, |reader| {
        let header = reader.read_header()?;
        let history = reader.read_history(header.start)?;
        Ok(Tail { history, index: header.previous_index, bytes: header.previous_bytes })
    });
    summary.ok()
}

/// Reads a segment up to the offset `end`, after the part that is `known`. Also returns the error
/// of a bad record that has ended the scan, if a crash could have caused it.
pub(super) fn scan(
    files: &LogFiles,
    number: u64,
    known: Option<Tail>,
    end: Offset,
) -> io::Result<(Tail, Option<io::Error>)> {
    let is_damage = |error: &io::Error| error.kind() == io::ErrorKind::InvalidData;
    let (tail, damage) = files.read(number, |reader| {
        let mut tail = match known {
            Some(known) if known.bytes > reader.end => {
                let text = format!("it had {} bytes at the last clean stop", known.bytes);
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            Some(known) => known,
            None if reader.end == 0 && number == 0 => return Ok((Tail::default(), None)),
            None => {
                let header = reader.read_header();
                match header.and_then(|header| reader.read_history(header.start)) {
                    Ok(history) => Tail { history, index: Vec::new(), bytes: reader.position },
                    // Only the first header is written together with entries.
                    Err(error) if number == 0 && is_damage(&error) => {
                        return Ok((Tail::default(), Some(error)));
                    }
                    Err(error) => return Err(error),
                }
            }
        };

        reader.seek(tail.bytes);
        reader.chunk_bytes = SCAN_CHUNK_BYTES;
        while !reader.is_at_end() && tail.history.end().offset < end {
            match reader.read_entry(tail.history.end()) {
                Ok(entry) => tail.add(&entry),
                Err(error) if is_damage(&error) => return Ok((tail, Some(error))),
                Err(error) => return Err(error),
            }
        }
        Ok((tail, None))
    })?;
    Ok((tail, damage.map(|error| files.error(LogFile::Segment(number), error))))
}

/// Durably shortens a segment, and quarantines the rest if the disk has room for it.
fn cut(files: &LogFiles, number: u64, bytes: u64) -> io::Result<()> {
    let name = LogFile::Segment(number);
    let file = files.open(name, OpenMode::Write)?;
    let stray = files.stray_path(name);

    let cut = || {
        let mut rest = vec![0; (file.len()? - bytes).min(2 * super::MAX_SEGMENT_BYTES) as usize];
        read_full(&*file, bytes, &mut rest)?;
        if rest.iter().any(|byte| *byte != 0) {
            let copy = files.vfs.open(&stray, OpenMode::Truncate);
            let kept = copy.and_then(|copy| copy.write_at(0, &rest).and_then(|()| copy.sync()));
            let place = match kept.and_then(|()| files.sync_directory()) {
                Ok(()) => format!("they are in {}", stray.display()),
                Err(error) => {
                    let _ = files.vfs.remove(&stray);
                    format!("they could not be kept: {error}")
                }
            };
            let path = files.path(name);
            tracing::warn!("{}: cutting {} unreadable bytes; {place}", path.display(), rest.len());
        }
        file.truncate(bytes)?;
        file.sync()
    };
    cut().map_err(|error| files.error(name, io::Error::other(error)))
}

/// Reduces the log to the segments that continue its first readable segment, and quarantines the
/// others. The last of them may still end with a bad record. A crash only repeats this function.
fn salvage(files: &mut LogFiles) -> io::Result<()> {
    files.remove(LogFile::Summary)?;
    files.remove(LogFile::Damaged)?;
    let old_ranges = ranges(files);
    let mut kept: Option<(u64, u64)> = None;
    for number in segment_numbers(files) {
        let is_excluded =
            matches!(old_ranges[..], [(first, last)] if number < first || number > last);
        if is_excluded || kept.is_some_and(|(_, last)| number != last + 1) {
            continue;
        }

        let first = kept.map_or(number, |(first, _)| first);
        let scanned =
            read_segments(files, number.saturating_sub(1).max(first), number, &mut VecDeque::new())
                .and_then(|_| scan(files, number, None, WHOLE_SEGMENT));
        match scanned {
            Ok((_, damage)) => {
                kept = Some((first, number));
                if damage.is_some() {
                    break;
                }
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
            Err(error) => return Err(error),
        }
    }

    for number in segment_numbers(files) {
        if kept.is_none_or(|(first, last)| number < first || number > last) {
            files.quarantine(LogFile::Segment(number))?;
        }
    }
    files.sync_directory()?;
    for (first, last) in old_ranges {
        files.remove(LogFile::Range(first, last))?;
    }
    if let Some((first, last)) = kept {
        files.create(LogFile::Range(first, last), &[])?;
    }
    files.sync_directory()
}
