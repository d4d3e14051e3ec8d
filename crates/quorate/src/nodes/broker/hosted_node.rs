//! Connects a [`BrokerNode`] on the event loop with the storage thread and the user's tasks. It
//! decides nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use crossbeam_channel::Sender;
use quorate_broker::__private::{ShardCall, ShardCallResult};
use quorate_broker::replicas::StorageJobResult;
use quorate_kafka_node::broker::BrokerNode;
use quorate_kafka_node::broker::routing::TopicCreation;
use quorate_kafka_node::events::{KafkaEvent, PublishedMetadata};
use quorate_kafka_node::metrics::KafkaMetrics;
use quorate_metadata::PartitionId;
use quorate_node::connection_pool::OutboundError;
use quorate_node::disk::DiskJob;
use quorate_node::events::NodeEvent;
use quorate_node::io::{MessageHandler, Node, NodeFailure, NodeInput, NodeOutput, Now};
use quorate_node::metrics::EventLoopMetrics;
use quorate_protocol::messages::{Request, Response};
use quorate_types::{BrokerEpoch, ErrorCode, MonoTime};
use tokio::sync::oneshot;

use super::handle::SharedBroker;
use super::storage_thread::StorageCommand;
use crate::nodes::metadata_watch::MetadataSender;

type ResponseSender = oneshot::Sender<Result<Response, OutboundError>>;

/// A message to the event loop.
pub(crate) enum BrokerMessage {
    JobDone(StorageJobResult),
    CallDone(ShardCallResult),
    LoadsMeasured(BTreeMap<PartitionId, u64>),
    SendToController(Box<Request>, ResponseSender),
    CreateTopics(TopicCreation),
    WantFence(bool),
    /// Ends the node at once, with this reason as its failure.
    Abort(String),
}

/// Where the user's code runs.
pub(crate) enum UserCode {
    Storage(Sender<StorageCommand>),
    /// Spawns a call of a worker's owner.
    Owner(Box<dyn Fn(ShardCall) + Send>),
}

/// The state of the node, for other threads.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct BrokerStatus {
    pub(crate) epoch: Option<BrokerEpoch>,
    /// Whether the broker's own metadata shows it as unfenced, so that its clients can find it.
    pub(crate) is_unfenced: bool,
    /// When a worker's lease expires, by the clock of the lease. A change wakes nobody.
    pub(crate) lease_expires_at: Option<MonoTime>,
    /// Whether a worker has passed its trial. A change wakes nobody.
    pub(crate) has_passed_trial: bool,
    /// Why the controller rejects the registration.
    pub(crate) registration_error: Option<ErrorCode>,
    /// Why the broker has stopped by itself, or why its stop is not clean.
    pub(crate) failure: Option<String>,
}

pub(super) struct HostedNode {
    node: BrokerNode,
    shared: Arc<SharedBroker>,
    user_code: UserCode,
    publisher: MetadataSender,
    /// The tasks that wait for the active controller, by the ids of their requests.
    callers: BTreeMap<u64, ResponseSender>,
    last_request_id: u64,
    is_shutdown_requested: bool,
    abort_reason: Option<String>,
    /// A node that stops by itself reports the reason as its last warning.
    last_warning: String,
}

impl HostedNode {
    pub(super) fn new(
        node: BrokerNode,
        shared: Arc<SharedBroker>,
        user_code: UserCode,
        publisher: MetadataSender,
    ) -> HostedNode {
        HostedNode {
            node,
            shared,
            user_code,
            publisher,
            callers: BTreeMap::new(),
            last_request_id: 0,
            is_shutdown_requested: false,
            abort_reason: None,
            last_warning: String::new(),
        }
    }

    fn send_to_storage(&self, command: StorageCommand) {
        // Jobs contain their panics, so the thread runs for as long as this sender exists.
        if let UserCode::Storage(storage) = &self.user_code {
            let _ = storage.send(command);
        }
    }

    /// Publishes the router, the status and the metadata in this order, so that a task that sees
    /// one also sees the earlier ones.
    fn publish(&self) {
        let router = self.node.router();
        let is_new_router = !Arc::ptr_eq(router, &self.shared.router.load());
        if is_new_router {
            self.shared.router.store(router.clone());
        }

        let lifecycle = self.node.broker().lifecycle();
        let epoch = lifecycle.epoch();
        let registration = router.metadata_cache().image().broker(lifecycle.config().node_id);
        let is_unfenced = !lifecycle.is_fenced()
            && registration.is_some_and(|broker| Some(broker.epoch) == epoch && !broker.fenced);
        self.shared.status.send_if_modified(|status| {
            status.lease_expires_at = self.node.broker().lease_expires_at();
            status.has_passed_trial = self.node.broker().has_passed_trial();
            let new = (epoch, is_unfenced, self.node.registration_error());
            let is_new = (status.epoch, status.is_unfenced, status.registration_error) != new;
            (status.epoch, status.is_unfenced, status.registration_error) = new;
            is_new
        });

        if is_new_router {
            let cache = router.metadata_cache();
            let metadata = PublishedMetadata { image: cache.image().clone(), end: cache.end() };
            self.publisher.send_replace(Some(metadata));
        }
    }

    fn record_failure(&mut self) {
        let unclosed = self.node.broker().unclosed_shards();
        let failure = if !self.is_shutdown_requested {
            std::mem::take(&mut self.last_warning)
        } else if !unclosed.is_empty() {
            format!(
                "these shards were not closed within the leave timeout, so their last flush may be lost: {}. End long \
                 requests when Grant::closing completes, or raise WorkerSpec::with_leave_timeout",
                unclosed.join(", ")
            )
        } else if self.node.broker().is_worker() && self.node.has_shutdown_timed_out() {
            "no controller has confirmed the leave in time, so the worker has closed its shards without a handover"
                .to_owned()
        } else if !self.node.broker().is_storage_closed() {
            "the stop is not marked as clean: a directory or a replica has failed, or the storage has not closed in time"
                .to_owned()
        } else {
            return;
        };
        self.shared.status.send_modify(|status| status.failure = Some(failure));
    }
}

impl Node for HostedNode {
    type Event = KafkaEvent;
    type Metrics = KafkaMetrics;

    fn handle(&mut self, now: Now, input: NodeInput) {
        self.is_shutdown_requested |= matches!(input, NodeInput::Shutdown);
        self.node.handle(now, input);
    }

    fn drive(&mut self, now: Now) {
        self.node.drive(now);

        // The storage may look at the metadata, which must not be older than its job.
        self.publish();
        if let Some(job) = self.node.poll_storage_job() {
            self.send_to_storage(StorageCommand::Run(job));
        }
        if let UserCode::Owner(spawn) = &self.user_code {
            while let Some(call) = self.node.poll_shard_call(now) {
                spawn(call);
            }
        }

        while let Some((id, result)) = self.node.poll_controller_response() {
            if let Some(caller) = self.callers.remove(&id) {
                // It may have stopped waiting.
                let _ = caller.send(result);
            }
        }
    }

    fn poll_event(&mut self) -> Option<KafkaEvent> {
        let event = self.node.poll_event()?;
        if let KafkaEvent::Node(NodeEvent::Warning(text)) = &event {
            self.last_warning.clone_from(text);
        }
        Some(event)
    }

    fn poll(&mut self) -> Option<NodeOutput> {
        if let Some(reason) = self.abort_reason.take() {
            let fault = Some(NodeFailure::Other(reason));
            return Some(NodeOutput::Stopped { fault });
        }

        loop {
            match self.node.poll()? {
                // The clean-shutdown file belongs in the directories of the replicas, not in that
                // of the metadata log.
                NodeOutput::Disk(DiskJob::WriteOnClose { name, content }) => {
                    self.send_to_storage(StorageCommand::MarkClean { name, content });
                }
                output @ NodeOutput::Stopped { fault: None } => {
                    self.record_failure();
                    return Some(output);
                }
                output => return Some(output),
            }
        }
    }

    fn deadline(&self) -> Option<MonoTime> {
        self.node.deadline()
    }

    fn metrics(&self, now: Now, event_loop: EventLoopMetrics) -> Option<KafkaMetrics> {
        self.node.metrics(now, event_loop)
    }
}

impl MessageHandler for HostedNode {
    type Message = BrokerMessage;

    fn handle_message(&mut self, now: Now, message: BrokerMessage) {
        match message {
            BrokerMessage::JobDone(result) => self.node.on_storage_job_done(now, result),
            BrokerMessage::LoadsMeasured(loads) => self.node.on_shard_loads(loads),
            BrokerMessage::CallDone(result) => self.node.on_shard_call_done(result),
            BrokerMessage::SendToController(request, caller) => {
                self.last_request_id += 1;
                self.callers.insert(self.last_request_id, caller);
                self.node.send_to_controller(now, self.last_request_id, *request);
            }
            BrokerMessage::CreateTopics(creation) => self.node.auto_create_topics(now, creation),
            BrokerMessage::WantFence(is_wanted) => self.node.set_want_fence(now, is_wanted),
            BrokerMessage::Abort(reason) => self.abort_reason = Some(reason),
        }
    }
}

/// However the event loop ends, clients must not be served from metadata that is no longer updated.
impl Drop for HostedNode {
    fn drop(&mut self) {
        self.shared.stop_serving();
    }
}
