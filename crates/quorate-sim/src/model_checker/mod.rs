//! A model checker for consensus: it checks every order of events in a small cluster.
//!
//! It runs the production [`Raft`](quorate_raft::Raft), not a model of it. Messages arrive in any
//! order, late, twice or never; processes crash and lose unsynced data; timers expire at any time.
//! A [`SearchScope`] limits how often. `search` checks every state that is reachable in a scope,
//! and reports a shortest history that violates an invariant. [`replay`] repeats it.
//!
//! The search also covers the choices that Raft leaves to a driver: where snapshots end, which
//! snapshots and records are deleted, whether syncs are reported together, and whether a response
//! outlives the process that requested it.
//!
//! These invariants are checked in every state:
//! - An epoch has one leader. Epochs and votes are durable before they are sent, and never taken
//!   back.
//! - Logs are equal up to the last offset at which they have the same epoch.
//! - Committed records are on the disks of a majority, are never lost or changed, and are in the
//!   log of every later leader.
//! - A leader changes one voter at a time, after it has committed a record of its epoch.
//! - High watermarks never decrease, and a node reports only synced records as committed.
//! - After the last fault a leader is elected and commits a new record.
//! - No node panics, fails without a disk failure, or has a deadline in the past.
//!
//! # How the number of states is reduced
//! - States that differ only in absolute times, running numbers, random numbers or the ids of the
//!   voters count as one (`fingerprint.rs`).
//! - The transition of a node is computed once for each state of the node and each event
//!   (`transitions.rs`).
//! - A response that only ends its call is delivered at once.
//!
//! # What a scope does not cover
//! - The clocks of nodes are independent. Timers are either short (backoffs) or long (elections,
//!   fetches): short ones expire one by one, long ones together.
//! - Without `late-messages` a call ends when the role that made it ends, and its request is lost
//!   if it has not arrived. Without `slow-reads` a response arrives before its sender handles
//!   another event. Without `slow-disks` operations are synced at once.
//! - Equal voters are interchangeable, although a resigning leader prefers the smaller id among
//!   equal successors.

#![allow(clippy::disallowed_types)] // No code iterates over these hash maps.

use std::time::Duration;

mod cluster_model;
mod disk;
mod fingerprint;
mod history;
mod invariants;
mod liveness;
mod log;
mod node;
mod scope;
mod search;
mod state;
mod transitions;

pub use history::{ActionHistory, ReplayError, replay};
pub use invariants::Coverage;
pub use scope::{EventBudget, ScopeError, SearchScope};
pub use search::{SearchReport, search};

/// Shorter timers are short ones, all others are long.
const MAX_SHORT_TIMER: Duration = Duration::from_secs(1);
