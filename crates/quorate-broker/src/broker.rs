//! A broker whose replicas hold no data. It combines all parts of this crate.
//!
//! The example cluster and the simulator run it. It does no I/O: the driver passes inputs to it and
//! executes its outputs. All outputs of an input must be taken before the next input.
//!
//! A new image is published in this order: first to the cache, which clients read; then to the
//! replicas; then to the lifecycle, whose heartbeats report the image's offset. The first image
//! makes the broker ready to be unfenced.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use quorate_metadata::{Delta, ImageSection, MetadataImage};
use quorate_protocol::messages::{FetchRequest, FetchResponse, Request, Response};
use quorate_types::{DirectoryId, ErrorCode, MonoTime, NodeId, Offset};

use crate::cache::{MetadataCache, MetadataCacheConfig};
use crate::directory_assignments::{self, AssignmentsManager};
use crate::isr::{self, AlterPartitionManager};
use crate::lifecycle::{
    self, BrokerLifecycleManager, BrokerState, LifecycleConfig, LifecycleInput, LifecycleOutput,
};
use crate::outbound_requests::RequestNumber;
use crate::replicas::{self, DatalessReplicas, FollowerFetch, IsrRequest, LocalReplicas};

/// The id of a broker's request: the part that has sent it, and the number that this part gave it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BrokerRequestId {
    /// Registration or heartbeat, to the active controller.
    Lifecycle(RequestNumber),
    /// AlterPartition, to the active controller.
    Isr(RequestNumber),
    /// AssignReplicasToDirs, to the active controller.
    Directories(RequestNumber),
    /// Fetch, to the leader.
    Fetch(NodeId, RequestNumber),
}

/// The receiver of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestTarget {
    /// The active controller.
    ActiveController,
    /// A broker, on its listener for brokers.
    Broker(NodeId),
}

impl BrokerRequestId {
    /// After this time the broker sends the request again. The driver must give it up by then, or
    /// there are two copies.
    pub fn timeout(self) -> Duration {
        match self {
            BrokerRequestId::Lifecycle(_) => lifecycle::REQUEST_TIMEOUT,
            BrokerRequestId::Isr(_) => isr::REQUEST_TIMEOUT,
            BrokerRequestId::Directories(_) => directory_assignments::REQUEST_TIMEOUT,
            BrokerRequestId::Fetch(..) => replicas::REQUEST_TIMEOUT,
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
    /// A request has got its response or has failed. Late, lost and repeated responses are allowed.
    Response {
        /// The id of the request.
        id: BrokerRequestId,
        /// The response; `None` if the request has failed.
        response: Option<Response>,
    },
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
    /// Send a request.
    Send {
        /// The id for [`BrokerInput::Response`].
        id: BrokerRequestId,
        /// The receiver.
        to: RequestTarget,
        /// The request, in the newest version that both sides support.
        request: Request,
    },
    /// An event of the lifecycle, but never [`LifecycleOutput::Send`].
    Lifecycle(LifecycleOutput),
}

/// A broker without data. See the [module](self).
#[derive(Debug)]
pub struct Broker {
    lifecycle: BrokerLifecycleManager,
    metadata_cache: MetadataCache,
    replicas: LocalReplicas,
    dataless_replicas: DatalessReplicas,
    alter_partition_manager: AlterPartitionManager,
    assignments_manager: AssignmentsManager,
    has_published_image: bool,
    outputs: VecDeque<BrokerOutput>,
}

impl Broker {
    /// A broker that has not started. Its replicas are in its first directory.
    pub fn new(lifecycle: LifecycleConfig, cache: MetadataCacheConfig) -> Broker {
        let broker = lifecycle.node_id;
        let directory = lifecycle.directories.first().copied();
        let cache = MetadataCache::new(&lifecycle.cluster_id, cache);
        Broker {
            metadata_cache: cache,
            replicas: LocalReplicas::new(broker),
            dataless_replicas: DatalessReplicas::new(
                broker,
                directory.unwrap_or(DirectoryId::UNASSIGNED),
            ),
            alter_partition_manager: AlterPartitionManager::new(broker),
            assignments_manager: AssignmentsManager::new(broker),
            lifecycle: BrokerLifecycleManager::new(lifecycle),
            has_published_image: false,
            outputs: VecDeque::new(),
        }
    }

    /// Handles an input. Take all outputs with [`poll`](Broker::poll) afterwards.
    pub fn handle(&mut self, now: MonoTime, input: BrokerInput) {
        match input {
            BrokerInput::Start => self.lifecycle.handle(now, LifecycleInput::Start),
            BrokerInput::Tick => {}
            BrokerInput::Response { id, response } => self.on_response(now, id, response),
            BrokerInput::DirectoryFailed(directory) => {
                self.lifecycle.handle(now, LifecycleInput::DirectoryFailed(directory))
            }
            BrokerInput::BeginControlledShutdown => {
                self.lifecycle.handle(now, LifecycleInput::BeginControlledShutdown)
            }
            BrokerInput::Stop => self.lifecycle.handle(now, LifecycleInput::Stop),
        }
        self.drive(now);
    }

    /// Publishes an image that contains all records before `end`. Take all outputs with
    /// [`poll`](Broker::poll) afterwards.
    pub fn publish_image(&mut self, now: MonoTime, image: MetadataImage, end: Offset) {
        let broker = self.lifecycle.config().node_id;
        let before = self.metadata_cache.image().clone();
        self.metadata_cache.publish(image.clone(), end);
        let delta = Delta::new(before, image);
        let shutting_down = self.lifecycle.state() >= BrokerState::PendingControlledShutdown;
        for replica in self.replicas.apply_delta(&delta, shutting_down, &mut self.dataless_replicas)
        {
            self.assignments_manager.queue_assignment(now, replica.partition, replica.directory);
        }
        let replicas = &self.replicas;
        self.assignments_manager.retain_assignments(|partition| replicas.has_replica(partition));
        let registered = delta.after().broker(broker).map(|broker| broker.epoch);
        self.lifecycle.handle(now, LifecycleInput::Published { end, registered_epoch: registered });
        if !std::mem::replace(&mut self.has_published_image, true) {
            self.lifecycle.handle(now, LifecycleInput::ReadyToUnfence);
        }
        if self.registration_needs_refresh(&delta) {
            self.lifecycle.handle(now, LifecycleInput::RegisterAgain);
        }
        self.drive(now);
    }

    /// Handles a Fetch. Followers get an empty response, and consumers an error. Take all outputs
    /// with [`poll`](Broker::poll) afterwards.
    pub fn handle_fetch(&mut self, now: MonoTime, request: &FetchRequest) -> FetchResponse {
        let image = self.metadata_cache.image();
        let response = DatalessReplicas::handle_fetch(&mut self.replicas, request, image);
        self.drive(now);
        response
    }

    /// The next output, in order.
    pub fn poll(&mut self) -> Option<BrokerOutput> {
        self.outputs.pop_front()
    }

    /// The latest time for the next [`BrokerInput::Tick`].
    pub fn deadline(&self) -> Option<MonoTime> {
        if self.is_stopped() {
            return None;
        }
        [
            self.lifecycle.deadline(),
            self.alter_partition_manager.deadline(),
            self.assignments_manager.deadline(),
            self.dataless_replicas.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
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

    /// Whether to register again because the registration has no directories although
    /// `metadata.version` allows them (KIP-858). Checked after a change of `metadata.version` or of
    /// the registration.
    fn registration_needs_refresh(&self, delta: &Delta) -> bool {
        let config = self.lifecycle.config();
        let has_changed = delta.metadata_version().is_some()
            || (delta.has_changed(ImageSection::Cluster)
                && delta.brokers().any(|change| change.key == config.node_id));
        let lacks_directories = delta.after().broker(config.node_id).is_some_and(|broker| {
            Some(broker.epoch) == self.lifecycle.epoch() && broker.directories.is_empty()
        });
        let version = delta.after().features().metadata_version();
        has_changed
            && lacks_directories
            && version.has_directories()
            && !config.directories.is_empty()
    }

    fn on_response(&mut self, now: MonoTime, id: BrokerRequestId, response: Option<Response>) {
        match id {
            BrokerRequestId::Lifecycle(id) => {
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
            BrokerRequestId::Fetch(leader, id) => {
                let response = response.and_then(|response| response.try_into().ok());
                self.dataless_replicas.on_response(now, leader, id, response);
            }
        }
    }

    /// Ticks all parts and passes their outputs on until there are none left.
    fn drive(&mut self, now: MonoTime) {
        self.lifecycle.handle(now, LifecycleInput::Tick);
        while let Some(output) = self.lifecycle.poll() {
            self.on_lifecycle_output(now, output);
        }
        if self.is_stopped() {
            return;
        }
        self.alter_partition_manager.tick(now);
        self.assignments_manager.tick(now);
        self.dataless_replicas.tick(now);
        loop {
            let requested = self.submit_isr_changes(now);
            let resolved = self.forward_isr_outputs(now);
            if !requested && !resolved {
                break;
            }
        }
        self.send_directory_assignments();
        self.send_follower_fetches();
    }

    fn on_lifecycle_output(&mut self, now: MonoTime, output: LifecycleOutput) {
        match output {
            LifecycleOutput::Send { id, request } => {
                self.send(BrokerRequestId::Lifecycle(id), RequestTarget::ActiveController, request)
            }
            other => {
                if let LifecycleOutput::Registered { epoch } = &other {
                    self.replicas.on_registered(*epoch);
                    self.dataless_replicas.on_registered(*epoch);
                    self.alter_partition_manager.on_registered(now, *epoch);
                    self.assignments_manager.on_registered(now, *epoch);
                }
                self.outputs.push_back(BrokerOutput::Lifecycle(other));
            }
        }
    }

    /// Returns whether there were any.
    fn submit_isr_changes(&mut self, now: MonoTime) -> bool {
        let mut any = false;
        while let Some(request) = self.replicas.poll() {
            any = true;
            match request {
                IsrRequest::Withdraw(partition) => {
                    self.alter_partition_manager.withdraw_change(partition)
                }
                IsrRequest::Change(partition, change) => {
                    if self.alter_partition_manager.submit_change(now, partition, change).is_err() {
                        let not_attempted = Err(ErrorCode::OperationNotAttempted);
                        self.replicas.on_isr_response(
                            partition,
                            &not_attempted,
                            self.metadata_cache.image(),
                        );
                    }
                }
            }
        }
        any
    }

    fn forward_isr_outputs(&mut self, now: MonoTime) -> bool {
        let mut any = false;
        while let Some(output) = self.alter_partition_manager.poll() {
            any = true;
            match output {
                isr::IsrOutput::Send { id, request } => {
                    self.send(BrokerRequestId::Isr(id), RequestTarget::ActiveController, request)
                }
                isr::IsrOutput::Resolved { partition, result } => {
                    self.replicas.on_isr_response(partition, &result, self.metadata_cache.image());
                }
            }
        }
        self.alter_partition_manager.tick(now);
        any
    }

    fn send_directory_assignments(&mut self) {
        while let Some((id, request)) = self.assignments_manager.poll() {
            self.send(BrokerRequestId::Directories(id), RequestTarget::ActiveController, request);
        }
    }

    fn send_follower_fetches(&mut self) {
        while let Some(FollowerFetch { id, leader, request }) = self.dataless_replicas.poll() {
            self.send(BrokerRequestId::Fetch(leader, id), RequestTarget::Broker(leader), request);
        }
    }

    fn send(&mut self, id: BrokerRequestId, to: RequestTarget, request: impl Into<Request>) {
        self.outputs.push_back(BrokerOutput::Send { id, to, request: request.into() });
    }
}
