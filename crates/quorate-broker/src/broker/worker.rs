//! A broker that is a worker: it owns [shards](crate::shards), and has no replicas.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use quorate_metadata::{Delta, PartitionId};
use quorate_protocol::extensions::WorkerRegistration;
use quorate_types::{DirectoryId, MonoTime, Offset};

use super::{Broker, BrokerOutput};
use crate::cache::MetadataCacheConfig;
use crate::lifecycle::{LifecycleConfig, LifecycleInput};
use crate::replicas::ReplicaStorageConfig;
use crate::shards::{LeaseClock, LocalShards, ShardCall, ShardCallResult, WorkerConfig};

/// The heartbeat interval of a worker until it knows its session timeout.
pub const FIRST_WORKER_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Heartbeats are frequent enough that a worker keeps its lease through several lost heartbeats, or
/// through a controller election.
const HEARTBEATS_PER_SESSION: u32 = 6;
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(10);
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const MIN_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);

// Only quorate's own nodes drive a worker, with the types in `__private`.
#[doc(hidden)]
impl Broker {
    /// Creates a worker, without starting it. A worker has no directories, and the interval and the
    /// [timeout](crate::lifecycle::BrokerLifecycleManager::request_timeout) of its heartbeats are
    /// derived from its session timeout.
    ///
    /// The driver must run the worker's [calls](Broker::poll_shard_call), and set a
    /// [waker](Broker::set_waker).
    pub fn for_worker(
        mut lifecycle: LifecycleConfig,
        cache: MetadataCacheConfig,
        config: WorkerConfig,
        clock: LeaseClock,
    ) -> Broker {
        lifecycle.worker = Some(WorkerRegistration::from(&config));
        lifecycle.heartbeat_interval = FIRST_WORKER_HEARTBEAT_INTERVAL;
        lifecycle.directories.clear();

        let shards = LocalShards::new(lifecycle.node_id, config, clock);

        // A worker never passes an image to `replicas`, so there are no storage jobs. The
        // placeholder directory is needed because a broker without directories counts as failed.
        let storage = ReplicaStorageConfig::new(vec![(DirectoryId::UNASSIGNED, PathBuf::new())]);
        Broker { shards: Some(shards), ..Broker::create(lifecycle, cache, storage) }
    }

    /// Whether this broker was created [for a worker](Broker::for_worker).
    pub fn is_worker(&self) -> bool {
        self.shards.is_some()
    }

    /// When the lease of a worker expires, by its [`LeaseClock`]; `None` for a broker or a worker
    /// without a lease.
    pub fn lease_expires_at(&self) -> Option<MonoTime> {
        self.shards.as_ref()?.lease_expires_at()
    }

    /// Whether a controller has ever told this worker that it has passed its trial, or needs no
    /// trial.
    pub fn has_passed_trial(&self) -> bool {
        self.shards.as_ref().is_some_and(LocalShards::has_passed_trial)
    }

    /// Tells a worker whether it is still receiving records of the metadata log. During that time
    /// the controller renews the lease despite the worker's lag, for up to three session timeouts.
    pub fn set_catching_up(&mut self, is_catching_up: bool) {
        if let Some(shards) = &mut self.shards {
            shards.is_catching_up = is_catching_up;
        }
    }

    /// Returns the next call to the worker's shard owner. Drain the calls after the outputs, and
    /// run the calls concurrently.
    pub fn poll_shard_call(&mut self, now: MonoTime) -> Option<ShardCall> {
        self.shards.as_mut()?.poll_call(now)
    }

    /// Accepts the result of a call. The result is reported to the controller at the next
    /// [`Tick`](super::BrokerInput::Tick), which is due at once, so that the results of one round
    /// share a heartbeat.
    pub fn on_shard_call_done(&mut self, result: ShardCallResult) {
        if let Some(shards) = &mut self.shards {
            shards.on_call_done(result);
            self.has_shard_results = true;
        }
    }

    /// Adds a [measurement](crate::shards::runner::ShardRunner::measure_loads) of a worker's loads.
    /// Heartbeats report the average load of each shard.
    pub fn on_shard_loads(&mut self, loads: BTreeMap<PartitionId, u64>) {
        if let Some(shards) = &mut self.shards {
            shards.set_loads(loads);
        }
    }

    /// The shards that were still open at the end of a worker's
    /// [leave timeout](WorkerConfig::leave_timeout), each as its name and what it was waiting for.
    pub fn unclosed_shards(&self) -> &[String] {
        self.shards.as_ref().map_or(&[], LocalShards::unclosed_shards)
    }

    pub(super) fn apply_delta_to_shards(&mut self, now: MonoTime, delta: &Delta, end: Offset) {
        if let Some(shards) = &mut self.shards {
            shards.apply_delta(delta, end);
            self.on_shards_updated(now);
        }
    }

    /// Tells the lifecycle how much of the metadata log the worker has applied.
    pub(super) fn on_shards_updated(&mut self, now: MonoTime) {
        let Some(shards) = &self.shards else {
            return;
        };
        let (end, registered_epoch) = shards.applied();
        if end > Offset::ZERO {
            self.lifecycle.handle(now, LifecycleInput::Published { end, registered_epoch });
        }

        if let Some(session_timeout) = shards.session_timeout() {
            let interval = (session_timeout / HEARTBEATS_PER_SESSION)
                .clamp(MIN_HEARTBEAT_INTERVAL, MAX_HEARTBEAT_INTERVAL);
            // A lease renewal waits for the controllers' disks. With too short a timeout, the
            // worker would abandon every heartbeat before the renewal arrives.
            let timeout = (session_timeout / 3).max(MIN_HEARTBEAT_TIMEOUT);
            self.lifecycle.set_heartbeat_timing(interval, timeout);

            if !std::mem::replace(&mut self.has_requested_unfencing, true) {
                self.lifecycle.handle(now, LifecycleInput::ReadyToUnfence);
            }
        }
    }

    /// Handles the timeouts of calls, and sends new reports.
    pub(super) fn drive_shards(&mut self, now: MonoTime) {
        let Some(shards) = &mut self.shards else {
            return;
        };
        self.has_shard_results = false;

        shards.tick(now);
        self.outputs.extend(shards.take_warnings().into_iter().map(BrokerOutput::Warning));
        if shards.has_leave_expired() {
            self.lifecycle.give_up_controlled_shutdown();
        }
        if shards.take_new_reports() {
            self.lifecycle.schedule_request_immediately(now);
        }
    }
}
