//! Runs one sequence of calls on a log and on the model.

use std::fmt::Debug;
use std::io;

use quorate_types::{LeaderEpoch, Offset, Rng, Violation, catch_panic};

use super::ReplicaLogProperty::{self, CallsSucceed, Checkpoint, End, Entries, Epochs, Start};
use super::ReplicaLogSuite;
use crate::replicas::replica_log::ResetNotImplemented;
use crate::replicas::{LogEntry, LogPosition, ReplicaLog};

/// How much a read may exceed its limit, besides its last entry. A log may read whole blocks.
const READ_TOLERANCE_BYTES: usize = 64 << 10;

/// Each entry is read once with this limit, which covers a few of the usual entries.
const SMALL_READ_BYTES: usize = 500;

/// The data of an entry repeats a pattern of this size.
const PATTERN_BYTES: usize = 19;

// The sizes of entries. Most are small, and the others do not fit into a 16-bit length, or into a
// buffer of 1 MiB.
const MAX_SMALL_ENTRY_PATTERNS: usize = 10;
const MEDIUM_ENTRY_BYTES: usize = 76_000;
const LARGE_ENTRY_BYTES: usize = 1_200_000;

// The entries in one append. The largest exceeds the usual limits of one vectored write and of one
// SQL statement.
const MAX_SMALL_BATCH_ENTRIES: usize = 4;
const MEDIUM_BATCH_ENTRIES: usize = 300;
const LARGE_BATCH_ENTRIES: usize = 5_000;

/// One in so many entries and batches has the medium size.
const MEDIUM_RARITY: u64 = 60;

/// The numbers of offsets that an entry can have, with repetitions for the likely ones.
const OFFSET_COUNTS: [i64; 6] = [1, 1, 1, 2, 7, 300];

/// How much the epoch can grow from one entry to the next. The last exceeds 16 bits.
const EPOCH_INCREMENTS: [i32; 7] = [0, 0, 0, 0, 1, 1, 70_000];

/// The offsets that are missing before an entry, if the log accepts gaps.
const GAP_OFFSETS: i64 = 3;

/// The actions of a random step, with repetitions for the likely ones.
const RANDOM_ACTIONS: [Action; 20] = {
    use Action::*;
    [
        Append,
        Append,
        Append,
        Append,
        Append,
        Append,
        Append,
        Append,
        Truncate,
        Truncate,
        Trim,
        Trim,
        StoreCheckpoint,
        StoreCheckpoint,
        InstallSnapshot,
        Sync,
        Sync,
        Reopen,
        Reopen,
        Reopen,
    ]
};

/// The arguments of a step follow from its seed and from the model, so the step is valid in any
/// sequence.
#[derive(Clone, Copy)]
pub(super) struct Step {
    action: Action,
    seed: u64,
}

#[derive(Clone, Copy)]
enum Action {
    Append,
    AppendLargeEntry,
    AppendLargeBatch,
    Truncate,
    Trim,
    StoreCheckpoint,
    InstallSnapshot,
    Sync,
    Reopen,
}

impl Step {
    pub fn random(rng: &mut Rng) -> Step {
        Step { action: pick(rng, &RANDOM_ACTIONS), seed: rng.next_u64() }
    }

    /// The sequences with a large entry and with a large batch. They are short, because every step
    /// is followed by reads of the whole log.
    pub fn large_sequences() -> [Vec<Step>; 2] {
        use Action::*;
        let sequence = |actions: &[Action]| {
            actions.iter().zip(0..).map(|(&action, seed)| Step { action, seed }).collect()
        };
        [
            sequence(&[Append, AppendLargeEntry, Append, Sync, Reopen, Truncate, Append]),
            sequence(&[AppendLargeBatch, Sync, Reopen, Truncate]),
        ]
    }
}

type Checked<T = ()> = Result<T, Violation<ReplicaLogProperty>>;

pub(super) struct Case<'a, L> {
    suite: &'a ReplicaLogSuite<L>,
    open: &'a mut dyn FnMut() -> io::Result<L>,
    log: Option<L>,
    model: Model,
    calls: Vec<String>,
}

#[derive(Default)]
struct Model {
    /// The position of the last reset, and all entries after it. A log may keep trimmed entries.
    origin: LogPosition,
    entries: Vec<LogEntry>,
    trimmed: Offset,
    checkpoint: Option<LogPosition>,
    durable_end: Offset,
}

impl Model {
    fn positions(&self) -> impl Iterator<Item = LogPosition> {
        [self.origin].into_iter().chain(self.entries.iter().map(LogPosition::after))
    }

    fn end(&self) -> LogPosition {
        self.entries.last().map_or(self.origin, LogPosition::after)
    }

    /// No entry before this offset is truncated.
    fn released_end(&self) -> Offset {
        self.checkpoint.map_or(self.trimmed, |checkpoint| checkpoint.offset)
    }

    /// A position from `first` on, and often the end.
    fn random_position(&self, rng: &mut Rng, first: Offset) -> LogPosition {
        let positions: Vec<_> =
            self.positions().filter(|position| position.offset >= first).collect();
        if rng.one_in(6) { self.end() } else { positions[rng.index(positions.len())] }
    }
}

impl<'a, L: ReplicaLog> Case<'a, L> {
    pub fn run(
        suite: &'a ReplicaLogSuite<L>,
        open: &'a mut dyn FnMut() -> io::Result<L>,
        steps: &[Step],
    ) -> Checked {
        let mut case = Case { suite, open, log: None, model: Model::default(), calls: Vec::new() };
        let result = catch_panic(|| {
            case.create()?;
            steps.iter().try_for_each(|step| case.run_step(*step))?;
            case.sync()?;
            case.reopen()?;
            case.compare()
        });

        let result = result.unwrap_or_else(|panic| Err(Violation::new(CallsSucceed, panic)));
        result.map_err(|violation| Violation { case: case.calls.join("\n"), ..violation })
    }

    fn create(&mut self) -> Checked {
        self.reopen()?;
        self.model.checkpoint = self.log().checkpoint().map(|_| LogPosition::default());
        if self.model.checkpoint.is_some() != self.suite.store_checkpoint.is_some() {
            let advice = "call `ReplicaLogSuite::checkpoints` exactly if the log has checkpoints; \
                          before its first one, such a log returns the default position";
            return Err(Violation::unchecked(Checkpoint, advice));
        }
        self.compare()
    }

    fn run_step(&mut self, step: Step) -> Checked {
        let rng = &mut Rng::new(step.seed);
        match step.action {
            Action::Append => {
                let is_medium = rng.one_in(MEDIUM_RARITY);
                let count = if is_medium {
                    MEDIUM_BATCH_ENTRIES
                } else {
                    1 + rng.index(MAX_SMALL_BATCH_ENTRIES)
                };
                self.append(rng, count, random_size)
            }
            Action::AppendLargeEntry => self.append(rng, 1, |_| LARGE_ENTRY_BYTES),
            Action::AppendLargeBatch => self.append(rng, LARGE_BATCH_ENTRIES, |_| PATTERN_BYTES),
            Action::Truncate => self.truncate(rng),
            Action::Trim => self.trim(rng),
            Action::StoreCheckpoint => {
                self.store_checkpoint(self.model.random_position(rng, self.model.released_end()))
            }
            Action::InstallSnapshot => self.install_snapshot(rng),
            Action::Sync => self.sync(),
            Action::Reopen => self.reopen(),
        }?;
        self.compare()
    }

    fn append(&mut self, rng: &mut Rng, count: usize, size: fn(&mut Rng) -> usize) -> Checked {
        let mut entries = Vec::new();
        for _ in 0..count {
            let bytes = size(rng);
            let entry = random_entry(rng, self.model.end(), self.log().accepts_gaps(), bytes);
            let entry = (self.suite.adapt_entry)(entry);
            self.model.entries.push(entry.clone());
            entries.push(entry);
        }

        if self.suite.syncs_appends || self.log().syncs_appends() {
            self.model.durable_end = self.model.end().offset;
        }
        self.call(format!("append({})", describe(&entries)), |log| log.append(&entries))
    }

    fn truncate(&mut self, rng: &mut Rng) -> Checked {
        // The offset can lie inside an entry or a gap.
        let end = self.model.random_position(rng, self.model.released_end()).offset
            + i64::from(rng.one_in(3));
        if end >= self.model.end().offset {
            return Ok(());
        }

        self.model.entries.retain(|entry| entry.end <= end);
        self.call(format!("truncate({end})"), |log| log.truncate(end))?;
        self.compare()?;
        self.sync()
    }

    fn trim(&mut self, rng: &mut Rng) -> Checked {
        let start = self.model.random_position(rng, self.model.trimmed);
        let start = self
            .model
            .checkpoint
            .filter(|checkpoint| checkpoint.offset < start.offset)
            .unwrap_or(start);
        if start.offset <= self.log().start().offset {
            return Ok(());
        }

        self.model.trimmed = start.offset;
        self.call(format!("trim({start})"), |log| log.trim(start))
    }

    fn store_checkpoint(&mut self, position: LogPosition) -> Checked {
        let Some(store) = self.suite.store_checkpoint else { return Ok(()) };
        self.sync()?;
        self.model.checkpoint = Some(position);
        self.call(format!("store a checkpoint at {position}"), |log| store(log, position))
    }

    /// After an unclean election, a snapshot can have a lower offset and epoch than the log.
    fn install_snapshot(&mut self, rng: &mut Rng) -> Checked {
        let end = self.model.end().offset;
        let within_log = Offset(end.0 / 2);
        let near_end = end + 90;
        let beyond_32_bits = end + (1 << 32);
        let offset = pick(rng, &[Offset::ZERO, within_log, end, near_end, beyond_32_bits]);

        let low_epoch = LeaderEpoch(rng.below(20) as i32);
        let last_epoch = (offset > Offset::ZERO).then_some(low_epoch);
        let position = LogPosition { offset, last_epoch };

        if end >= offset {
            self.reset(LogPosition::default())?;
        }
        self.store_checkpoint(position)?;
        if self.model.checkpoint.is_some() && rng.one_in(3) {
            return self.reopen();
        }
        self.reset(position)
    }

    fn reset(&mut self, start: LogPosition) -> Checked {
        let checkpoint = self.model.checkpoint;
        let is_optional = checkpoint.is_none() && self.log().start() == LogPosition::default();

        let mut is_skipped = false;
        self.call(format!("reset({start})"), |log| {
            let result = log.reset(start);
            is_skipped = is_optional && result.as_ref().is_err_and(is_not_implemented);
            if is_skipped { Ok(()) } else { result }
        })?;

        if !is_skipped {
            self.model = Model {
                origin: start,
                entries: Vec::new(),
                trimmed: start.offset,
                checkpoint,
                durable_end: start.offset,
            };
        }
        Ok(())
    }

    fn sync(&mut self) -> Checked {
        self.model.durable_end = self.model.end().offset;
        self.call("sync()".into(), L::sync)
    }

    fn reopen(&mut self) -> Checked {
        self.calls
            .push(if self.log.take().is_some() { "drop, and open again" } else { "open" }.into());
        self.log = Some((self.open)().map_err(|error| Violation::new(CallsSucceed, error))?);

        // A replica completes an interrupted install or trim in this way.
        let end = self.log().end();
        let start = self.log().start();
        match self.model.checkpoint {
            Some(checkpoint) if checkpoint.offset > self.model.end().offset => {
                return self.reset(checkpoint);
            }
            None if end < start.offset && self.model.durable_end < start.offset => {
                self.check_start()?;
                return self.reset(start);
            }
            _ => {}
        }

        // The model loses those unsynced entries that the log has lost.
        let kept_end = end.max(self.model.durable_end);
        self.model.entries.retain(|entry| entry.end <= kept_end);
        self.model.trimmed = self.model.trimmed.min(self.model.end().offset);
        Ok(())
    }

    fn compare(&self) -> Checked {
        let log = self.log();
        self.check_start()?;
        check_equal(End, "end()", log.end(), self.model.end().offset)?;
        check_equal(Checkpoint, "checkpoint()", log.checkpoint(), self.model.checkpoint)?;

        let mut next = log.start().offset;
        let entries =
            &self.model.entries[self.model.entries.partition_point(|entry| entry.end <= next)..];
        for (index, entry) in entries.iter().enumerate() {
            // The first read covers the whole log, and the others cover each entry and gap.
            let max_bytes = if index == 0 { usize::MAX } else { SMALL_READ_BYTES };
            for (from, max_bytes) in [(next, max_bytes), (entry.end - 1, 1)] {
                self.check_read(from, max_bytes, &entries[index..])?;

                // In a gap at the start, a log need not know the epoch.
                if index > 0 || from >= entry.offset {
                    let call = format!("epoch_at({from})");
                    check_equal(
                        Epochs,
                        &call,
                        log.epoch_at(from),
                        self.model.entries.epoch_at(from),
                    )?;
                }
            }
            next = entry.end;
        }
        Ok(())
    }

    fn check_start(&self) -> Checked {
        let start = self.log().start();
        let problem = if start.offset > self.model.trimmed {
            format!("only the entries before {} were trimmed", self.model.trimmed)
        } else if self.model.positions().all(|position| position != start) {
            "that is neither the end of an entry nor the position of the last reset".to_owned()
        } else {
            return Ok(());
        };
        Err(Violation::new(Start, format!("the log starts at {start}, but {problem}")))
    }

    fn check_read(&self, from: Offset, max_bytes: usize, expected: &[LogEntry]) -> Checked {
        let call = format!("read({from}, {max_bytes})");
        let found = self.log().read(from, max_bytes);
        let found =
            found.map_err(|error| Violation::new(CallsSucceed, format!("{call}: {error}")))?;

        let equal =
            found.iter().zip(expected).take_while(|(found, expected)| found == expected).count();
        let bytes: usize = found.iter().rev().skip(1).map(|entry| entry.data.len()).sum();
        let problem = if found.is_empty() || equal < found.len() {
            let [found, expected] = [&found[equal..], &expected[equal..]]
                .map(|rest| describe(&rest[..rest.len().min(1)]));
            if found == expected {
                format!("{found}, but with other data")
            } else {
                format!("{found} instead of {expected}")
            }
        } else if bytes > max_bytes.saturating_add(READ_TOLERANCE_BYTES) {
            format!("{} entries with more than {bytes} bytes", found.len())
        } else {
            return Ok(());
        };
        Err(Violation::new(Entries, format!("{call} returns {problem}")))
    }

    fn log(&self) -> &L {
        self.log.as_ref().expect("a case begins with an opening")
    }

    fn call(&mut self, text: String, call: impl FnOnce(&mut L) -> io::Result<()>) -> Checked {
        self.calls.push(text);
        call(self.log.as_mut().expect("a case begins with an opening"))
            .map_err(|error| Violation::new(CallsSucceed, error))
    }
}

fn is_not_implemented(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|source| source.is::<ResetNotImplemented>())
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.index(choices.len())]
}

fn random_size(rng: &mut Rng) -> usize {
    if rng.one_in(MEDIUM_RARITY) {
        return MEDIUM_ENTRY_BYTES;
    }
    rng.index(MAX_SMALL_ENTRY_PATTERNS) * PATTERN_BYTES
}

fn random_entry(rng: &mut Rng, after: LogPosition, has_gaps: bool, bytes: usize) -> LogEntry {
    let offset = after.offset + if has_gaps && rng.one_in(5) { GAP_OFFSETS } else { 0 };
    let end = offset + pick(rng, &OFFSET_COUNTS);
    let epoch = after.last_epoch.map_or(0, |epoch| epoch.0) + pick(rng, &EPOCH_INCREMENTS);

    // The last three bytes break a log that treats its data as text.
    let pattern = [&rng.uuid().as_bytes()[..], b"\xff\n\0"].concat();
    let data = pattern.repeat(bytes / PATTERN_BYTES);
    LogEntry { offset, end, epoch: LeaderEpoch(epoch), data: data.into() }
}

fn describe(entries: &[LogEntry]) -> String {
    let listed = entries.iter().take(4).map(|LogEntry { offset, end, epoch, data }| {
        format!("{offset}..{end} of epoch {epoch} with {} bytes", data.len())
    });
    let listed = listed.collect::<Vec<_>>().join(", ");
    match entries.len() {
        0 => "nothing".to_owned(),
        1..=4 => listed,
        count => format!("{listed}, and {} more", count - 4),
    }
}

fn check_equal<T: Debug + PartialEq>(
    property: ReplicaLogProperty,
    call: &str,
    found: T,
    expected: T,
) -> Checked {
    if found != expected {
        return Err(Violation::new(
            property,
            format!("{call} returns {found:?} instead of {expected:?}"),
        ));
    }
    Ok(())
}
