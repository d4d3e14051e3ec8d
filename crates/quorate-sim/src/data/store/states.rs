//! Gives each replica a state, and checks that every state equals a replay of its log's history.
//!
//! The state is a digest of all its commands, and each reply is the digest after that command.

use std::any::Any;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_broker::replicas::{LogPosition, ReplicaLog};
use quorate_metadata::PartitionId;
use quorate_store::{
    AnyState, CheckpointWriter, Entry, Freshness, StateConfig, StateFactory, StateRead, StoreError,
    StoreRequest, StoreResponse, Token,
};
use quorate_types::{NodeId, Offset, Rng};

use super::driver::SentRequest;
use super::reads::SentRead;
use super::user_states::{UserRun, UserState};
use super::{Store, WRITE_HEADER_BYTES};
use crate::data::invariants::violation;
use crate::data::simulation::DataSimulation;
use crate::kafka::driver::Workload;
use crate::violation::CheckResult;

const REPLAY: &str = "a reply or a read shows the state that a replay of the log gives";
const FRESH: &str = "a read of a state sees each command that its freshness demands";
const NO_ALARM: &str = "a state with the right program differs from no receipt";
const ALL_RUN: &str = "each replica has its state and a checkpoint after the faults";

/// Makes the next so many calls of a node's states fail.
pub(super) type StateFaults = Arc<AtomicU64>;

fn fail_sometimes(faults: &StateFaults) -> io::Result<()> {
    match faults.try_update(Ordering::Relaxed, Ordering::Relaxed, |count| count.checked_sub(1)) {
        Ok(_) => Err(io::Error::other("a simulated fault")),
        Err(_) => Ok(()),
    }
}

fn add(digest: u64, data: &[u8]) -> u64 {
    data.iter().fold(digest, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3).wrapping_add(1)
    })
}

struct Digest {
    value: u64,
    program: Program,
    of_user: Option<UserState>,
}

/// What the states of one process have in common.
#[derive(Clone)]
struct Program {
    faults: StateFaults,
    /// Not 0 in another program, whose digests differ.
    salt: u64,
    user: Option<Arc<UserRun>>,
}

impl AnyState for Digest {
    fn apply(&mut self, command: &Entry) -> io::Result<Bytes> {
        // A state that is used after its error has applied the command twice.
        self.value = add(self.value ^ self.program.salt, &command.data);
        fail_sometimes(&self.program.faults)?;
        let of_user = self.of_user.as_mut().map(|state| state.apply(command)).transpose()?;
        Ok([&self.value.to_be_bytes(), &of_user.unwrap_or_default()[..]].concat().into())
    }

    fn checkpoint(&mut self) -> io::Result<CheckpointWriter> {
        let (digest, faults) = (self.value, self.program.faults.clone());
        let of_user = self.of_user.as_mut().map(UserState::checkpoint).transpose()?;
        Ok(Box::new(move |writer: &mut dyn Write| {
            // A job that writes nothing must not replace a good checkpoint.
            if fail_sometimes(&faults).is_err() {
                return Ok(());
            }
            writer.write_all(&digest.to_be_bytes())?;
            of_user.map_or(Ok(()), |job| job(writer))
        }))
    }
}

impl StateFactory for Program {
    fn restore(
        &self,
        directory: &Path,
        mut checkpoint: Option<&mut dyn Read>,
    ) -> io::Result<Box<dyn AnyState>> {
        let mut bytes = [0; 8];
        checkpoint.as_mut().map_or(Ok(()), |reader| reader.read_exact(&mut bytes))?;
        fail_sometimes(&self.faults)?;
        let of_user =
            self.user.as_ref().map(|run| run.restore(directory, checkpoint)).transpose()?;
        Ok(Box::new(Digest { value: u64::from_be_bytes(bytes), program: self.clone(), of_user }))
    }
}

/// The limits of a run's checkpoints: their least size, and their least interval.
pub(super) fn random_limits(rng: &mut Rng) -> (u64, Duration) {
    ([1, 2000, 10_000][rng.index(3)], Duration::from_millis([20, 300][rng.index(2)]))
}

impl DataSimulation<Store> {
    pub(super) fn state_config(&mut self, broker: NodeId) -> Option<StateConfig> {
        let limits = self.store.checkpoint_limits?;
        let mut config = StateConfig::new(Program {
            faults: self.store.state_faults.entry(broker).or_default().clone(),
            salt: self.store.other_programs.contains(&broker).into(),
            user: self.store.user.clone(),
        });
        (config.min_checkpoint_bytes, config.min_checkpoint_interval) = limits;
        Some(config)
    }

    /// Sometimes fails the next call of a node's states, in addition to the next fault.
    pub(in crate::data) fn fail_state_at_random(&mut self) {
        if self.store.has_states() && self.nodes.rng.one_in(6) {
            let broker = self.random_broker();
            self.nodes.note(Some(broker), || "fails the next call of a state");
            self.store.state_faults.entry(broker).or_default().store(1, Ordering::Relaxed);
        }
    }

    /// The digest of the commands up to a token, from the entries that the leaders have appended.
    fn replay(&mut self, token: Option<Token>) -> Option<u64> {
        let Some(Token { partition, offset, epoch }) = token else {
            return Some(0);
        };
        let archive = self.archives.get(&partition)?;
        let mut position = LogPosition { offset: offset + 1, last_epoch: Some(epoch) };
        let mut missing = Vec::new();
        let mut digest = 0;
        while let Some(epoch) = position.last_epoch {
            if let Some(known) = self.store.digests.get(&(partition, position.offset - 1, epoch)) {
                digest = *known;
                break;
            }
            missing.push(archive.get(epoch, position.offset - 1)?);
            position = archive.position_before(epoch, position.offset - 1)?;
        }

        for entry in missing.into_iter().rev() {
            digest = add(digest, entry.data.get(WRITE_HEADER_BYTES..).unwrap_or_default());
            self.store.digests.insert((partition, entry.offset, entry.epoch), digest);
        }
        Some(digest)
    }

    pub(super) fn check_digest(
        &mut self,
        broker: NodeId,
        id: PartitionId,
        token: Option<Token>,
        digest: &[u8],
    ) -> CheckResult {
        if self.replay(token).is_none_or(|expected| !digest.starts_with(&expected.to_be_bytes())) {
            return Err(violation(REPLAY, id, format!("{broker} has {digest:?} at {token:?}")));
        }
        Ok(())
    }

    pub(super) fn read_state(&mut self, read: SentRead) {
        let digest = Arc::new(AtomicU64::new(0));
        let result = digest.clone();
        let function = StateRead::new(move |state| {
            let state = (state as &dyn Any).downcast_ref::<Digest>();
            result.store(state.map_or(0, |state| state.value), Ordering::Relaxed);
        });
        let request = StoreRequest::ReadState(read.freshness, function);
        self.submit(read.broker, read.partition, request, SentRequest::State(read, digest));
    }

    pub(super) fn on_state_response(
        &mut self,
        read: SentRead,
        digest: u64,
        result: Result<StoreResponse, StoreError>,
    ) -> CheckResult {
        let SentRead { broker, partition: id, freshness, .. } = read;
        let Ok(StoreResponse::StateRead(last)) = result else {
            return self.on_read_response(read, result);
        };
        self.check_digest(broker, id, last, &digest.to_be_bytes())?;
        self.nodes.history.add_to_hash(digest);

        let is_bypassed = read.led_epoch.is_some_and(|led| self.is_bypassed(broker, id, led));
        let demanded = match freshness {
            Freshness::After(token) => Some(token),
            Freshness::Latest if !is_bypassed => self.latest_commit_before(read),
            _ => None,
        };
        let archive = &self.archives[&id];
        let has_seen = |token: Token| last.is_some_and(|last| archive.precedes(token, last));
        match demanded.filter(|token| !has_seen(*token)) {
            Some(token) => {
                Err(violation(FRESH, id, format!("{read:?} sees {last:?}, not {token:?}")))
            }
            None => Ok(()),
        }
    }

    /// Call this method after the work of a state.
    pub(super) fn check_states(&self, broker: NodeId) -> CheckResult {
        self.store.user.as_ref().map_or(Ok(()), |run| run.check())?;
        let process = self.store.processes.get(&broker);
        let process = process.filter(|_| !self.store.other_programs.contains(&broker));
        let mut all = process.into_iter().flat_map(|it| it.replicas.progress(Duration::ZERO));
        match all.find(|replica| replica.state.as_ref().is_some_and(|state| state.has_differed)) {
            Some(replica) => Err(violation(NO_ALARM, replica.partition, format!("on {broker}"))),
            None => Ok(()),
        }
    }

    /// Some or all nodes start with another program, and later with the right one again. No command
    /// arrives meanwhile, so every read must show what the right program has replied.
    pub(in crate::data) fn run_other_programs(&mut self) -> CheckResult {
        if !self.store.has_states() || self.store.user.is_some() {
            return Ok(());
        }
        self.set_producers_paused(false);
        self.run_for(Duration::from_millis(500))?;
        self.set_producers_paused(true);
        self.run_for(self.nodes.cluster.spec.session_timeout * 3)?;
        self.wait_for_responses()?;
        self.wait_for_states()?;
        self.run_for(Duration::from_millis(500))?;

        let mut nodes = self.shuffled_brokers();
        nodes.truncate(1 + self.nodes.rng.index(nodes.len()));
        for is_other in [true, false] {
            self.stop_in_any_way(&nodes)?;
            self.store.other_programs = nodes.iter().copied().filter(|_| is_other).collect();
            self.nodes.note(None, || format!("{nodes:?} start; another program: {is_other}"));
            self.nodes.start_all()?;
            self.read_states_for(Duration::from_secs(3))?;

            // One node with the right program is enough for all.
            if !is_other || nodes.len() < self.brokers().len() {
                self.expect_within(ALL_RUN, Duration::from_secs(70), Self::is_in_sync)?;
                self.wait_for_states()?;
            }
        }
        Ok(())
    }

    fn read_states_for(&mut self, time: Duration) -> CheckResult {
        let until = self.nodes.now + time;
        while self.nodes.now < until {
            self.read_all_states();
            self.run_for(Duration::from_millis(20))?;
        }
        Ok(())
    }

    fn read_all_states(&mut self) {
        for id in self.partitions.clone() {
            for broker in Vec::from_iter(self.store.processes.keys().copied()) {
                let read = self.new_read(broker, id, Freshness::Any, Offset::ZERO);
                self.read_state(read);
            }
        }
    }

    /// The logs are equal, and the producers are paused.
    pub(in crate::data) fn wait_for_states(&mut self) -> CheckResult {
        if !self.store.has_states() {
            return Ok(());
        }
        self.wait_until(ALL_RUN, |this| {
            let mut is_done = true;
            for process in this.store.processes.values() {
                for progress in process.replicas.progress(Duration::ZERO) {
                    let id = progress.partition;
                    if !this.partitions.contains(&id) || this.waits_for_dead_broker(id) {
                        continue;
                    }
                    let start = process.replicas.with_replica(id, |replica| replica.log().start());
                    let state = progress.state.expect("the node has states");
                    let is_complete =
                        start.is_some_and(|start| start.offset <= state.checkpoint_end);
                    is_done &= is_complete && state.applied >= Some(progress.high_watermark);
                }
            }
            Ok(is_done)
        })?;

        self.read_all_states();
        self.run_for(Duration::from_millis(50))
    }
}
