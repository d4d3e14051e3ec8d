//! A case that changes one bit in the file of a storage.

use std::io;

use quorate_types::{Offset, Rng, Violation, catch_panic};

use super::{Case, Checked, Open};
use crate::conformance::RaftStorageProperty::{CallsSucceed, DamageIsReported};
use crate::{RaftBatch, RaftStorage};

pub(in crate::conformance) struct DamagedFile<'a> {
    pub read: &'a mut dyn FnMut() -> io::Result<Vec<u8>>,
    pub write: &'a mut dyn FnMut(&[u8]) -> io::Result<()>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Moment {
    AfterStop,
    AfterKill,
    WhileOpen,
}

impl<'a, S: RaftStorage<Payload: Clone + PartialEq>> Case<'a, S> {
    pub fn run_with_damage(
        open: Open<'a, S>,
        new_payload: fn(Vec<u8>) -> S::Payload,
        file: DamagedFile<'_>,
        seed: u64,
    ) -> Checked {
        let rng = &mut Rng::new(seed);
        let moment = [Moment::AfterStop, Moment::AfterKill, Moment::WhileOpen][seed as usize % 3];
        let unchecked = |error| Violation::unchecked(DamageIsReported, error);

        Case::run_calls(open, new_payload, |case| {
            case.save_election(rng)?;
            case.save_snapshot(rng, Offset::ZERO, Offset::ZERO)?;
            case.append_and_sync(rng)?;
            let earlier_election = case.model.election.clone();
            let earlier_bytes = (file.read)().map_err(unchecked)?;
            case.save_election(rng)?;
            case.append_and_sync(rng)?;

            // A killed process leaves the file as it is after the sync.
            match moment {
                Moment::AfterStop => case.storage = None,
                Moment::AfterKill => {}
                Moment::WhileOpen => case.open_storage()?,
            }
            let mut bytes = (file.read)().map_err(unchecked)?;
            case.storage.take_if(|_| moment == Moment::AfterKill);

            // Every other case hits what the last sync has written, which a recovery may undo.
            let position = choose_position(rng, &bytes, &earlier_bytes, seed.is_multiple_of(2))
                .ok_or_else(|| unchecked(io::Error::other("the file is empty")))?;
            bytes[position] ^= 1 << rng.below(8);
            (file.write)(&bytes).map_err(unchecked)?;
            case.calls.push(format!("change byte {position} of the file ({moment:?})"));

            // An error or a panic stops the node, so only a wrong result is a violation.
            let result = catch_panic(|| match moment {
                Moment::WhileOpen => case.compare_known_batches(),
                _ => case.open_and_compare(earlier_election),
            });
            let _ = catch_panic(|| case.storage = None);
            match result {
                Ok(Err(violation)) if violation.property != CallsSucceed => {
                    Err(Violation { property: DamageIsReported, ..violation })
                }
                _ => Ok(()),
            }
        })
    }

    /// The payload is a large part of what is written, so that many cases hit it.
    fn append_and_sync(&mut self, rng: &mut Rng) -> Checked {
        let payload = (self.new_payload)((0..3_000).map(|_| rng.next_u64() as u8).collect());
        self.append_batch(RaftBatch::data(self.end(), 1, self.epoch, payload))?;
        self.sync()
    }

    /// `StoredRaft` notices altered bytes in the election state and the snapshot by their
    /// checksums. It cannot notice an intact but outdated state.
    fn open_and_compare(&mut self, earlier_election: Option<Vec<u8>>) -> Checked {
        self.open_storage()?;

        let election = self.call(S::read_election)?;
        if election.is_some() && election != earlier_election {
            self.model.election = election;
        }
        if let Some(snapshot) = self.call(S::read_snapshot)? {
            self.model.snapshot = Some(snapshot);
        }
        self.compare(Offset::ZERO)
    }

    /// A running `StoredRaft` knows where its batches begin, so it notices a missing one itself.
    fn compare_known_batches(&mut self) -> Checked {
        for base in self.model.log.keys().copied().collect::<Vec<_>>() {
            let found = self.call(|storage| storage.read_batch(base))?;
            if found.is_some_and(|batch| batch.base == base) {
                self.compare_batch(base)?;
            }
        }
        Ok(())
    }
}

/// A random position, if possible of a byte that has changed. Most zeros are unused space.
fn choose_position(
    rng: &mut Rng,
    bytes: &[u8],
    earlier: &[u8],
    prefers_new: bool,
) -> Option<usize> {
    let mut positions: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
    let is_new = |at: &usize| earlier.get(*at) != Some(&bytes[*at]);
    if prefers_new && positions.iter().any(is_new) {
        positions.retain(is_new);
    }
    (!positions.is_empty()).then(|| positions[rng.index(positions.len())])
}
