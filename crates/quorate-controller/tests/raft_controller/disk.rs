//! A storage whose power can fail at any write, and which then loses any of its unsynced parts.
//! A sync can also fail once, and lose all of them.

use std::cell::RefCell;
use std::convert::Infallible;
use std::rc::Rc;

use quorate_raft::{MemoryRaftStorage, RaftBatch, RaftStorage};
use quorate_types::{Offset, Rng};

pub const NO_POWER: &str = "no power";
pub const SYNC_FAILED: &str = "the sync has lost its data";

const ELECTION: usize = 0;
const SNAPSHOT: usize = 1;
const LOG: usize = 2;

type DiskResult<T = ()> = Result<T, &'static str>;

#[derive(Default)]
pub struct DiskState {
    written: [MemoryRaftStorage; 3],
    durable: [MemoryRaftStorage; 3],
    pub writes_until_failure: Option<u64>,
    pub fails_next_sync: bool,
    /// The defect that the test must find.
    pub skips_syncs: bool,
}

/// Clones share their content, so a disk outlives its node.
#[derive(Clone, Default)]
pub struct Disk(pub Rc<RefCell<DiskState>>);

impl Disk {
    pub fn restore_power(&self, rng: &mut Rng) {
        let mut state = self.0.borrow_mut();
        (state.writes_until_failure, state.fails_next_sync) = (None, false);

        // Without syncs, parts of different ages would hide the lost records behind a refused
        // start.
        for part in [ELECTION, SNAPSHOT, LOG] {
            if state.skips_syncs || rng.one_in(2) {
                state.written[part] = state.durable[part].clone();
            }
        }
    }

    /// A copy without the unsynced parts.
    pub fn after_power_failure(&self) -> Disk {
        let durable = self.0.borrow().durable.clone();
        let state = DiskState { written: durable.clone(), durable, ..DiskState::default() };
        Disk(Rc::new(RefCell::new(state)))
    }

    pub fn has_durably(&self, batch: &RaftBatch<Vec<u8>>) -> bool {
        let Ok(stored) = self.0.borrow_mut().durable[LOG].read_batch(batch.base);
        stored.as_ref() == Some(batch)
    }

    /// All that was written, synced or not.
    pub fn content(&self) -> [MemoryRaftStorage; 3] {
        self.0.borrow().written.clone()
    }

    fn read<T>(
        &self,
        part: usize,
        call: impl FnOnce(&mut MemoryRaftStorage) -> Result<T, Infallible>,
    ) -> DiskResult<T> {
        let Ok(value) = call(&mut self.0.borrow_mut().written[part]);
        Ok(value)
    }

    fn write(
        &self,
        part: usize,
        call: impl FnOnce(&mut MemoryRaftStorage) -> Result<(), Infallible>,
    ) -> DiskResult {
        if let Some(left) = &mut self.0.borrow_mut().writes_until_failure {
            *left = left.checked_sub(1).ok_or(NO_POWER)?;
        }
        self.read(part, call)
    }
}

impl RaftStorage for Disk {
    type Payload = Vec<u8>;
    type Error = &'static str;

    fn read_election(&mut self) -> DiskResult<Option<Vec<u8>>> {
        self.read(ELECTION, |part| part.read_election())
    }

    fn save_election(&mut self, election: &[u8]) -> DiskResult {
        self.write(ELECTION, |part| part.save_election(election))
    }

    fn read_snapshot(&mut self) -> DiskResult<Option<Vec<u8>>> {
        self.read(SNAPSHOT, |part| part.read_snapshot())
    }

    fn save_snapshot(&mut self, snapshot: &[u8]) -> DiskResult {
        self.write(SNAPSHOT, |part| part.save_snapshot(snapshot))
    }

    fn read_batch(&mut self, from: Offset) -> DiskResult<Option<RaftBatch<Vec<u8>>>> {
        self.read(LOG, |part| part.read_batch(from))
    }

    fn append(&mut self, batches: &[RaftBatch<Vec<u8>>]) -> DiskResult {
        self.write(LOG, |part| part.append(batches))
    }

    fn truncate(&mut self, end: Offset) -> DiskResult {
        self.write(LOG, |part| part.truncate(end))
    }

    fn delete_before(&mut self, start: Offset) -> DiskResult {
        self.write(LOG, |part| part.delete_before(start))
    }

    fn sync(&mut self) -> DiskResult {
        self.write(LOG, |part| part.sync())?;

        let mut state = self.0.borrow_mut();
        if std::mem::take(&mut state.fails_next_sync) {
            state.written = state.durable.clone();
            return Err(SYNC_FAILED);
        }
        if !state.skips_syncs {
            state.durable = state.written.clone();
        }
        Ok(())
    }
}
