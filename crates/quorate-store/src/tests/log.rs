//! The log under power failures, failed syncs and damage.

use std::assert_matches;
use std::io::ErrorKind::{InvalidData, ResourceBusy};

use quorate_broker::replicas::conformance::ReplicaLogSuite;
use quorate_broker::replicas::{LogEntry, LogPosition};
use quorate_storage::vfs::{OpenMode, OsVfs};
use quorate_types::Rng;

use super::*;
use crate::log::{LogFile, LogFiles, SegmentLimits, Supply};
use crate::watermarks::{WatermarkSlot, Watermarks};

fn open_in(vfs: Arc<dyn Vfs>, directory: &Path, was_clean: bool) -> io::Result<SegmentLog> {
    vfs.create_dir_all(directory)?;
    let names = vfs.list(directory)?;
    let existing = names.iter().filter_map(|entry| Some(LogFile::parse(&entry.name)?.1)).collect();
    let mut files = LogFiles { existing, ..LogFiles::new(vfs, directory, partition()) };
    let mut log =
        SegmentLog::open(&mut files, empty_watermark(), was_clean.then_some(Offset::ZERO))?;
    log.set_segment_limits(SegmentLimits { bytes: 300, span: None });
    match log.cause_of_rest() {
        Some(cause) => Err(io::Error::new(io::ErrorKind::InvalidData, cause)),
        None => Ok(log),
    }
}

/// These tests have no watermarks, like the first start after an upgrade.
fn empty_watermark() -> WatermarkSlot {
    let (disk, directory) = (MemVfs::new(), conformance::directory("/other", false));
    disk.create_dir_all(directory.path()).unwrap();
    let file = Watermarks::open(Arc::new(disk), &directory, &BTreeSet::new()).unwrap();
    WatermarkSlot::new(Arc::new(file), partition(), watermarks::LogTrust::Intact)
}

pub(super) fn open(disk: &MemVfs, was_clean: bool) -> io::Result<SegmentLog> {
    open_in(Arc::new(disk.clone()), Path::new("/data"), was_clean)
}

fn entry(offset: Offset, epoch: i32, bytes: usize) -> LogEntry {
    let id = id(offset.0 as u32 % 3, offset.0 as u64);
    let data = encode_write(id, WallTime(0), &vec![epoch as u8 + 1; bytes]);
    LogEntry { offset, end: offset + 1, epoch: LeaderEpoch(epoch), data }
}

/// Also returns the error that has ended the reading.
pub(super) fn read_all(log: &SegmentLog) -> (Vec<LogEntry>, Option<io::Error>) {
    let mut entries = Vec::new();
    let mut from = log.start().offset;
    while from < log.end() {
        match log.read(from, 1) {
            Ok(read) => entries.extend(read),
            Err(error) => return (entries, Some(error)),
        }
        from = entries.end();
    }
    (entries, None)
}

/// A synced log of several segments, whose first segment is trimmed. As in 0.2.0, its first
/// header has no copy.
fn written_log(count: i64) -> (MemVfs, Vec<LogEntry>) {
    let disk = MemVfs::new();
    let mut log = open(&disk, true).unwrap();
    for offset in 0..count {
        log.append(&[entry(Offset(offset), offset as i32 / 4, 20)]).unwrap();
    }
    log.trim(LogPosition { offset: Offset(4), last_epoch: Some(LeaderEpoch(0)) }).unwrap();
    log.sync().unwrap();
    disk.remove(&log.abandon_files().path(LogFile::Header(1))).unwrap();
    (disk, read_all(&log).0)
}

fn write_one_entry(disk: &MemVfs) {
    let mut log = open(disk, true).unwrap();
    log.append(&[entry(Offset(0), 0, 1)]).and_then(|()| log.flush()).unwrap();
}

fn salvage(disk: &MemVfs) -> SegmentLog {
    disk.open(Path::new(&format!("/data/{}.salvage", partition())), OpenMode::Write).unwrap();
    open(disk, true).unwrap()
}

#[test]
fn the_log_conforms_under_power_failures_and_on_real_files() {
    let suite = ReplicaLogSuite::new().entries(|entry| LogEntry { end: entry.offset + 1, ..entry });
    let mut rng = Rng::new(1);
    let disk = MemVfs::new();
    let open = |name: &str| {
        disk.crash_with_reordered_pages(16, &mut rng);
        open_in(Arc::new(disk.clone()), &Path::new("/").join(name), false)
    };
    suite.check(open).unwrap();

    let directory = tempfile::tempdir().unwrap();
    let open = |name: &str| open_in(Arc::new(OsVfs), &directory.path().join(name), false);
    suite.cases(3).check(open).unwrap();
}

#[test]
fn a_power_failure_inside_any_change_is_no_damage_and_keeps_the_synced_entries() {
    for seed in 0..400 {
        let mut rng = Rng::new(seed);
        let disk = MemVfs::new();
        let mut log = open(&disk, true).unwrap();

        for epoch in 0..12 {
            // The entries that must survive, and all that may.
            let mut required = read_all(&log).0;
            required.retain(|entry| Some(entry.end) <= log.synced_end());
            let mut allowed = read_all(&log).0;

            disk.fail_syncs(rng.below(12), u64::MAX);
            for step in 0..6 {
                let epoch = epoch * 6 + step;
                let start = log.start().offset;
                let at = start + rng.below((log.end() - start) as u64 + 1) as i64;
                let result = match rng.index(8) {
                    0 if at < log.end() => {
                        required.retain(|entry| entry.offset < at);
                        log.truncate(at)
                    }
                    1 if at > start => {
                        required.retain(|entry| entry.offset >= at);
                        log.trim(LogPosition { offset: at, last_epoch: log.epoch_at(at - 1) })
                    }
                    2 if rng.one_in(3) => {
                        required.clear();
                        log.reset(LogPosition {
                            offset: at + 3,
                            last_epoch: Some(LeaderEpoch(epoch)),
                        })
                    }
                    3 => log.sync(),
                    _ => {
                        let offsets = (0..=rng.below(3)).map(|index| log.end() + index as i64);
                        let entries = Vec::from_iter(offsets.map(|at| entry(at, epoch, 30)));
                        allowed.extend_from_slice(&entries);
                        log.append(&entries)
                    }
                };
                if result.is_err() {
                    break;
                }
                allowed = read_all(&log).0;
                required.clone_from(&allowed);
                required.retain(|entry| Some(entry.end) <= log.synced_end());
            }

            disk.crash_with_reordered_pages(16, &mut rng);
            log = open(&disk, false).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            let (found, error) = read_all(&log);
            assert!(error.is_none(), "seed {seed}: {error:?}");
            assert!(required.iter().all(|entry| found.contains(entry)), "seed {seed}");
            assert!(found.iter().all(|entry| allowed.contains(entry)), "seed {seed}");
        }
    }
}

#[test]
fn after_a_crash_a_hole_before_valid_records_is_cut_and_quarantined() {
    let disk = MemVfs::new();
    let mut log = open(&disk, true).unwrap();
    let entries = [0, 1, 2].map(|offset| entry(Offset(offset), 0, 10));
    log.append(&entries).and_then(|()| log.flush()).unwrap();
    let (path, bytes) = disk.files().remove(0);
    disk.open(&path, OpenMode::Write).unwrap().write_at(bytes.len() as u64 - 80, &[0; 8]).unwrap();
    let damaged = disk.files();

    // An earlier release has marked the damage that it has found after a clean stop.
    for was_clean in [true, false] {
        let stopped = disk.copy();
        if !was_clean {
            stopped
                .open(Path::new(&format!("/data/{}.damaged", partition())), OpenMode::Write)
                .unwrap();
        }
        assert_eq!(open(&stopped, was_clean).unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert_eq!(stopped.files()[0], damaged[0]);
    }

    assert_eq!(read_all(&open(&disk, false).unwrap()).0, entries[..1]);
    let [(stray, cut), (_, kept)] = &disk.files()[..] else { panic!() };
    assert!(is_log_file(stray.file_name().unwrap().to_str().unwrap()));
    assert_eq!([&kept[..], cut].concat(), damaged[0].1);
}

#[test]
fn damage_at_any_byte_is_found_and_causes_no_wrong_entry() {
    let (intact, entries) = written_log(14);
    for (path, bytes) in intact.files() {
        for (position, is_cut) in (0..bytes.len()).flat_map(|at| [(at, false), (at, true)]) {
            for was_clean in [false, true] {
                let disk = intact.copy();
                let file = disk.open(&path, OpenMode::Write).unwrap();
                match is_cut {
                    true => file.truncate(position as u64).unwrap(),
                    false => file.write_at(position as u64, &[!bytes[position]]).unwrap(),
                }

                let (found, error) = match open(&disk, was_clean) {
                    Ok(log) => read_all(&log),
                    Err(error) => (Vec::new(), Some(error)),
                };
                assert!(entries.starts_with(&found), "{path:?} at {position}");
                match error {
                    Some(error) => assert_matches!(error.kind(), InvalidData | ResourceBusy),
                    // The broker compares the end of a log with that at the clean stop.
                    None => assert!(
                        found == entries || (found.len() >= 8 && (is_cut || !was_clean)),
                        "{path:?} at {position}"
                    ),
                }

                let (salvaged, error) = read_all(&salvage(&disk));
                assert!(error.is_none() && salvaged.iter().all(|entry| entries.contains(entry)));
                assert!(salvaged.len() >= found.len().min(1));
                assert_eq!(read_all(&open(&disk, true).unwrap()).0, salvaged);
            }
        }
    }
}

#[test]
fn any_missing_file_is_damage_and_a_salvage_keeps_the_rest() {
    let (intact, entries) = written_log(20);
    assert!(intact.files().len() >= 4);
    for (path, _) in intact.files() {
        let disk = intact.copy();
        disk.remove(&path).unwrap();
        let error = open(&disk.copy(), false).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);

        let bytes = |disk: &MemVfs| disk.files().iter().map(|file| file.1.len()).sum::<usize>();
        let before = bytes(&disk);
        let salvaged = read_all(&salvage(&disk)).0;
        assert!(entries.windows(salvaged.len()).any(|part| part == salvaged));
        assert_eq!(bytes(&disk), before);
    }
}

#[test]
fn a_summary_replaces_the_scan_until_its_entries_are_cut() {
    let disk = MemVfs::new();
    let mut log = open(&disk, true).unwrap();
    let mut entries = Vec::from_iter((0..300).map(|offset| entry(Offset(offset), 0, 1000)));
    log.append(&entries).unwrap();
    log.write_summary().unwrap();
    let history = log.history().clone();

    // A scan would find the damage.
    let damaged = disk.copy();
    damaged.open(&disk.files()[0].0, OpenMode::Write).unwrap().write_at(5000, b"?").unwrap();
    assert_eq!(open(&damaged, true).unwrap().history(), &history);

    let mut log = open(&disk.copy(), true).unwrap();
    assert_eq!(log.read(Offset(170), 1).unwrap(), entries[170..171]);
    let disk = disk.copy();
    log = open(&disk, true).unwrap();
    log.set_segment_limits(SegmentLimits { bytes: u64::MAX, span: None });
    log.truncate(Offset(299)).unwrap();
    entries[299] = entry(Offset(299), 1, 1000);
    log.append(&entries[299..]).unwrap();
    log.sync().unwrap();

    disk.crash(Crash::LoseUnsynced);
    let log = open(&disk, false).unwrap();
    assert_eq!((read_all(&log).0, log.epoch_at(Offset(299))), (entries, Some(LeaderEpoch(1))));
}

#[test]
fn a_later_format_is_neither_cut_nor_taken_for_damage() {
    let disk = MemVfs::new();
    write_one_entry(&disk);
    let body = [0, 2, 7];
    let covered = [&partition().topic.0.as_bytes()[..], &[0; 12], &body].concat();
    let record = [&3u32.to_be_bytes()[..], &crc32c::crc32c(&covered).to_be_bytes(), &body].concat();
    disk.open(&disk.files()[0].0, OpenMode::Truncate).unwrap().write_at(0, &record).unwrap();

    assert_eq!(open(&disk, false).unwrap_err().kind(), io::ErrorKind::Unsupported);
    assert_eq!(disk.files()[0].1, record);
}

#[test]
fn the_next_process_does_not_find_what_a_failed_sync_has_not_written() {
    let disk = MemVfs::new();
    let mut log = open(&disk, true).unwrap();
    log.append(&[entry(Offset(0), 0, 1)]).and_then(|()| log.sync()).unwrap();
    disk.fail_syncs(0, 1);
    log.append(&[entry(Offset(1), 0, 1)]).and_then(|()| log.sync()).unwrap_err();
    assert_eq!(open(&disk, false).unwrap().end(), Offset(1));
}

#[test]
fn the_segment_of_another_partition_is_damage() {
    let disk = MemVfs::new();
    write_one_entry(&disk);
    let mut files = open(&disk, false).unwrap().abandon_files();
    let own = files.path(LogFile::Segment(0));
    files.partition.index += 1;
    disk.rename(&own, &files.path(LogFile::Segment(0))).unwrap();
    let before = disk.files();
    let log = SegmentLog::open(&mut files, empty_watermark(), Some(Offset::ZERO)).unwrap();
    assert!(log.cause_of_rest().is_some() && log.end() == Offset::ZERO);
    assert_eq!(disk.files(), before);
}

#[test]
fn a_log_that_is_shorter_than_at_its_clean_stop_is_suspect() {
    let mut files = open(&MemVfs::new(), true).unwrap().abandon_files();
    let log = SegmentLog::open(&mut files, empty_watermark(), Some(Offset(1))).unwrap();
    assert_eq!(log.trust(), watermarks::LogTrust::Suspect);
}

#[test]
fn a_truncation_waits_until_a_shortened_segment_is_mended() {
    let (disk, _) = written_log(14);
    let (path, bytes) = disk.files().remove(1);
    let mut log = open(&disk, true).unwrap();
    disk.open(&path, OpenMode::Write).unwrap().truncate(bytes.len() as u64 - 2 * 81).unwrap();

    assert_eq!(log.truncate(Offset(7)).unwrap_err().kind(), ResourceBusy);
    log.find_holes().unwrap();
    assert_eq!((log.end(), log.holes()), (Offset(14), vec![Offset(6)]));
}

#[test]
fn a_trim_mends_the_header_of_the_new_first_segment() {
    let (disk, entries) = written_log(14);
    let mut log = open(&disk, true).unwrap();
    let last = *log.segments.numbers().end();
    let path = Path::new("/data").join(format!("{}.{last}.segment", partition()));
    disk.open(&path, OpenMode::Write).unwrap().write_at(20, b"damage").unwrap();

    log.trim(LogPosition { offset: Offset(13), last_epoch: Some(LeaderEpoch(3)) }).unwrap();
    assert_eq!(log.segments.numbers(), last..=last);
    let (found, error) = read_all(&open(&disk, true).unwrap());
    assert!(error.is_none() && !found.is_empty() && entries.ends_with(&found), "{error:?}");
}

#[test]
fn a_salvage_whose_reads_fail_changes_nothing() {
    let disk = MemVfs::new();
    let mut log = open(&disk, true).unwrap();
    (0..14).for_each(|offset| log.append(&[entry(Offset(offset), 0, 20)]).unwrap());
    log.sync().unwrap();
    let entries = read_all(&log).0;

    disk.open(Path::new(&format!("/data/{}.salvage", partition())), OpenMode::Write).unwrap();
    disk.fail_reads_of(Some(""));
    assert_eq!(open(&disk, true).unwrap_err().kind(), ResourceBusy);
    disk.fail_reads_of(None);
    assert_eq!(read_all(&open(&disk, true).unwrap()).0.len(), entries.len());
}

#[test]
fn supplied_entries_that_are_longer_than_their_hole_mend_nothing() {
    let (disk, entries) = written_log(14);
    let (path, bytes) = disk.files().remove(1);
    let mut log = open(&disk, true).unwrap();
    disk.open(&path, OpenMode::Write).unwrap().truncate(bytes.len() as u64 - 1).unwrap();
    read_all(&log);
    log.find_holes().unwrap();

    let lost = entries.iter().find(|entry| entry.offset == log.holes()[0]).unwrap();
    let start = LogPosition { offset: lost.offset, last_epoch: log.epoch_at(lost.offset - 1) };
    for (bytes, is_mended) in [(21, false), (20, true)] {
        let entries = vec![entry(lost.offset, lost.epoch.0, bytes)];
        assert_eq!(log.mend(&Supply { start, entries, ..Supply::default() }).unwrap(), is_mended);
    }
}
