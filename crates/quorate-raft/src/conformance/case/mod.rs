//! Runs one sequence of calls on a storage and on the model.

mod damage;

use std::error::Error;

use quorate_types::{Epoch, Offset, Rng, Violation, catch_panic};

pub(super) use self::damage::DamagedFile;
use super::RaftStorageProperty::{self, CallsSucceed, Election, Log, Snapshot};
use super::values::{random_batch, random_election, random_snapshot};
use crate::{MemoryRaftStorage, RaftBatch, RaftPayload, RaftStorage};

type Checked<T = ()> = Result<T, Violation<RaftStorageProperty>>;
type Open<'a, S> = &'a mut dyn FnMut() -> Result<S, Box<dyn Error + Send + Sync>>;

/// The arguments follow from the seed and the model, so a step is valid in any sequence.
#[derive(Clone, Copy)]
pub(super) struct Step {
    action: Action,
    seed: u64,
}

#[derive(Clone, Copy)]
enum Action {
    SaveElection,
    Append,
    Truncate,
    Compact,
    InstallSnapshot,
    ReadBatch,
    ReadAll,
    Sync,
    Reopen,
}

impl Step {
    pub fn random(rng: &mut Rng) -> Step {
        let action = match rng.below(28) {
            0..=3 => Action::SaveElection,
            4..=11 => Action::Append,
            12..=14 => Action::Truncate,
            15..=16 => Action::Compact,
            17 => Action::InstallSnapshot,
            18..=19 => Action::ReadBatch,
            20..=22 => Action::ReadAll,
            23..=25 => Action::Sync,
            _ => Action::Reopen,
        };
        Step { action, seed: rng.next_u64() }
    }
}

pub(super) struct Case<'a, S: RaftStorage> {
    open: Open<'a, S>,
    new_payload: fn(Vec<u8>) -> S::Payload,
    storage: Option<S>,
    model: MemoryRaftStorage<S::Payload>,
    snapshot_end: Offset,
    epoch: Epoch,

    /// What a reopening may find, because the later changes were not synced.
    earlier_elections: Vec<Option<Vec<u8>>>,
    durable_end: Offset,

    calls: Vec<String>,
}

impl<'a, S: RaftStorage<Payload: Clone + PartialEq>> Case<'a, S> {
    pub fn run(
        open: Open<'a, S>,
        new_payload: fn(Vec<u8>) -> S::Payload,
        steps: &[Step],
    ) -> Checked {
        Case::run_calls(open, new_payload, |case| {
            steps.iter().try_for_each(|step| case.run_step(*step))?;
            case.read_all()?;
            case.sync()?;
            case.reopen()
        })
    }

    /// Opens a new storage for `calls`, and lists the calls in a violation.
    fn run_calls(
        open: Open<'a, S>,
        new_payload: fn(Vec<u8>) -> S::Payload,
        calls: impl FnOnce(&mut Self) -> Checked,
    ) -> Checked {
        let mut case = Case {
            open,
            new_payload,
            storage: None,
            model: MemoryRaftStorage::default(),
            snapshot_end: Offset::ZERO,
            epoch: Epoch(1),
            earlier_elections: Vec::new(),
            durable_end: Offset::ZERO,
            calls: Vec::new(),
        };

        let result = catch_panic(|| case.reopen().and_then(|()| calls(&mut case)));
        let result = result.unwrap_or_else(|panic| Err(Violation::new(CallsSucceed, panic)));
        result.map_err(|violation| Violation { case: case.calls.join("\n"), ..violation })
    }

    fn run_step(&mut self, step: Step) -> Checked {
        let rng = &mut Rng::new(step.seed);
        match step.action {
            Action::SaveElection => self.save_election(rng),
            Action::Append if rng.one_in(100) => self.append_large_and_reopen(rng),
            Action::Append => self.append(rng),
            Action::Truncate => self.truncate(self.random_boundary(rng)),
            Action::Compact => {
                self.sync()?;
                let end = self.random_boundary(rng);
                self.save_snapshot(rng, end, self.snapshot_end)
            }
            Action::InstallSnapshot => {
                let end = self.random_boundary(rng) + [1, 1, 90, 65_000, 1 << 32][rng.index(5)];
                self.truncate(end)?;
                self.save_snapshot(rng, end, end)
            }

            Action::ReadBatch => {
                let from = self.random_boundary(rng) + rng.below(2) as i64;
                self.calls.push(format!("read_batch({from})"));
                self.compare_batch(from).map(drop)
            }
            Action::ReadAll => self.read_all(),
            Action::Sync => self.sync(),
            Action::Reopen => self.reopen(),
        }
    }

    fn save_election(&mut self, rng: &mut Rng) -> Checked {
        let election = random_election(rng);
        self.earlier_elections.push(self.model.election.replace(election.clone()));
        self.epoch.0 += [0, 0, 1, 70_000][rng.index(4)];

        self.calls.push(format!("save_election({} bytes)", election.len()));
        self.call(|storage| storage.save_election(&election))
    }

    fn append(&mut self, rng: &mut Rng) -> Checked {
        let count = if rng.one_in(60) { 300 } else { 1 + rng.index(4) };
        let mut batches = Vec::new();
        for _ in 0..count {
            self.epoch.0 += i32::from(rng.one_in(5));
            let batch = random_batch(rng, self.end(), self.epoch, self.new_payload);
            self.model.log.insert(batch.base, batch.clone());
            batches.push(batch);
        }

        let listed = batches.iter().take(4).map(describe).collect::<Vec<_>>().join(", ");
        let more = if count > 4 { format!(", and {} more", count - 4) } else { String::new() };
        self.calls.push(format!("append({listed}{more})"));
        self.call(|storage| storage.append(&batches))
    }

    /// A batch can be larger than a fetch, and than what a recovery takes for a torn length.
    fn append_large_and_reopen(&mut self, rng: &mut Rng) -> Checked {
        let payload = (self.new_payload)(rng.uuid().as_bytes().repeat(100_000));
        self.append_batch(RaftBatch::data(self.end(), 1, self.epoch, payload))?;
        self.sync()?;
        self.reopen()
    }

    fn append_batch(&mut self, batch: RaftBatch<S::Payload>) -> Checked {
        self.model.log.insert(batch.base, batch.clone());
        self.calls.push(format!("append({})", describe(&batch)));
        self.call(|storage| storage.append(&[batch]))
    }

    /// Raft appends nothing until a truncation is durable.
    fn truncate(&mut self, end: Offset) -> Checked {
        let Ok(()) = self.model.truncate(end);
        self.calls.push(format!("truncate({end})"));
        self.call(|storage| storage.truncate(end))?;
        self.compare_batch(end)?;
        self.sync()
    }

    fn save_snapshot(&mut self, rng: &mut Rng, end: Offset, log_start: Offset) -> Checked {
        let snapshot = random_snapshot(rng);
        self.calls.push(format!("save_snapshot({} bytes)", snapshot.len()));
        self.call(|storage| storage.save_snapshot(&snapshot))?;

        self.model.snapshot = Some(snapshot);
        self.snapshot_end = end;
        self.sync()?;
        self.delete_before(log_start)
    }

    fn delete_before(&mut self, start: Offset) -> Checked {
        let Ok(()) = self.model.delete_before(start);
        self.calls.push(format!("delete_before({start})"));
        self.call(|storage| storage.delete_before(start))
    }

    fn sync(&mut self) -> Checked {
        self.earlier_elections.clear();
        self.durable_end = self.end();
        self.calls.push("sync()".into());
        self.call(S::sync)
    }

    fn open_storage(&mut self) -> Checked {
        self.calls.push(
            if self.storage.take().is_some() { "drop, and open again" } else { "open" }.into(),
        );
        self.storage = Some(
            (self.open)().map_err(|error| Violation::new(CallsSucceed, format!("{error:#}")))?,
        );
        Ok(())
    }

    fn reopen(&mut self) -> Checked {
        self.open_storage()?;

        // The model loses those unsynced changes that the storage has lost.
        let election = self.call(S::read_election)?;
        if self.earlier_elections.contains(&election) {
            self.model.election = election;
        }
        for base in
            self.model.log.range(self.durable_end..).map(|(base, _)| *base).collect::<Vec<_>>()
        {
            if self.call(|storage| storage.read_batch(base))?.is_none() {
                let Ok(()) = self.model.truncate(base);
            }
        }

        self.sync()?;
        self.compare(self.snapshot_end)?;
        self.delete_before(self.snapshot_end)
    }

    fn read_all(&mut self) -> Checked {
        self.calls.push("read everything".into());
        self.compare(Offset::ZERO)
    }

    fn compare(&mut self, mut from: Offset) -> Checked {
        let describe = |bytes: &Vec<u8>| format!("{} bytes", bytes.len());

        let found = self.call(S::read_election)?;
        if found != self.model.election {
            let difference = difference([&found, &self.model.election], describe);
            return Err(Violation::new(Election, format!("read_election returns {difference}")));
        }

        let found = self.call(S::read_snapshot)?;
        if found != self.model.snapshot {
            let difference = difference([&found, &self.model.snapshot], describe);
            return Err(Violation::new(Snapshot, format!("read_snapshot returns {difference}")));
        }

        while let Some(end) = self.compare_batch(from)? {
            from = end;
        }
        Ok(())
    }

    /// Returns the end of the batch, if there is one.
    fn compare_batch(&mut self, from: Offset) -> Checked<Option<Offset>> {
        let found = self.call(|storage| storage.read_batch(from))?;
        let Ok(expected) = self.model.read_batch(from);
        if found != expected {
            let difference = difference([&found, &expected], describe);
            return Err(Violation::new(Log, format!("read_batch({from}) returns {difference}")));
        }
        Ok(found.map(|batch| batch.end))
    }

    fn call<T>(&mut self, call: impl FnOnce(&mut S) -> Result<T, S::Error>) -> Checked<T> {
        let result = call(self.storage.as_mut().expect("a case begins with an opening"));
        result.map_err(|error| Violation::new(CallsSucceed, format!("{:#}", error.into())))
    }

    fn end(&self) -> Offset {
        let last = self.model.log.range(self.snapshot_end..).next_back();
        last.map_or(self.snapshot_end, |(_, batch)| batch.end)
    }

    /// The end of the snapshot, or of a batch after it.
    fn random_boundary(&self, rng: &mut Rng) -> Offset {
        let ends = self.model.log.range(self.snapshot_end..).map(|(_, batch)| batch.end);
        let boundaries: Vec<_> = ends.chain([self.snapshot_end]).collect();
        boundaries[rng.index(boundaries.len())]
    }
}

fn describe<P: RaftPayload>(batch: &RaftBatch<P>) -> String {
    let RaftBatch { base, end, epoch, control_records, payload } = batch;
    match control_records.len() {
        0 => format!("{base}..{end} of epoch {epoch} with {} bytes", payload.message_bytes()),
        count => format!("{base}..{end} of epoch {epoch} with {count} control record(s)"),
    }
}

fn difference<T>(values: [&Option<T>; 2], describe: impl Fn(&T) -> String) -> String {
    match values.map(|value| value.as_ref().map_or("nothing".into(), &describe)) {
        [found, expected] if found == expected => format!("{found}, but with another content"),
        [found, expected] => format!("{found} instead of {expected}"),
    }
}
