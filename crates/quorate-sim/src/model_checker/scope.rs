//! The bounds of a search: the cluster, and how often each kind of event may happen.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use quorate_raft::Config;
use quorate_types::{NodeId, VersionRange, Voter, VoterSet};

use super::MAX_SHORT_TIMER;
use super::node::{NodeSetup, replica_key, voter_endpoints};
use super::state::MAX_NODES;

/// The kinds of events that are limited, because the search would not end otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventBudget {
    /// All timers of a node expire at once.
    Timeouts,
    /// A process crashes, loses unsynced data, and restarts.
    Crashes,
    /// A call fails, although the peer may have handled its request.
    Losses,
    /// A request arrives twice.
    Duplicates,
    /// A message arrives after the caller has crashed or abandoned the call.
    LateMessages,
    /// The leader appends a record.
    Appends,
    /// A leader gets a request to resign.
    Resignations,
    /// A node is notified that the process of another one is gone.
    PeerDowns,
    /// A leader gets a request to add or remove a voter.
    VoterChanges,
    /// A node writes a snapshot. In a scope without compactions, the snapshot covers all committed
    /// records and replaces them at once.
    Snapshots,
    /// A node deletes any prefix of its log that a snapshot covers, with or without its older
    /// snapshots.
    Compactions,
    /// The transport keeps a copy of a response, and delivers the copy after the caller restarts.
    OldResponses,
}

/// The names of the budgets in a scope.
const BUDGET_NAMES: [(EventBudget, &str); EventBudget::COUNT] = [
    (EventBudget::Timeouts, "timeouts"),
    (EventBudget::Crashes, "crashes"),
    (EventBudget::Losses, "losses"),
    (EventBudget::Duplicates, "duplicates"),
    (EventBudget::LateMessages, "late-messages"),
    (EventBudget::Appends, "appends"),
    (EventBudget::Resignations, "resignations"),
    (EventBudget::PeerDowns, "peer-downs"),
    (EventBudget::VoterChanges, "voter-changes"),
    (EventBudget::Snapshots, "snapshots"),
    (EventBudget::Compactions, "compactions"),
    (EventBudget::OldResponses, "old-responses"),
];

impl EventBudget {
    /// The number of budgets.
    pub const COUNT: usize = 12;
}

/// A cluster and its budgets, such as `voters=3 settled epochs=2 timeouts=1 appends=1`.
///
/// ```
/// use quorate_sim::__private::model_checker::SearchScope;
///
/// let scope: SearchScope = "voters=3 settled epochs=2 timeouts=1".parse()?;
/// assert_eq!(scope.to_string(), "voters=3 settled epochs=2 timeouts=1");
/// # Ok::<(), quorate_sim::__private::model_checker::ScopeError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchScope {
    /// The initial voters: nodes 1, 2, …
    pub voters: u8,
    /// Further controllers, which can become voters.
    pub observers: u8,
    /// The highest epoch of the search.
    pub epochs: u8,
    /// How many fetches a voter keeps pending.
    pub window: u8,
    /// Whether the driver cuts each response after its first batch.
    pub cut_responses: bool,
    /// Whether the voter set is in the log (`kraft.version` 1).
    pub dynamic: bool,
    /// Whether other events can happen before a disk operation is synced; otherwise each is synced
    /// at once.
    pub slow_disks: bool,
    /// Whether other events can happen between a request that does not change its receiver and the
    /// arrival of the response; otherwise these are one step.
    pub slow_reads: bool,
    /// Whether a leader serves its observers as if there were many: after the commit, and with
    /// pauses.
    pub paced: bool,
    /// Whether the search begins after a leader has committed a record and all messages have
    /// arrived.
    pub settled: bool,
    /// Whether the search begins later still: that leader was cut off with an uncommitted record,
    /// and its successor has committed other records. This needs three voters.
    pub deposed: bool,
    /// The limit of each kind of event, in the order of [`EventBudget`].
    pub budgets: [u8; EventBudget::COUNT],
}

/// Why a text is not a scope.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ScopeError {
    /// An unknown word.
    #[error(
        "{word:?} is unknown; a scope can have voters=N, observers=N, epochs=N, window=N, dynamic, \
         slow-disks, slow-reads, cut-responses, paced, settled, deposed, {}",
        budget_names()
    )]
    Unknown {
        /// The word.
        word: String,
    },
    /// A number is too large, or there are no voters.
    #[error("{word:?} is out of range: at most 4 nodes, 12 epochs, and 7 of everything else")]
    OutOfRange {
        /// The word.
        word: String,
    },
    /// The other voters of a deposed leader are no majority.
    #[error("`deposed` needs at least three voters")]
    NoSuccessor,
}

fn budget_names() -> String {
    BUDGET_NAMES.map(|(_, name)| format!("{name}=N")).join(", ")
}

impl SearchScope {
    /// The limit of a kind of event.
    pub fn budget(&self, budget: EventBudget) -> u8 {
        self.budgets[budget as usize]
    }

    /// The number of nodes.
    pub fn node_count(&self) -> u8 {
        self.voters + self.observers
    }

    /// The setup of each node.
    pub(super) fn setups(&self) -> Vec<Arc<NodeSetup>> {
        let voters: VoterSet = (1..=self.voters)
            .map(|id| {
                let id = NodeId(id.into());
                let voter = Voter {
                    directory: replica_key(id, self.dynamic).directory,
                    endpoints: voter_endpoints(self.dynamic),
                    kraft_versions: VersionRange { min: 0, max: 1 },
                };
                (id, voter)
            })
            .collect();
        let setup = |id: u8| NodeSetup {
            config: self.config(NodeId(id.into())),
            static_voters: (!self.dynamic).then(|| voters.clone()),
            formatted_voters: self.dynamic.then(|| voters.clone()),
            slow_disk: self.slow_disks,
        };
        (1..=self.node_count()).map(|id| Arc::new(setup(id))).collect()
    }

    /// Timeouts are either much shorter or much longer than [`MAX_SHORT_TIMER`].
    fn config(&self, id: NodeId) -> Config {
        let short = Duration::from_millis(10);
        let mut raft = Config::new(replica_key(id, self.dynamic));
        // With two voters there is only one peer to ask for the leader. With more, the choice
        // would be random, so they use a bootstrap server instead, which is not running.
        raft.bootstrap_server_count = usize::from(self.voters > 2);
        raft.election_timeout = MAX_SHORT_TIMER * 10;
        raft.endpoints = voter_endpoints(self.dynamic);
        raft.fetch_timeout = MAX_SHORT_TIMER * 20;
        raft.request_timeout = MAX_SHORT_TIMER * 20;
        raft.fetch_max_wait = MAX_SHORT_TIMER * 5;
        raft.retry_backoff = short;
        raft.max_election_backoff = short * 10;
        raft.failover_election_delay = short;
        raft.fetch_window = self.window;
        if self.cut_responses {
            raft.max_fetch_bytes = 1;
        }
        raft.max_unpaced_replicas = if self.paced { 0 } else { usize::MAX };

        // The budget `losses` limits how many calls fail.
        raft.times_out_requests = false;

        // This rule depends on the order of the ids, which fingerprints ignore. Its effect is an
        // early timeout, and the search includes those anyway.
        raft.breaks_election_ties = false;
        raft
    }
}

impl FromStr for SearchScope {
    type Err = ScopeError;

    fn from_str(text: &str) -> Result<SearchScope, ScopeError> {
        let mut scope = SearchScope {
            voters: 3,
            observers: 0,
            epochs: 1,
            window: 1,
            cut_responses: false,
            dynamic: false,
            slow_disks: false,
            slow_reads: false,
            paced: false,
            settled: false,
            deposed: false,
            budgets: [0; EventBudget::COUNT],
        };

        for word in text.split_whitespace() {
            let out_of_range = || ScopeError::OutOfRange { word: word.into() };
            let (name, number) = match word.split_once('=') {
                Some((name, number)) => (name, number.parse().map_err(|_| out_of_range())?),
                None => (word, 1u8),
            };
            let budget = BUDGET_NAMES.iter().find(|(_, known)| *known == name);
            match (name, budget) {
                (_, Some((budget, _))) => scope.budgets[*budget as usize] = number,
                ("voters", _) => scope.voters = number,
                ("observers", _) => scope.observers = number,
                ("epochs", _) => scope.epochs = number,
                ("window", _) => scope.window = number,
                ("cut-responses", _) => scope.cut_responses = true,
                ("dynamic", _) => scope.dynamic = true,
                ("slow-disks", _) => scope.slow_disks = true,
                ("slow-reads", _) => scope.slow_reads = true,
                ("paced", _) => scope.paced = true,
                ("settled", _) => scope.settled = true,
                ("deposed", _) => scope.deposed = true,
                _ => return Err(ScopeError::Unknown { word: word.into() }),
            }

            let nodes = usize::from(scope.voters) + usize::from(scope.observers);
            let few = scope.budgets.iter().all(|budget| *budget <= 7) && scope.window <= 7;
            if scope.voters == 0 || nodes > MAX_NODES || scope.epochs > 12 || !few {
                return Err(out_of_range());
            }
        }

        if scope.deposed && scope.voters < 3 {
            return Err(ScopeError::NoSuccessor);
        }
        Ok(scope)
    }
}

impl fmt::Display for SearchScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "voters={}", self.voters)?;
        if self.observers > 0 {
            write!(f, " observers={}", self.observers)?;
        }
        if self.window > 1 {
            write!(f, " window={}", self.window)?;
        }
        for (is_set, name) in [
            (self.dynamic, "dynamic"),
            (self.slow_disks, "slow-disks"),
            (self.slow_reads, "slow-reads"),
            (self.cut_responses, "cut-responses"),
            (self.paced, "paced"),
            (self.settled, "settled"),
            (self.deposed, "deposed"),
        ] {
            if is_set {
                write!(f, " {name}")?;
            }
        }
        write!(f, " epochs={}", self.epochs)?;
        for (budget, name) in BUDGET_NAMES {
            if self.budget(budget) > 0 {
                write!(f, " {name}={}", self.budget(budget))?;
            }
        }
        Ok(())
    }
}
