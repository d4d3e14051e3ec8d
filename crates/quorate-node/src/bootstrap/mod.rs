//! Cluster bootstrap: how a node with an empty directory gets its cluster id and its first voters.
//!
//! An empty node cannot know whether the cluster is new or its disk was lost. If it guessed wrong,
//! it would vote twice, or cause a split brain. So it asks its peers, the initial voters, for
//! their [`NodeStatus`]:
//!
//! - It bootstraps a cluster only when every initial voter has answered that it is empty too, and
//!   only with a [permission](BootstrapPermission), because all of them may have lost their disks.
//! - If a peer holds data, the node joins that cluster as an observer, with its new directory id.
//! - Otherwise it waits, and reports which peers it waits for.
//! - A single node bootstraps only when it is told to, with [`StartMode::Standalone`].
//!
//! `rule.rs` has the whole table of decisions.
//!
//! # Steps
//! 1. An empty node stores a random directory id before it answers anybody.
//! 2. It requests the status of all peers, in rounds.
//! 3. If all nodes are empty, the node with the lowest id repeats the round as a confirmation.
//! 4. If the answers are the same, that node saves the [`ClusterBootstrap`]: the cluster id, and
//!    the directory ids of the initial voters.
//! 5. The others find the bootstrap in the status of any member, and save it too.
//! 6. Raft starts. The initial voters are the voters of a dynamic quorum; all other members are
//!    observers.
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | `Empty`, `Restored` | a round ends, and the rule says wait | the same; a new round after 100 ms |
//! | `Empty`, `Restored` | a round ends, and the rule says bootstrap | the same; a confirmation at once |
//! | `Empty`, `Restored` | a confirmation ends with the same answers | `Saving` |
//! | `Empty`, `Restored` | a round ends, and the rule says adopt a bootstrap | `Saving` |
//! | `Empty`, `Restored` | the node answers the confirmation of a peer | the same; it discards its current round |
//! | `Saving` | the bootstrap is durable | `Member` |
//! | `Saving` | a crash | the previous state, or `Member` |
//! | `Member` | a crash | `Member`, also without any record |
//! | any | the disk is lost | `Empty`, with a new directory id |
//!
//! # Why all nodes agree
//! A bootstrap names directories, not nodes. So an initial voter that has lost its disk has no
//! vote, whatever it had answered.
//!
//! The node that bootstraps may lose its disk too, and then tries again. That succeeds only if the
//! first bootstrap is lost everywhere. A directory that was empty in both rounds was empty between
//! them, so at that moment no node had a bootstrap. A response with an older bootstrap can still be
//! on its way to a node, but the node discards it when it answers the confirmation.
//!
//! # Limits
//! If a majority of the initial voters loses its disks, the cluster has no leader, even if it had
//! no records yet.

mod bootstrap_node;
mod node;
mod other_clusters;
mod restore_point;
mod rule;
mod status;

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::time::Duration;

use quorate_types::{MonoTime, NodeId};

pub use self::bootstrap_node::{BootstrapNode, MemberConfig};
pub use self::node::{DiscoveryNode, Handover};
pub use self::other_clusters::{OtherClusters, add_cluster_identity, request_cluster_id};
pub use self::restore_point::RestorePoint;
use self::rule::Decision;
pub(crate) use self::status::INITIAL_VOTERS_FILE;
pub use self::status::{
    Answer, ClusterBootstrap, DirectoryState, InitialVoters, NodeStatus, StatusRequest,
};
use crate::io::Address;

/// The pause between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);

/// A node reports why it waits after this time. Nodes that are started together need less.
const FIRST_WARNING_DELAY: Duration = Duration::from_secs(2);

/// The interval between later reports.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// What a node does if its directory is empty. A node whose directory belongs to a cluster starts
/// in that cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartMode {
    /// The node joins the cluster of its peers. If all of them are empty, it waits, because they
    /// may have lost their disks.
    ///
    /// The node bootstraps a cluster by itself in two cases: its directory was restored from a
    /// backup, or all peers are on loopback, as on a developer's machine.
    #[default]
    Auto,
    /// The permission to begin a cluster: the node bootstraps one with its peers if all of them are
    /// empty, and otherwise joins their cluster. Only the peer with the lowest id needs this mode.
    ///
    /// Use this mode for the first start alone, for example through an option of your program. If a
    /// node kept it, a start without the disks would create an empty cluster.
    BootstrapOrJoin,
    /// The node waits until a peer belongs to a cluster, and joins that cluster. It never
    /// bootstraps one, also not on loopback, and refuses a restored directory.
    JoinOnly,
    /// The node bootstraps a cluster with itself as the only voter, for example on a laptop or in a
    /// test.
    ///
    /// A single node cannot tell a new cluster from a lost disk. After the loss it would bootstrap
    /// a second cluster, so empty nodes cannot join it in this mode. To add nodes, restart the node
    /// in the default mode, and keep that mode.
    Standalone,
}

/// Whether a node may bootstrap a cluster if it finds none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootstrapPermission {
    /// The node may bootstrap.
    Granted {
        /// The id of the new cluster.
        cluster_id: String,
    },
    /// The node only joins.
    Missing {
        /// What grants the permission. The node's log says to start it once with this setting.
        setting: &'static str,
    },
}

/// Something that the node of a [`Discovery`] has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiscoveryOutput {
    /// Send a request. [`Discovery::on_answer`] must follow, also after a timeout.
    Request {
        /// Identifies the answer.
        id: u64,
        /// The peer.
        to: Address,
        /// The request.
        request: StatusRequest,
    },
    /// [Save](ClusterBootstrap::save) the bootstrap. [`Discovery::on_saved`] follows when it is
    /// durable.
    Save(ClusterBootstrap),
    /// Tell the operator why the node waits.
    Warning(String),
}

/// A node that belongs to no cluster yet, and bootstraps or finds one; see the [module](self).
#[derive(Debug)]
pub struct Discovery {
    status: NodeStatus,
    permission: BootstrapPermission,
    phase: Phase,
    last_request_id: u64,
    warn_at: MonoTime,
    outputs: VecDeque<DiscoveryOutput>,
}

#[derive(Debug)]
enum Phase {
    Pausing { until: MonoTime },
    Requesting(Round),
    Saving(ClusterBootstrap),
    Finished,
}

/// One request to each peer.
#[derive(Debug)]
struct Round {
    /// The peers without an answer, by the ids of their requests.
    pending: BTreeMap<u64, NodeId>,
    answers: BTreeMap<NodeId, Answer>,
    /// The answers of the previous round, if this round confirms them.
    to_confirm: Option<BTreeMap<NodeId, Answer>>,
}

impl Discovery {
    /// Starts with the status of this node.
    pub fn new(status: NodeStatus, permission: BootstrapPermission, now: MonoTime) -> Discovery {
        let phase = match status.state {
            DirectoryState::Member(_) => Phase::Finished,
            _ => Phase::Pausing { until: now },
        };
        Discovery {
            status,
            permission,
            phase,
            last_request_id: 0,
            warn_at: now + FIRST_WARNING_DELAY,
            outputs: VecDeque::new(),
        }
    }

    /// The status of this node. Once it is [`DirectoryState::Member`], Raft can start.
    pub fn status(&self) -> &NodeStatus {
        &self.status
    }

    /// Handles the request of a peer. Returns the answer.
    pub fn on_request(&mut self, now: MonoTime, request: StatusRequest) -> &NodeStatus {
        // The peer may bootstrap a cluster because of this answer. Then this node must neither
        // adopt an earlier bootstrap that is still on its way, nor bootstrap a cluster itself from
        // what it knew before.
        if request.is_confirmation && matches!(self.phase, Phase::Requesting(_)) {
            self.phase = Phase::Pausing { until: now + ROUND_INTERVAL };
        }
        &self.status
    }

    /// Handles the end of a [request](DiscoveryOutput::Request).
    pub fn on_answer(&mut self, now: MonoTime, id: u64, answer: Answer) {
        let Phase::Requesting(round) = &mut self.phase else {
            return;
        };
        if let Some(peer) = round.pending.remove(&id) {
            round.answers.insert(peer, answer);
            self.tick(now);
        }
    }

    /// The bootstrap is durable. Only now may peers learn it: after a crash this node would forget
    /// a bootstrap that they have adopted.
    pub fn on_saved(&mut self) {
        if let Phase::Saving(bootstrap) = &self.phase {
            self.status.state = DirectoryState::Member(bootstrap.clone());
            self.phase = Phase::Finished;
        }
    }

    /// Begins and ends the rounds that are due.
    pub fn tick(&mut self, now: MonoTime) {
        loop {
            match &mut self.phase {
                Phase::Pausing { until } if *until <= now => self.begin_round(None),
                Phase::Requesting(round) if round.pending.is_empty() => {
                    let answers = mem::take(&mut round.answers);
                    let to_confirm = round.to_confirm.take();
                    self.end_round(now, answers, to_confirm);
                }
                _ => return,
            }
        }
    }

    /// When [`tick`](Discovery::tick) is due.
    pub fn deadline(&self) -> Option<MonoTime> {
        match self.phase {
            Phase::Pausing { until } => Some(until),
            _ => None,
        }
    }

    /// The next output.
    pub fn poll(&mut self) -> Option<DiscoveryOutput> {
        self.outputs.pop_front()
    }

    fn begin_round(&mut self, to_confirm: Option<BTreeMap<NodeId, Answer>>) {
        let request = StatusRequest { is_confirmation: to_confirm.is_some() };
        let mut pending = BTreeMap::new();
        for (peer, address) in self.status.other_peers() {
            self.last_request_id += 1;
            let id = self.last_request_id;
            pending.insert(id, peer);
            self.outputs.push_back(DiscoveryOutput::Request { id, to: address.clone(), request });
        }
        self.phase = Phase::Requesting(Round { pending, answers: BTreeMap::new(), to_confirm });
    }

    fn end_round(
        &mut self,
        now: MonoTime,
        answers: BTreeMap<NodeId, Answer>,
        to_confirm: Option<BTreeMap<NodeId, Answer>>,
    ) {
        match rule::decide(&self.status, &self.permission, &answers) {
            Decision::Adopt(bootstrap) => self.save(bootstrap),
            Decision::Bootstrap(bootstrap) if to_confirm.as_ref() == Some(&answers) => {
                self.save(bootstrap)
            }
            Decision::Bootstrap(_) => self.begin_round(Some(answers)),
            Decision::Wait(reason) => {
                self.phase = Phase::Pausing { until: now + ROUND_INTERVAL };
                self.warn_if_due(now, &reason);
            }
        }
    }

    fn save(&mut self, bootstrap: ClusterBootstrap) {
        self.status.state = DirectoryState::Saving;
        self.outputs.push_back(DiscoveryOutput::Save(bootstrap.clone()));
        self.phase = Phase::Saving(bootstrap);
    }

    fn warn_if_due(&mut self, now: MonoTime, reason: &str) {
        if now < self.warn_at {
            return;
        }
        self.warn_at = now + WARNING_INTERVAL;

        let content = match self.status.state {
            DirectoryState::Restored { .. } => "was restored from a backup",
            _ => "is empty",
        };
        let text = format!("the directory of this node {content}, and the node waits: {reason}");
        self.outputs.push_back(DiscoveryOutput::Warning(text));
    }
}
