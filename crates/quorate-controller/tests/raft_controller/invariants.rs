//! The simulator's invariants of Raft, checked on the messages and the disks of an own driver.
//!
//! - An epoch has at most one leader.
//! - A voter votes for one candidate in an epoch, and its vote is durable before it is sent.
//! - The high watermark of a running node never decreases.
//! - A committed batch is durable on a majority, is the same on all nodes, and is in the log of
//!   each later leader.
//! - All nodes have the same image at the same offset.
//! - A request is acknowledged only when its value is committed.

use std::collections::BTreeMap;

use quorate_metadata::MetadataImage;
use quorate_raft::{RaftBatch, RaftStorage, Role, StoredRaft};
use quorate_types::{Epoch, MonoTime, NodeId, Offset, ReplicaKey, Rng, VoterSet};

use crate::cluster::{Checked, Node, VALUES, raft_config};
use crate::disk::Disk;

/// Comparing every image would take most of the time.
const IMAGE_INTERVAL: i64 = 16;

pub type Disks = BTreeMap<NodeId, (ReplicaKey, Disk)>;

#[derive(Default)]
pub struct Invariants {
    leaders: BTreeMap<Epoch, ReplicaKey>,
    votes: BTreeMap<(Epoch, ReplicaKey), NodeId>,
    /// By their first offsets, each with the epoch of the node that has first known the commit.
    committed: BTreeMap<Offset, (RaftBatch<Vec<u8>>, Epoch)>,
    images: BTreeMap<Offset, MetadataImage>,
}

/// What the checks have seen of one process.
#[derive(Default)]
pub struct Checks {
    high_watermark: Offset,
    image_end: Offset,
}

impl Invariants {
    /// A node sends its vote, also for itself.
    pub fn on_vote(
        &mut self,
        node: &Node,
        disks: &Disks,
        epoch: Epoch,
        candidate: NodeId,
    ) -> Checked {
        let identity = node.raft.identity();
        let id = identity.node_id;
        if *self.votes.entry((epoch, identity.replica_key())).or_insert(candidate) != candidate {
            return Err(format!("node {id} votes twice in epoch {epoch}"));
        }

        let disk = disks[&id].1.after_power_failure();
        let restarted = StoredRaft::open(
            disk,
            &identity.cluster_id,
            raft_config(id),
            Rng::new(0),
            MonoTime::ZERO,
        );
        let stored = restarted
            .map_err(|error| format!("node {id} would not start: {error}"))?
            .raft()
            .election();
        if stored.epoch <= epoch
            && (stored.epoch, stored.voted.map(|key| key.id)) != (epoch, Some(candidate))
        {
            return Err(format!("node {id} sends a vote of epoch {epoch} that is not durable"));
        }
        Ok(())
    }

    /// A node has handled an input, and has stored what that requires.
    pub fn check_log(&mut self, node: &mut Node, disks: &Disks) -> Checked {
        let (raft, own) = (node.raft.raft(), node.raft.identity().replica_key());
        let (id, epoch) = (own.id, raft.epoch());
        if raft.role() == Role::Leader {
            if *self.leaders.entry(epoch).or_insert(own) != own {
                return Err(format!("epoch {epoch} has two leaders"));
            }
            let mut earlier = self.committed.values().rev().filter(|(_, known)| *known < epoch);
            if let Some((last, _)) = earlier.next()
                && last.end > raft.log_start()
                && raft.epoch_before(last.end) != Some(last.epoch)
            {
                return Err(format!("node {id} leads without the committed batch {}", last.base));
            }
        }

        let Some(high_watermark) = raft.high_watermark() else { return Ok(()) };
        let before = std::mem::replace(&mut node.checks.high_watermark, high_watermark);
        if high_watermark < before {
            return Err(format!("the high watermark of node {id} falls to {high_watermark}"));
        }

        let (mut disk, mut next) = (disks[&id].1.clone(), before.max(raft.log_start()));
        while next < high_watermark {
            let batch = disk.read_batch(next)?.filter(|batch| batch.base == next);
            let batch =
                batch.ok_or_else(|| format!("node {id} lacks the committed batch {next}"))?;
            next = batch.end;

            if let Some((known, _)) = self.committed.get(&batch.base) {
                if *known != batch {
                    return Err(format!("node {id} has another committed batch {}", batch.base));
                }
                continue;
            }

            // The leader counts the voters of its whole log, which a follower may not have yet.
            let voter_sets = [raft.voters(), raft.version_and_voters_before(batch.end).1];
            if !voter_sets.iter().any(|voters| is_durable_on_majority(&batch, voters, disks)) {
                return Err(format!(
                    "the committed batch {} is not durable on a majority",
                    batch.base
                ));
            }
            self.committed.insert(batch.base, (batch, epoch));
        }
        Ok(())
    }

    /// A node acknowledges the value of a key.
    pub fn on_acknowledged(node: &Node, key: u64) -> Checked {
        let committed = node.controller.engine().snapshot();
        match committed.and_then(|snapshot| VALUES.get(snapshot.state, &key).unwrap()) {
            Some(_) => Ok(()),
            None => Err(format!("request {key} is acknowledged before its commit")),
        }
    }

    pub fn check_image(&mut self, node: &mut Node) -> Checked {
        let Some(snapshot) = node.controller.engine().snapshot() else { return Ok(()) };
        let end = snapshot.end.offset;
        let is_new = std::mem::replace(&mut node.checks.image_end, end) != end;
        if is_new
            && end.0 % IMAGE_INTERVAL == 0
            && self.images.entry(end).or_insert_with(|| snapshot.state.clone()) != snapshot.state
        {
            return Err(format!("node {} has another image at {end}", node.raft.raft().id()));
        }
        Ok(())
    }
}

/// A disk that has been destroyed since may have had the batch.
fn is_durable_on_majority(batch: &RaftBatch<Vec<u8>>, voters: &VoterSet, disks: &Disks) -> bool {
    let has_batch = |voter: &ReplicaKey| {
        let disk = disks.get(&voter.id).filter(|(key, _)| key == voter);
        disk.is_none_or(|(_, disk)| disk.has_durably(batch))
    };
    voters.replica_keys().filter(has_batch).count() >= voters.majority()
}
