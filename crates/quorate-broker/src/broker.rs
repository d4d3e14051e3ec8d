//! Joins the parts of this crate, and passes the outputs of each part to the others.

mod registration_check;
#[cfg(test)]
mod tests;
pub(crate) mod worker;

use std::collections::VecDeque;
use std::task::Waker;
use std::time::Duration;

use quorate_metadata::__private::quorate_version;
use quorate_metadata::__private::store_nodes::{self, LOGS_FEATURE, STATES_FEATURE};
use quorate_metadata::__private::watermarks;
use quorate_metadata::{
    BrokerRegistration, Delta, Features, ImageSection, MetadataImage, MetadataPublisher,
};
use quorate_protocol::messages::{Request, Response};
use quorate_types::{BrokerEpoch, DirectoryId, EpochHistory, MonoTime, Offset, TopicId, WallTime};

use self::registration_check::RegistrationCheck;
use crate::cache::{MetadataCache, MetadataCacheConfig};
use crate::clean_shutdown::ClosedReplicas;
use crate::directory_assignments::{self, AssignmentsManager};
use crate::isr::{self, AlterPartitionManager};
use crate::lifecycle::{
    self, BrokerLifecycleManager, BrokerState, LifecycleConfig, LifecycleInput, LifecycleOutput,
    ShutdownReason,
};
use crate::outbound_requests::RequestNumber;
use crate::replicas::{
    LocalReplicas, ReplicaDirectory, ReplicaStorageConfig, ReplicasOutput, StorageJob,
    StorageJobResult, unknown_replica_warnings,
};
use crate::shards::LocalShards;

/// The id of a broker's request: the part that sent the request, and the number that this part
/// assigned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BrokerRequestId {
    /// Registration or heartbeat.
    Lifecycle(RequestNumber),
    /// AlterPartition.
    Isr(RequestNumber),
    /// AssignReplicasToDirs.
    Directories(RequestNumber),
}

impl BrokerRequestId {
    /// How long the broker waits for the response before it sends the request again. The driver
    /// must stop retrying by then, so that only one copy of the request is in flight.
    pub fn timeout(self) -> Duration {
        match self {
            BrokerRequestId::Lifecycle(_) => lifecycle::REQUEST_TIMEOUT,
            BrokerRequestId::Isr(_) => isr::REQUEST_TIMEOUT,
            BrokerRequestId::Directories(_) => directory_assignments::REQUEST_TIMEOUT,
        }
    }
}

/// The events that the driver reports.
#[derive(Debug, Clone)]
pub enum BrokerInput {
    /// The node has started.
    Start,
    /// Time has passed.
    Tick,
    /// A request has received its response or has failed. Late, lost and repeated responses are
    /// allowed.
    Response {
        /// The id of the request.
        id: BrokerRequestId,
        /// The response; `None` if the request has failed.
        response: Option<Response>,
    },
    /// Another controller has become active. Its session timeout may be shorter, so the broker
    /// sends a heartbeat at once. This input is optional if all controllers have the same timeout.
    ControllerChanged,
    /// Sets or clears the request to be fenced, for example while the broker's database is sick.
    ///
    /// The broker stays registered, but leaves its ISRs and loses all leaderships, even those that
    /// no other replica can take. Clearing the request unfences the broker only if its replicas are
    /// recovered. A worker refuses the request with a warning, because it must close its shards.
    ///
    /// **If the storage may have lost data, neither clear the request nor shut down gracefully.**
    /// An example is a database that has restarted without its unsynced writes. In both cases the
    /// controller still trusts the replicas to be complete, and may elect them, so that intact
    /// replicas truncate their logs. End the process as in a crash instead, and start it again. The
    /// controller then treats the replicas as after any other crash.
    WantFence(bool),
    /// A log directory has failed.
    DirectoryFailed(DirectoryId),
    /// Start a controlled shutdown.
    BeginControlledShutdown,
    /// Stop at once.
    Stop,
}

/// The actions and events that the driver processes.
#[derive(Debug, Clone, PartialEq)]
pub enum BrokerOutput {
    /// Send a request to the active controller.
    Send {
        /// The id for [`BrokerInput::Response`].
        id: BrokerRequestId,
        /// The request, in the newest version that both sides support.
        request: Request,
    },
    /// An event of the lifecycle, but never [`LifecycleOutput::Send`]. [`LifecycleOutput::Stopped`]
    /// comes after the storage has closed.
    Lifecycle(LifecycleOutput),
    /// Log a problem of the storage.
    Warning(String),
}

/// A broker: all parts of this crate together.
///
/// The broker does no I/O: the driver passes inputs to it, executes its outputs, and runs the jobs
/// of its storage. Outputs are queued in order, so the driver can take them after several inputs.
///
/// A new image is published in this order:
/// 1. to the cache, which clients read. A client that finds a leader too early gets
///    `NOT_LEADER_OR_FOLLOWER` and retries. In the other order, old metadata would send a client
///    back to the old leader;
/// 2. to the [replicas](crate::replicas), whose storage gets a job;
/// 3. when that job is done, to the lifecycle, whose heartbeats report the image's offset.
#[derive(Debug)]
#[doc(alias = "BrokerMetadataPublisher")]
pub struct Broker {
    lifecycle: BrokerLifecycleManager,
    registration_check: RegistrationCheck,
    metadata_cache: MetadataCache,
    replicas: LocalReplicas,
    alter_partition_manager: AlterPartitionManager,
    assignments_manager: AssignmentsManager,
    /// The shards of a worker, whose replicas stay empty.
    shards: Option<LocalShards>,
    has_shard_results: bool,
    is_recovered: bool,
    has_requested_unfencing: bool,
    /// Whether any broker's controlled shutdown waits until the others have applied the new
    /// leaders. Meanwhile, this broker reports each applied image with an immediate heartbeat.
    has_pending_shutdown: bool,
    /// Why the lifecycle has stopped, and until when the broker waits for its storage to close.
    closing: Option<(ShutdownReason, MonoTime)>,
    outputs: VecDeque<BrokerOutput>,
}

impl Broker {
    /// Creates a broker that stores replicas. Pass [`BrokerInput::Start`] to start it. The broker
    /// registers with the directories of `storage`, which replace those of `lifecycle`.
    ///
    /// You keep the [`ReplicaStorage`](crate::replicas::ReplicaStorage) yourself, and run the
    /// broker's [jobs](Broker::poll_storage_job) on it. If the storage uses other threads, also set
    /// a [waker](Broker::set_waker).
    pub fn new(
        mut lifecycle: LifecycleConfig,
        cache: MetadataCacheConfig,
        storage: ReplicaStorageConfig,
    ) -> Broker {
        lifecycle.directories = storage.directories.iter().map(|(id, _)| *id).collect();
        if storage.hosts_store {
            let kind = if storage.has_states { STATES_FEATURE } else { LOGS_FEATURE };
            lifecycle.features.insert(kind.to_owned(), store_nodes::LEVELS);
            lifecycle.features.insert(watermarks::FEATURE.to_owned(), watermarks::LEVELS);
            lifecycle.features.insert(Features::TABLES.to_owned(), Features::TABLES_LEVELS);
        }
        Broker::create(lifecycle, cache, storage)
    }

    fn create(
        mut lifecycle: LifecycleConfig,
        cache: MetadataCacheConfig,
        mut storage: ReplicaStorageConfig,
    ) -> Broker {
        let broker = lifecycle.node_id;
        if storage.inter_broker_listener.is_none() {
            storage.inter_broker_listener =
                lifecycle.listeners.first().map(|listener| listener.name.clone());
        }

        Broker {
            metadata_cache: MetadataCache::new(&lifecycle.cluster_id, cache),
            replicas: LocalReplicas::new(
                broker,
                storage,
                lifecycle.previous_broker_epoch.is_some(),
            )
            .with_closed_replicas(std::mem::take(&mut lifecycle.closed_replicas)),
            alter_partition_manager: AlterPartitionManager::new(broker),
            assignments_manager: AssignmentsManager::new(broker),
            lifecycle: BrokerLifecycleManager::new(lifecycle),
            registration_check: RegistrationCheck::default(),
            shards: None,
            has_shard_results: false,
            is_recovered: false,
            has_requested_unfencing: false,
            has_pending_shutdown: false,
            closing: None,
            outputs: VecDeque::new(),
        }
    }

    /// Sets the waker through which other threads notify the driver, for example after they have
    /// proposed an ISR change or failed a directory. When the waker is woken, pass
    /// [`BrokerInput::Tick`].
    pub fn set_waker(&mut self, waker: Waker) {
        if let Some(shards) = &self.shards {
            shards.set_waker(waker.clone());
        }
        self.replicas.set_waker(waker);
    }

    /// Handles an input. Take all outputs with [`poll`](Broker::poll) afterwards.
    pub fn handle(&mut self, now: MonoTime, input: BrokerInput) {
        match input {
            BrokerInput::Start => self.lifecycle.handle(now, LifecycleInput::Start),
            BrokerInput::Tick => {}
            BrokerInput::Response { id, response } => self.on_response(now, id, response),
            // A worker's session has the same length at every controller.
            BrokerInput::ControllerChanged if self.is_worker() => {}
            BrokerInput::ControllerChanged => self.lifecycle.schedule_request_immediately(now),
            BrokerInput::WantFence(true) if self.is_worker() => {
                let text = "a worker cannot ask to be fenced; shut it down, or drain it";
                self.outputs.push_back(BrokerOutput::Warning(text.to_owned()));
            }
            BrokerInput::WantFence(wanted) => {
                self.lifecycle.handle(now, LifecycleInput::WantFence(wanted))
            }
            BrokerInput::DirectoryFailed(id) => {
                match self.replicas.directories().find(|directory| directory.id() == id) {
                    Some(directory) => directory.fail("it was reported as failed"),
                    None => self.lifecycle.handle(now, LifecycleInput::DirectoryFailed(id)),
                }
            }
            BrokerInput::BeginControlledShutdown => self.begin_controlled_shutdown(now),
            BrokerInput::Stop => self.lifecycle.handle(now, LifecycleInput::Stop),
        }
        self.drive(now);
    }

    /// Tells the broker that the metadata log was restored by a disaster recovery, and continues at
    /// offset `start`. [`publish_image`](Self::publish_image) does that for the
    /// [recovery that an image names](MetadataImage::last_recovery), so you need this method only
    /// if your snapshots can come from Kafka, which omits the recoveries.
    ///
    /// A recovery can lose topics and reassignments. The broker therefore treats a replica that
    /// such an image lacks as [unknown](crate::replicas::RemovalReason::Unknown), and does not
    /// delete its data.
    pub fn set_last_recovery(&mut self, start: Offset) {
        self.replicas.set_last_recovery(start);
    }

    /// Reports a committed `RemoveTopicRecord`, before the image that it changes. The broker then
    /// deletes the replicas of that topic which it finds at its start, instead of quarantining
    /// them.
    pub fn on_topic_removed(&mut self, topic: TopicId) {
        self.replicas.on_topic_removed(topic);
    }

    /// Takes the file that the previous process has [written](StorageJob::take_known_topics),
    /// before the first image. With that file and the [history of the log](Self::set_log_history),
    /// the broker recognizes a deletion even if a snapshot has replaced its record.
    pub fn restore_known_topics(&mut self, file: &[u8]) {
        self.replicas.known_topics().restore(file);
    }

    /// Tells the broker the history of the log in which the next image ends at `end`.
    pub fn set_log_history(&mut self, history: &EpochHistory, end: Offset) {
        self.replicas.known_topics().set_position(history, end);
    }

    /// Takes a reading of the node's clock, which a store compares with those of the other nodes.
    pub fn set_wall_time(&mut self, now: MonoTime, wall: WallTime) {
        self.replicas.set_wall_time(now, wall);
    }

    /// Reports how long the running write of the node's metadata log has taken so far, or zero if
    /// there is none. Heartbeats go on while that log hangs, so the controller must learn that the
    /// broker would not take a new role.
    pub fn set_metadata_delay(&mut self, delay: Duration) {
        self.replicas.set_metadata_delay(delay);
    }

    /// Publishes an image that contains all records before `end`. Take all outputs with
    /// [`poll`](Broker::poll) afterwards.
    ///
    /// If the image's program level is too high, the broker stops instead, with
    /// [`ShutdownReason::UnsupportedLevel`]. A broker with several directories also stops if the
    /// `metadata.version` is [too old](ShutdownReason::SeveralDirectoriesUnsupported).
    pub fn publish_image(&mut self, now: MonoTime, image: MetadataImage, end: Offset) {
        if let Err(error) = self.lifecycle.config().program_levels.check(&image, false) {
            self.lifecycle.stop(ShutdownReason::UnsupportedLevel(error));
            return self.drive(now);
        }

        // At an older version, the controller would keep the replicas of a failed directory as
        // leaders, and a start without that directory would create them again, empty.
        //
        // Only an image with the registration of this process shows the current version. An earlier
        // image can be a snapshot from before an upgrade.
        let config = self.lifecycle.config();
        let is_current =
            image.broker(config.node_id).is_some_and(|own| own.incarnation == config.incarnation);
        if self.replicas.has_several_directories()
            && is_current
            && !image.features().metadata_version().has_directories()
        {
            self.lifecycle.stop(ShutdownReason::SeveralDirectoriesUnsupported);
            return self.drive(now);
        }

        if let Some(recovery) = image.last_recovery() {
            self.set_last_recovery(recovery.start.offset);
        }

        let before = self.metadata_cache.image().clone();
        let delta = Delta::new(before, image);
        self.metadata_cache.on_metadata_update(&delta, delta.after(), end);

        if self.is_worker() {
            self.apply_delta_to_shards(now, &delta, end);
            return self.drive(now);
        }

        self.replicas.apply_delta(&delta, end);
        let replicas = &self.replicas;
        self.assignments_manager.retain_assignments(|partition| replicas.has_replica(partition));

        if delta.has_changed(ImageSection::Cluster) {
            self.has_pending_shutdown = delta.after().brokers().any(is_awaiting_shutdown);
        }
        if quorate_version::is_in_use(delta.after()) {
            self.lifecycle.handle(now, LifecycleInput::ManagerFound);
        }
        if self.registration_needs_refresh(&delta) {
            self.lifecycle.handle(now, LifecycleInput::RegisterAgain);
        }
        self.drive(now);
    }

    /// Returns the next job for your storage. Call this method after you have drained the outputs.
    /// The job can block, so [run](StorageJob::run) it on another thread. There is no further job
    /// until you pass its result to [`on_storage_job_done`](Self::on_storage_job_done).
    pub fn poll_storage_job(&mut self) -> Option<StorageJob> {
        self.replicas.poll_job()
    }

    /// Reports the result of a storage job. Drain the outputs with [`poll`](Broker::poll)
    /// afterwards.
    pub fn on_storage_job_done(&mut self, now: MonoTime, result: StorageJobResult) {
        self.replicas.on_job_done(now, result);

        // A start opens its replicas in many jobs, whose reports can share their heartbeats.
        let is_starting = !self.is_recovered && self.replicas.has_pending_changes();
        if self.replicas.has_unsent_log_reports() && !is_starting {
            self.lifecycle.schedule_request_immediately(now);
        }
        self.drive(now);
    }

    /// The next output, in order.
    pub fn poll(&mut self) -> Option<BrokerOutput> {
        self.outputs.pop_front()
    }

    /// The time at which the driver must pass [`BrokerInput::Tick`], or `None` if no timer is
    /// running. A time in the past means immediately.
    pub fn deadline(&self) -> Option<MonoTime> {
        if self.has_shard_results {
            return Some(MonoTime::ZERO);
        }
        let of_shards = self.shards.as_ref().and_then(LocalShards::deadline);
        if self.is_stopped() {
            // A worker waits for its shard calls instead, and each call has its own deadline.
            return self.closing.and_then(|(_, deadline)| {
                if self.is_worker() { of_shards } else { Some(deadline) }
            });
        }
        [
            of_shards,
            self.lifecycle.deadline(),
            self.replicas.deadline(),
            self.alter_partition_manager.deadline(),
            self.assignments_manager.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Whether the storage has closed, and no directory or replica has failed. Then all records are
    /// durable, and the driver may write the [clean-shutdown file](crate::clean_shutdown).
    pub fn is_storage_closed(&self) -> bool {
        self.replicas.is_closed() && self.replicas.directories().all(ReplicaDirectory::is_intact)
    }

    /// The epoch for the [clean-shutdown file](crate::clean_shutdown); `None` if the file must not
    /// be written.
    pub fn clean_shutdown_epoch(&self) -> Option<BrokerEpoch> {
        // A process that has not registered has not touched the records of the previous process.
        let epoch = self.lifecycle.epoch().or(self.lifecycle.config().previous_broker_epoch);

        // As in Kafka, a stop is unclean if the logs have not been recovered since the last crash,
        // because the damage from that crash is still on disk.
        epoch.filter(|_| {
            !self.is_worker() && self.replicas.is_repaired() && self.is_storage_closed()
        })
    }

    /// The replicas as the stop has left them. Store them together with the
    /// [epoch](Self::clean_shutdown_epoch) of a clean shutdown.
    pub fn closed_replicas(&self) -> &ClosedReplicas {
        self.replicas.closed_replicas()
    }

    /// The metadata cache, which handles requests of clients.
    pub fn metadata_cache(&self) -> &MetadataCache {
        &self.metadata_cache
    }

    /// The registration and state of the broker.
    pub fn lifecycle(&self) -> &BrokerLifecycleManager {
        &self.lifecycle
    }

    /// The partitions that this broker leads and follows.
    pub fn replicas(&self) -> &LocalReplicas {
        &self.replicas
    }

    fn is_stopped(&self) -> bool {
        self.lifecycle.state() == BrokerState::ShuttingDown
    }

    /// Whether to register again because the registration is incomplete. Checked after a change of
    /// `metadata.version` or of the registration.
    fn registration_needs_refresh(&self, delta: &Delta) -> bool {
        let config = self.lifecycle.config();
        let has_changed = delta.metadata_version().is_some()
            || (delta.has_changed(ImageSection::Cluster)
                && delta.brokers().any(|change| change.key == config.node_id));
        let image = delta.after();
        let own = image
            .broker(config.node_id)
            .filter(|broker| Some(broker.epoch) == self.lifecycle.epoch());
        let Some(own) = own.filter(|_| has_changed) else {
            return false;
        };

        // An older `metadata.version` has no directories (KIP-858).
        let lacks_directories = own.directories.is_empty()
            && image.features().metadata_version().has_directories()
            && !config.directories.is_empty();

        // A delayed registration request that lacks the tables feature can overwrite a later
        // registration that listed the feature.
        let has_lost_tables = !own.features.contains_key(Features::TABLES)
            && quorate_version::is_in_use(delta.before())
            && quorate_version::is_in_use(image);
        lacks_directories || has_lost_tables
    }

    fn on_response(&mut self, now: MonoTime, id: BrokerRequestId, response: Option<Response>) {
        match id {
            BrokerRequestId::Lifecycle(id) => {
                if let Some((shards, response)) = self.shards.as_mut().zip(response.as_ref()) {
                    shards.on_response(id, response);
                }
                if let Some(Response::BrokerHeartbeat(response)) = &response {
                    let interval = self.lifecycle.heartbeat_interval();
                    self.replicas.on_heartbeat_response(now, id, response, interval);
                    if self.replicas.log_reporter().on_response(id, response) {
                        self.lifecycle.schedule_request_immediately(now);
                    }
                }
                self.lifecycle.handle(now, LifecycleInput::Response { id, response })
            }
            BrokerRequestId::Isr(id) => {
                let response = response.and_then(|response| response.try_into().ok());
                self.alter_partition_manager.on_response(now, id, response);
            }
            BrokerRequestId::Directories(id) => {
                let response = response.and_then(|response| response.try_into().ok());
                let replicas = &self.replicas;
                self.assignments_manager
                    .on_response(now, id, response, |partition| replicas.has_replica(partition));
            }
        }
    }

    fn begin_controlled_shutdown(&mut self, now: MonoTime) {
        if let Some(shards) = &mut self.shards {
            shards.begin_leaving(now);
        }
        let deadline = now + self.lifecycle.config().controlled_shutdown_timeout / 2;
        if self.replicas.on_shutdown_started(now, deadline) {
            self.lifecycle.handle(now, LifecycleInput::BeginControlledShutdown);
        }
    }

    /// Ticks all parts and passes their outputs on until there are none left.
    fn drive(&mut self, now: MonoTime) {
        self.drive_shards(now);
        self.lifecycle.handle(now, LifecycleInput::Tick);
        loop {
            let mut any = self.process_lifecycle_outputs(now);
            any |= self.process_replicas_outputs(now);
            any |= self.request_unfencing_if_ready(now);
            any |= !self.is_stopped() && self.process_isr_outputs(now);
            if !any {
                break;
            }
        }

        if self.is_stopped() {
            return self.finish_closing(now);
        }
        self.send_directory_assignments(now);
    }

    /// Handles the lifecycle's outputs. Returns whether there were any outputs.
    fn process_lifecycle_outputs(&mut self, now: MonoTime) -> bool {
        let mut any = false;
        while let Some(output) = self.lifecycle.poll() {
            any = true;
            match output {
                LifecycleOutput::Send { id, mut request } => {
                    if let Request::BrokerHeartbeat(heartbeat) = &mut request {
                        match &mut self.shards {
                            Some(shards) => shards.add_to_heartbeat(id, heartbeat),
                            None => {
                                self.replicas.log_reporter().add_to_heartbeat(id, heartbeat);
                                self.replicas.disk_reporter().add_to_heartbeat(now, heartbeat);
                                self.replicas.add_store_report(now, id, heartbeat);
                            }
                        }

                        let config = self.lifecycle.config();
                        let image = self.metadata_cache.image();
                        let warning =
                            self.registration_check.on_heartbeat(now, config, image, heartbeat);
                        self.outputs.extend(warning.map(BrokerOutput::Warning));
                    }
                    self.send(BrokerRequestId::Lifecycle(id), request);
                }

                LifecycleOutput::Registered { epoch } => {
                    if let Some(shards) = &mut self.shards {
                        shards.on_registered(epoch);
                        self.on_shards_updated(now);
                    }
                    self.replicas.on_registered(epoch);
                    self.alter_partition_manager.on_registered(now, epoch);
                    self.assignments_manager.on_registered(now, epoch);
                    self.outputs.push_back(BrokerOutput::Lifecycle(output));
                }

                LifecycleOutput::Stopped(reason) => {
                    if let Some(shards) = &mut self.shards {
                        shards.stop();
                    }
                    self.replicas.close();
                    let deadline = now + self.lifecycle.config().controlled_shutdown_timeout;
                    self.closing = Some((reason, deadline));
                }

                _ => self.outputs.push_back(BrokerOutput::Lifecycle(output)),
            }
        }
        any
    }

    /// Reports the stop when the storage has closed, or has taken too long.
    fn finish_closing(&mut self, now: MonoTime) {
        if self
            .shards
            .as_ref()
            .is_some_and(|shards| !shards.is_closed() && !shards.has_leave_expired())
        {
            return;
        }

        let is_closed = self.replicas.is_closed();
        let Some((mut reason, _)) = self.closing.take_if(|(_, until)| is_closed || *until <= now)
        else {
            return;
        };

        if !is_closed {
            let text = "the storage has not closed in time, so this stop does not count as clean";
            self.outputs.push_back(BrokerOutput::Warning(text.to_owned()));
        }
        if self.has_lost_all_directories() {
            reason = ShutdownReason::AllDirectoriesFailed;
        }
        self.outputs.push_back(BrokerOutput::Lifecycle(LifecycleOutput::Stopped(reason)));
    }

    fn has_lost_all_directories(&self) -> bool {
        self.replicas.directories().all(ReplicaDirectory::has_failed)
    }

    /// Ticks the replicas and handles their outputs. Returns whether there were any outputs.
    fn process_replicas_outputs(&mut self, now: MonoTime) -> bool {
        self.replicas.tick(now);

        let mut any = false;
        while let Some(output) = self.replicas.poll() {
            any = true;
            match output {
                ReplicasOutput::RecoveryStarted => {
                    self.lifecycle.handle(now, LifecycleInput::RecoveryStarted)
                }
                ReplicasOutput::Applied { end, registered_epoch, is_recovered } => {
                    self.lifecycle.handle(now, LifecycleInput::Published { end, registered_epoch });
                    if self.has_pending_shutdown && is_recovered {
                        self.lifecycle.schedule_request_immediately(now);
                    }
                    self.is_recovered |= is_recovered && !self.has_lost_all_directories();
                }
                ReplicasOutput::ProposeIsr(partition, change) => {
                    // A partition has one proposal at a time, and the previous proposal was
                    // resolved or withdrawn.
                    let submitted =
                        self.alter_partition_manager.submit_change(now, partition, change);
                    debug_assert_eq!(submitted, Ok(()));
                }
                ReplicasOutput::WithdrawIsr(partition) => {
                    self.alter_partition_manager.withdraw_change(partition)
                }
                ReplicasOutput::ReportDirectory(partition, directory) => {
                    self.assignments_manager.queue_assignment(now, partition, directory)
                }
                ReplicasOutput::CopyIgnored { partition, path, used } => {
                    let text = format!(
                        "the copy of {partition} in {} is ignored, because the replica is in the directory \
                         {used}; compare the two, and move the copy away while the broker is stopped",
                        path.display()
                    );
                    self.outputs.push_back(BrokerOutput::Warning(text));
                }
                ReplicasOutput::ReplicaOffline(text)
                | ReplicasOutput::EntriesLost(text)
                | ReplicasOutput::DiskProblem(text) => {
                    self.outputs.push_back(BrokerOutput::Warning(text));
                }
                ReplicasOutput::HeartbeatNeeded => self.lifecycle.schedule_request_immediately(now),
                ReplicasOutput::ReadyToShutDown => {
                    self.lifecycle.handle(now, LifecycleInput::BeginControlledShutdown);
                }
                ReplicasOutput::UnknownReplicas(replicas) => {
                    let warnings = unknown_replica_warnings(replicas).into_iter();
                    self.outputs.extend(warnings.map(BrokerOutput::Warning));
                }
                ReplicasOutput::DirectoryFailed { directory, path, reason } => {
                    let text = format!(
                        "the log directory {} ({directory}) is offline: {reason}; repair or replace it, \
                         and restart the broker",
                        path.display()
                    );
                    self.outputs.push_back(BrokerOutput::Warning(text));
                    self.on_directory_failed(now, directory);
                }
            }
        }
        any
    }

    /// Returns whether the broker has become ready just now.
    ///
    /// The reports of the logs are sent first. Otherwise the traffic of the first elected
    /// partitions would delay the reports for which the other partitions wait.
    fn request_unfencing_if_ready(&mut self, now: MonoTime) -> bool {
        if self.has_requested_unfencing
            || !self.is_recovered
            || self.replicas.has_unsent_log_reports()
            || (!self.is_worker() && !self.replicas.has_first_measurement())
        {
            return false;
        }

        self.has_requested_unfencing = true;
        self.lifecycle.handle(now, LifecycleInput::ReadyToUnfence);
        true
    }

    fn on_directory_failed(&mut self, now: MonoTime, directory: DirectoryId) {
        self.lifecycle.handle(now, LifecycleInput::DirectoryFailed(directory));

        // A controlled shutdown moves the leaderships now, instead of after the session's timeout.
        if self.has_lost_all_directories() {
            self.begin_controlled_shutdown(now);
        }
    }

    /// Ticks the ISR manager and handles its outputs. Returns whether there were any outputs.
    fn process_isr_outputs(&mut self, now: MonoTime) -> bool {
        self.alter_partition_manager.tick(now);

        let mut any = false;
        while let Some(output) = self.alter_partition_manager.poll() {
            any = true;
            match output {
                isr::IsrOutput::Send { id, request } => {
                    self.send(BrokerRequestId::Isr(id), request)
                }
                isr::IsrOutput::Resolved { partition, result } => {
                    self.replicas.on_isr_response(partition, &result);
                }
            }
        }
        any
    }

    fn send_directory_assignments(&mut self, now: MonoTime) {
        self.assignments_manager.tick(now);
        while let Some((id, request)) = self.assignments_manager.poll() {
            self.send(BrokerRequestId::Directories(id), request);
        }
    }

    fn send(&mut self, id: BrokerRequestId, request: impl Into<Request>) {
        self.outputs.push_back(BrokerOutput::Send { id, request: request.into() });
    }
}

/// Whether a broker is in a controlled shutdown, and waits for the permission to stop.
fn is_awaiting_shutdown(broker: &BrokerRegistration) -> bool {
    broker.in_controlled_shutdown && !broker.fenced && broker.holds_replicas()
}
