//! The simulator with shards: workers that run your
//! [`ShardOwner`](quorate_broker::shards::ShardOwner) and your requests, under faults. Implement
//! [`ShardWorkload`], and [`run`] it. `examples/shard_simulation.rs` is an example.
//!
//! Workers are killed, paused, cut off, replaced, and started twice with one id. Their responses
//! are delayed, they lag behind the log, and their code is blocked while their heartbeats go on.
//! Their calls fail, hang or are slow, and their storage is read-only. Controllers fail over, and
//! differ in their session timeouts. The clock of each machine is up to 5 % fast or slow. Meanwhile
//! an operator moves shards, cancels moves, creates and deletes topics, and tries to unregister
//! workers. If names are reused, a topic is also deleted and created again while a worker is cut
//! off.
//!
//! | Invariant | Checked |
//! |---|---|
//! | Two grants for one shard are never valid at once, each by the clock of its worker. | after every event |
//! | A grant is not valid when the committed log has taken its shard. | after every event |
//! | A planned move closes before it opens. | at each `open` |
//! | No epoch of a shard is granted twice. | at each `open` |
//! | Only a shard of a deleted topic is closed as deleted. | at each `close` |
//! | Your requests do not fail or panic. | at each request |
//! | After the faults every shard is open, and all moves, leaves and deletions end. One worker may still lag. | at the end |
//!
//! The invariants of Raft and of the metadata hold too.
//!
//! With [`has_liveness_phase`](super::RunOptions::has_liveness_phase) the run ends with a phase in
//! which some workers stay broken and no operator helps. It checks that shards are served, that
//! `health` and `health --without` give true answers, and that the cluster converges, and it
//! reports the [`Availability`].
//!
//! With [`has_common_cause_phase`](super::RunOptions::has_common_cause_phase) one fault hits all
//! workers, such as a bad release. Every shard must be served soon after that fault has ended.
//!
//! With [`has_slowness_phase`](super::RunOptions::has_slowness_phase) links or disks of the
//! controllers become slow for good. Transfers must complete, and the shards must stay served.
//!
//! # Your code
//!
//! Each worker has a tokio runtime whose clock is virtual, so `tokio::spawn`, `tokio::time` and
//! `tokio::sync` work. A pause stops polling its tasks, and a kill drops them. Timers are up to 10
//! ms late, and in the liveness phase up to 100 ms while no call of the owner runs.
//!
//! A seed repeats its run only if your code uses no real clocks, threads, sockets or files, and no
//! other randomness than [`WorkerContext::rng`]. So give `tokio::select!` the option `biased`, and
//! do not rely on the order of a `HashMap` or of the tasks that a `watch` channel wakes.
//!
//! If your workers keep serving while the controllers are unreachable, get the shard with
//! `SimulatedWorker::unconfirmed_shard`, and call `Grant::confirm` instead of `Grant::check`. If
//! `confirm` fails, return `NotOwner`, so that the request counts as refused. If your system has a
//! manager, install it in `ShardWorkload::controller_config`, and call it with
//! `WorkerContext::call_manager`.
//!
//! To see the history of a run, set `trace` in the options, and read the report's `lines`. One seed
//! takes a few seconds in a debug build, so use `--release` for many seeds. Set
//! `CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS=true` to keep the debug assertions in that build.
//!
//! # Check availability while faults last
//!
//! In production, a fault can last for hours: for example, a worker still sends heartbeats, but its
//! storage has become read-only. To test such faults, set `has_liveness_phase` in the options.
//! Every shard that a healthy worker may own must then be served, apart from short gaps. The phase
//! can find an `open` that keeps failing after another worker's `close` was interrupted, or a
//! `load` function that makes shards move back and forth. The report has the longest gap in
//! `stats.availability`.
//!
//! - If your test storage injects random failures, turn them off while
//!   `WorkerContext::is_liveness_phase` is true. Otherwise no worker is healthy.
//! - Set `call_timeout` well above the time that the methods of your `ShardOwner` take. The time
//!   bounds of the checks grow with this timeout.
//! - To run only the liveness phase, set `steps` to 0.

mod common_cause;
pub(crate) mod counters;
mod faults;
mod invariants;
mod liveness;
mod operator;
mod partial_slowness;
mod run;
mod slowness;
mod storage_faults;
mod upgrade;
mod worker;
mod workload;

pub use self::liveness::Availability;
pub use self::run::{ShardStats, run};
pub(super) use self::worker::WorkerProcess;
pub use self::workload::{ShardWorkload, SimulatedWorker, WorkerContext};
