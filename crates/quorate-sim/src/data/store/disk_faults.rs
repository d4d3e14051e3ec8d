//! Outages in which disks lie: flipped bits, unreadable bytes, cut and deleted files, and restores.
//!
//! Each story lies outside the blind spot of the watermarks, and all but one leave a good copy of
//! every acknowledged entry. So no write may be lost, no election may raise an alarm, and the
//! partitions return without an operator.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use quorate_broker::replicas::ReplicaLog;
use quorate_metadata::PartitionId;
use quorate_storage::vfs::{MemVfs, OpenMode, Vfs};
use quorate_types::NodeId;

use super::Store;
use crate::data::invariants::violation;
use crate::data::simulation::DataSimulation;
use crate::kafka::driver::Workload;
use crate::kafka::faults::cut_power;
use crate::violation::{CheckResult, InvariantViolation};

const RETURNS: &str = "a partition returns without an operator if its watermarks prove a log";
const MENDED: &str = "each replica becomes whole if every entry has a good copy";
const NO_FALSE_ALARM: &str = "an election that is proven to lose nothing raises no alarm";

/// The timeout of an election, in sessions.
pub(in crate::data) const TIMEOUT_SESSIONS: u32 = 2;

/// Longer than the blind spot, and than the pauses of the producers.
const QUIET_TIME: Duration = Duration::from_millis(500);

/// The scrub needs a few seconds to find a damaged entry, and the replica to give up on its peers.
const LASTING_DAMAGE_TIME: Duration = Duration::from_secs(12);

const JOURNAL_FLUSH_TIME: Duration = Duration::from_secs(3);

const MAX_RETURN_TIME: Duration = Duration::from_secs(20);

/// A segment, with the offset and the position of each entry.
struct SegmentFile {
    path: PathBuf,
    bytes: u64,
    entries: Vec<(i64, u64)>,
}

/// The segments of a log, in the order of their entries. Empty segments are left out.
fn segments_of(disk: &MemVfs, id: PartitionId) -> Vec<SegmentFile> {
    let mut segments = Vec::new();
    for (path, bytes) in disk.files() {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if !name.starts_with(&format!("{id}.")) || !name.ends_with(".segment") {
            continue;
        }

        // A record has its length and its checksum, and the first two records are the header.
        let next = |at: &usize| {
            Some(at + 8 + u32::from_be_bytes(*bytes.get(*at..)?.first_chunk()?) as usize)
        };
        let entries = std::iter::successors(Some(0), next).skip(2).map_while(|at| {
            Some((i64::from_be_bytes(*bytes.get(at + 8..)?.first_chunk()?), at as u64))
        });
        segments.push(SegmentFile { path, bytes: bytes.len() as u64, entries: entries.collect() });
    }
    segments.retain(|segment| !segment.entries.is_empty());
    segments.sort_by_key(|segment| segment.entries[0]);
    segments
}

fn flip_bit(disk: &MemVfs, path: &std::path::Path, position: u64, bit: u64) {
    let file = disk.open(path, OpenMode::Write).expect("the disk has no faults");
    let mut byte = [0];
    if file.read_at(position, &mut byte).is_ok() {
        let flipped = file.write_at(position, &[byte[0] ^ 1 << bit]).and_then(|()| file.sync());
        flipped.expect("the disk has no faults");
    }
}

fn cut_file(disk: &MemVfs, path: &std::path::Path, length: Option<u64>) {
    let result = match length {
        Some(length) => {
            disk.open(path, OpenMode::Write).and_then(|file| file.truncate(length).and(file.sync()))
        }
        None => disk.remove(path).and_then(|()| disk.sync_dir(path.parent().unwrap_or(path))),
    };
    result.expect("the disk has no faults");
}

impl DataSimulation<Store> {
    /// Runs one story, between two states in which all replicas are in sync.
    pub(in crate::data) fn run_disk_faults(&mut self) -> CheckResult {
        let alarms = self.invariants.unclean_elections();
        let brokers = self.shuffled_brokers();
        match self.nodes.rng.index(8) {
            0 => self.damage_running_replicas(&brokers)?,
            1 => self.damage_stopped_replicas(&brokers)?,
            2 => self.lose_machine_in_power_failure(&brokers)?,
            3 => self.hide_only_good_copy(&brokers)?,
            4 => self.fail_all_reads(&brokers)?,
            5 => self.cut_running_followers()?,
            6 => self.damage_all_copies(&brokers)?,
            _ => self.restore_two_disks(&brokers)?,
        }

        self.nodes.start_all()?;
        self.expect_writes()?;
        self.set_producers_paused(true);
        self.expect(MENDED, |this| {
            // The checks have read the logs, which makes a replica aware of its damage.
            this.brokers().into_iter().for_each(|broker| this.wake_store(broker));
            this.is_in_sync()
        })?;
        self.store.damaged_disks.clear();
        self.check_all_logs()?;
        self.wait_for_states()?;

        if self.invariants.unclean_elections() > alarms {
            return Err(violation(NO_FALSE_ALARM, self.partitions[0], "or another partition"));
        }
        Ok(())
    }

    fn damage_running_replicas(&mut self, brokers: &[NodeId]) -> CheckResult {
        self.write_and_rest()?;
        let count = [1, 3][self.nodes.rng.index(2)];
        self.damage_different_entries(&brokers[..count]);
        self.run_for(QUIET_TIME)
    }

    /// The disks fail one after the other, so a peer may still supply an entry.
    fn fail_all_reads(&mut self, brokers: &[NodeId]) -> CheckResult {
        self.write_and_rest()?;
        self.set_producers_paused(false);
        for &broker in brokers {
            self.run_for(QUIET_TIME)?;
            self.nodes.note(Some(broker), || "cannot read its disk");
            self.note_damaged_disk(broker);
            self.brokers[&broker].files.fail_reads_of(Some(""));
        }
        self.run_for(Duration::from_secs(5))?;
        self.brokers.values().for_each(|broker| broker.files.fail_reads_of(None));
        self.run_for(QUIET_TIME)
    }

    /// Both followers lose their last byte, and have the only good copies of an earlier entry.
    fn cut_running_followers(&mut self) -> CheckResult {
        self.write_and_rest()?;
        for id in self.partitions.clone() {
            let leader = self.image().topics().partition(id).and_then(|state| state.leader);
            let mut damaged = BTreeSet::from([self.invariants.last_committed_offset(id).0]);
            for broker in self.brokers() {
                self.note_damaged_disk(broker);
                let disk = self.brokers[&broker].files.clone();
                if leader == Some(broker) {
                    self.damage_segment(broker, id, self.common_start(id), &mut damaged);
                } else if let Some(SegmentFile { path, bytes, .. }) = segments_of(&disk, id).pop() {
                    self.nodes.note(Some(broker), || format!("{} is cut", path.display()));
                    cut_file(&disk, &path, Some(bytes - 1));
                    self.invariants.on_replica_failed(id, broker);
                }
            }
        }
        self.expect_writes()
    }

    /// No replica can mend one entry until the operator restores it. The writes must go on
    /// meanwhile, also after a restart. A state trims the entry unless a retention keeps it.
    fn damage_all_copies(&mut self, brokers: &[NodeId]) -> CheckResult {
        self.write_and_rest()?;
        let id = self.partitions[0];
        let offset = self.invariants.last_committed_offset(id).0 - 1;
        let mut intact = Vec::new();
        for &broker in brokers {
            self.note_damaged_disk(broker);
            let disk = self.brokers[&broker].files.clone();
            for SegmentFile { path, entries, .. } in segments_of(&disk, id) {
                if let Some(&(_, position)) = entries.iter().find(|(at, _)| *at == offset) {
                    self.nodes.note(Some(broker), || format!("has damage at offset {offset}"));
                    let bytes = disk.read_all(&path, u64::MAX);
                    let byte = bytes.expect("the disk has no faults")[position as usize];
                    flip_bit(&disk, &path, position, 0);
                    intact.push((disk.clone(), path, position, byte));
                }
            }
        }
        self.run_for(LASTING_DAMAGE_TIME)?;

        if !self.store.has_states() {
            self.stop_in_any_way(brokers)?;
            self.nodes.start_all()?;
        }
        self.expect_writes()?;
        if !self.store.has_states() || self.store.retention_bytes.is_some() {
            for (disk, path, position, byte) in intact {
                let bytes = disk.read_all(&path, u64::MAX).unwrap_or_default();
                if bytes.get(position as usize) == Some(&(byte ^ 1)) {
                    flip_bit(&disk, &path, position, 0);
                }
            }
        }
        Ok(())
    }

    fn damage_stopped_replicas(&mut self, brokers: &[NodeId]) -> CheckResult {
        self.write_and_rest()?;
        self.stop_in_any_way(brokers)?;
        self.damage_different_entries(brokers);

        for &broker in brokers {
            self.nodes.start_if_stopped(broker)?;
            let time = self.fault_time();
            self.run_for(time)?;
        }
        Ok(())
    }

    /// The power fails either in the middle of writes, or before both survivors find damage.
    fn lose_machine_in_power_failure(&mut self, brokers: &[NodeId]) -> CheckResult {
        let survivors = &brokers[1..];
        let has_damage = self.nodes.rng.one_in(2);
        self.write_and_rest()?;
        if !has_damage {
            self.set_producers_paused(false);
            self.run_for(QUIET_TIME)?;
        }

        self.nodes.note(None, || format!("the power fails, and {} stays dead", brokers[0]));
        for id in self.nodes.replicas() {
            cut_power(self, id);
        }
        self.react_to_nodes()?;
        if has_damage {
            self.damage_different_entries(survivors);
        }

        for id in self.nodes.controllers().iter().chain(survivors) {
            self.nodes.start_if_stopped(*id)?;
        }
        self.expect_writes()
    }

    /// One replica lags, another one is damaged in any way, and the third stays away for long.
    fn hide_only_good_copy(&mut self, brokers: &[NodeId]) -> CheckResult {
        let [lagging, damaged, _] = *brokers else { unreachable!("a run has three brokers") };
        self.nodes.kill(lagging);
        self.write_and_rest()?;
        self.stop_in_any_way(brokers)?;

        self.note_damaged_disk(damaged);
        let disk = self.brokers[&damaged].files.clone();
        for (path, bytes) in disk.files().into_iter().filter(|(_, bytes)| !bytes.is_empty()) {
            let position = self.nodes.rng.below(bytes.len() as u64);
            match self.nodes.rng.index(8) {
                0 => flip_bit(&disk, &path, position, self.nodes.rng.below(8)),
                1 => cut_file(&disk, &path, Some(position)),
                2 => cut_file(&disk, &path, None),
                _ => continue,
            }
            self.nodes.note(Some(damaged), || format!("{} is damaged", path.display()));
        }
        self.start_for_longer_than_timeout(&brokers[..2])
    }

    fn restore_two_disks(&mut self, brokers: &[NodeId]) -> CheckResult {
        // A clean stop makes the snapshot's journal stale. If the third node has also trimmed those
        // entries, nobody can mend them, and the election waits for an operator.
        if self.store.retention_bytes.is_some() || self.store.has_states() {
            self.run_for(JOURNAL_FLUSH_TIME)?;
        }

        let restored = &brokers[..2];
        let snapshots = Vec::from_iter(restored.iter().map(|id| self.brokers[id].files.copy()));
        self.write_and_rest()?;
        self.run_for(self.nodes.cluster.spec.session_timeout * 2)?;

        // The intact node stops last. Nothing else could prove that it has all entries.
        self.stop_in_any_way(restored)?;
        self.stop_in_any_way(&brokers[2..])?;
        for (&broker, snapshot) in restored.iter().zip(snapshots) {
            self.nodes.note(Some(broker), || "is restored from a snapshot");
            self.note_damaged_disk(broker);
            self.brokers.entry(broker).and_modify(|state| state.files = snapshot);
        }
        self.start_for_longer_than_timeout(restored)
    }

    /// Damages one entry or segment of each partition on each broker, but no entry twice.
    fn damage_different_entries(&mut self, brokers: &[NodeId]) {
        for id in self.partitions.clone() {
            let common_start = self.common_start(id);
            let mut damaged = BTreeSet::new();
            for &broker in brokers {
                self.note_damaged_disk(broker);
                self.damage_segment(broker, id, common_start, &mut damaged);
            }
            if self.store.has_states() && brokers.len() == self.brokers.len() {
                self.damage_checkpoint(brokers[0], id);
            }
        }
    }

    /// An entry that another replica has trimmed may have no second copy.
    fn common_start(&self, id: PartitionId) -> i64 {
        let logs = self.brokers.values().map(|broker| segments_of(&broker.files, id));
        let starts = logs.map(|log| log.first().map_or(i64::MAX, |first| first.entries[0].0));
        starts.max().unwrap_or_default()
    }

    fn damage_checkpoint(&mut self, broker: NodeId, id: PartitionId) {
        let disk = self.brokers[&broker].files.clone();
        let name = format!("{id}.checkpoint");
        let Some((path, bytes)) = disk.files().into_iter().find(|(path, _)| path.ends_with(&name))
        else {
            return;
        };
        let position = self.nodes.rng.below(bytes.len() as u64);
        match self.nodes.rng.index(3) {
            0 => flip_bit(&disk, &path, position, 0),
            1 => cut_file(&disk, &path, Some(position)),
            _ => cut_file(&disk, &path, None),
        }
        self.nodes.note(Some(broker), || format!("{} is damaged", path.display()));
    }

    fn damage_segment(
        &mut self,
        broker: NodeId,
        id: PartitionId,
        common_start: i64,
        damaged: &mut BTreeSet<i64>,
    ) {
        let disk = self.brokers[&broker].files.clone();
        let is_running = self.store.processes.contains_key(&broker);
        let committed = self.invariants.last_committed_offset(id).0;
        let segments = segments_of(&disk, id);
        let rng = &mut self.nodes.rng;
        let number = rng.index(segments.len().max(1));
        let Some(SegmentFile { path, bytes, entries }) = segments.get(number) else {
            return;
        };
        let index = rng.index(entries.len());
        let (offset, position) = entries[index];
        let byte =
            position + rng.below(entries.get(index + 1).map_or(*bytes, |next| next.1) - position);

        // A running node cannot go on appending to a file that is cut.
        let may_cut = !is_running || number + 1 < segments.len();
        let kind = rng.index(if may_cut { 5 } else { 2 });
        let hit = [
            &entries[index..=index],
            &entries[index..=index],
            &entries[..1],
            &entries[index..],
            entries,
        ][kind];
        if hit
            .iter()
            .any(|(at, _)| !(common_start..=committed).contains(at) || damaged.contains(at))
        {
            return;
        }
        damaged.extend(hit.iter().map(|(at, _)| at));

        match kind {
            0 => flip_bit(&disk, path, byte, rng.below(8)),
            1 => disk.make_unreadable(path, byte, rng.one_in(2)).expect("the file exists"),
            2 => flip_bit(&disk, path, rng.below(entries[0].1), rng.below(8)),
            3 => cut_file(&disk, path, Some([position, byte][rng.index(2)])),
            _ => cut_file(&disk, path, None),
        }
        let fault =
            ["a flipped bit", "an unreadable byte", "a bad header", "a cut", "no file"][kind];
        self.nodes
            .note(Some(broker), || format!("has {fault} at offset {offset}: {}", path.display()));
    }

    fn note_damaged_disk(&mut self, broker: NodeId) {
        self.store.damaged_disks.insert(broker);
        self.partitions.iter().for_each(|id| self.invariants.on_replica_damaged(*id, broker));
        if let Some(state) = self.brokers.get_mut(&broker) {
            state.forget_log_ends();
            state.copied_ends.clear();
            state.process.iter_mut().for_each(|process| process.has_storage_fault = true);
        }
    }

    /// Shuts the brokers down, kills them, or cuts their power.
    pub(super) fn stop_in_any_way(&mut self, brokers: &[NodeId]) -> CheckResult {
        let kind = self.nodes.rng.index(3);
        for &broker in brokers {
            match kind {
                0 => self.nodes.shut_down(broker)?,
                1 => self.nodes.kill(broker),
                _ => cut_power(self, broker),
            }
        }
        self.run_for(self.nodes.cluster.spec.session_timeout * 2)?;
        self.expect("a broker stops", |this| {
            Ok(brokers.iter().all(|id| !this.store.processes.contains_key(id)))
        })
    }

    fn start_for_longer_than_timeout(&mut self, brokers: &[NodeId]) -> CheckResult {
        self.set_producers_paused(false);
        brokers.iter().try_for_each(|id| self.nodes.start_if_stopped(*id))?;
        self.run_for(self.nodes.cluster.spec.session_timeout * (TIMEOUT_SESSIONS + 3))
    }

    /// Afterwards, the watermarks of all running replicas cover their logs.
    pub(super) fn write_and_rest(&mut self) -> CheckResult {
        self.expect_writes()?;
        self.run_for(QUIET_TIME)?;
        self.set_producers_paused(true);
        self.run_for(QUIET_TIME)?;

        self.expect("the replicas learn what is committed", |this| {
            let is_committed = |broker: &NodeId, id: &PartitionId| {
                let replicas = &this.store.processes[broker].replicas;
                replicas.with_replica(*id, |it| it.high_watermark() == it.log().end()) == Some(true)
            };
            let mut running = this.store.processes.keys();
            Ok(running.all(|broker| this.partitions.iter().all(|id| is_committed(broker, id))))
        })?;
        self.run_for(QUIET_TIME)
    }

    /// The producers of a deleted topic stay paused.
    pub(super) fn set_producers_paused(&mut self, is_paused: bool) {
        for producer in &mut self.producers {
            producer.is_paused = is_paused || !self.partitions.contains(&producer.partition);
        }
    }

    fn expect_writes(&mut self) -> CheckResult {
        self.set_producers_paused(false);
        self.producers.iter_mut().for_each(|producer| producer.acknowledged = 0);
        self.expect(RETURNS, |this| {
            Ok(this.producers.iter().all(|it| it.is_paused || it.acknowledged > 0))
        })
    }

    pub(super) fn expect(
        &mut self,
        invariant: &'static str,
        is_reached: impl FnMut(&mut Self) -> Result<bool, InvariantViolation>,
    ) -> CheckResult {
        self.expect_within(invariant, MAX_RETURN_TIME, is_reached)
    }

    /// Unlike the other waits, this one starts no broker and calls no operator.
    pub(super) fn expect_within(
        &mut self,
        invariant: &'static str,
        limit: Duration,
        mut is_reached: impl FnMut(&mut Self) -> Result<bool, InvariantViolation>,
    ) -> CheckResult {
        let until = self.nodes.now + limit;
        while !is_reached(self)? {
            if self.nodes.now >= until {
                let states = self.partitions.iter().map(|id| self.image().topics().partition(*id));
                let detail = format!("not within {limit:?}: {:?}", Vec::from_iter(states));
                return Err(InvariantViolation::new(invariant, detail));
            }
            self.run_for(Duration::from_millis(50))?;
        }
        Ok(())
    }
}
