//! Follows the metadata log without a vote, and builds images from it.
//!
//! An [`ObserverNode`] fetches from the controllers, but accepts no connections and does not
//! register. A [`BrokerNode`](crate::broker::BrokerNode) consists of an observer and the parts of a
//! broker.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_metadata::{Delta, Loader, MetadataImage, ProgramLevels, SnapshotLoader};
use quorate_node::batch_cache::EncodedBatch;
use quorate_node::connection_pool::ConnIdAllocator;
use quorate_node::events::NodeEvent;
use quorate_node::io::{Node, NodeFailure, NodeInput, NodeOutput, Now};
use quorate_node::metrics::EventLoopMetrics;
use quorate_node::quorum::{CommittedRead, Quorum, QuorumConfig, QuorumEvent};
use quorate_node::replica::{Codec, CodecError, decode_batches};
use quorate_node::storage_monitor::StorageMonitor;
use quorate_protocol::records::MetadataRecord;
use quorate_raft::{PersistentState, PersistentStateError};
use quorate_sasl::{Credentials, Nonces};
use quorate_types::{MonoTime, OffsetAndEpoch, Rng, TopicId};

use crate::codec::KafkaCodec;
use crate::delta_events::{ReplayFilter, delta_events};
use crate::events::{KafkaEvent, PublishedMetadata};
use crate::metrics::KafkaMetrics;

/// Bytes of committed batches that are loaded at a time.
const LOAD_BYTES: usize = 4 * 1024 * 1024;

/// The time limit for stopping Raft.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// How often the controllers are asked for the successor of a silent leader, unless the
/// configuration says otherwise.
pub(crate) const LEADER_SEARCH_INTERVAL: Duration = Duration::from_millis(500);

/// An observer of the quorum. It does no I/O itself.
pub struct ObserverNode {
    pub(crate) quorum: Quorum,
    storage_monitor: StorageMonitor,
    loader: Loader,
    /// The snapshot that is being loaded.
    snapshot_loader: Option<SnapshotLoader>,
    /// Whether the node stops because of an error. It then loads and publishes nothing, and reports
    /// only that error.
    has_failed: bool,
    replay: ReplayFilter,
    /// The newest image.
    pub(crate) published_image: MetadataImage,
    /// The topics whose removal was replayed, if a broker takes them.
    pub(crate) removed_topics: Option<Vec<TopicId>>,
    events: VecDeque<KafkaEvent>,
    outputs: VecDeque<NodeOutput>,
}

impl ObserverNode {
    /// Creates an observer from its recovered state. The first image contains everything committed
    /// by the first leader that the observer reaches. That leader may have been replaced without
    /// knowing it.
    ///
    /// # Errors
    /// If the recovered state does not fit the configuration.
    pub fn new(
        config: QuorumConfig,
        recovered: PersistentState,
        rng: Rng,
        now: Now,
    ) -> Result<ObserverNode, PersistentStateError> {
        let conn_ids = ConnIdAllocator::default();
        let node = ObserverNode::with_conn_ids(config, recovered, rng, now, conn_ids)?;
        Ok(ObserverNode { loader: Loader::new(ProgramLevels::default()), ..node })
    }

    /// The same as a part of a broker, which has other outbound connections. As in Kafka, its first
    /// image does not wait for the leader, because the broker waits for its own registration.
    pub(crate) fn with_conn_ids(
        mut config: QuorumConfig,
        recovered: PersistentState,
        rng: Rng,
        now: Now,
        conn_ids: ConnIdAllocator,
    ) -> Result<ObserverNode, PersistentStateError> {
        config.raft.leader_search_interval.get_or_insert(LEADER_SEARCH_INTERVAL);
        Ok(ObserverNode {
            quorum: Quorum::new(config, recovered, rng, now, conn_ids)?,
            storage_monitor: StorageMonitor::new(now.mono),
            loader: Loader::new(ProgramLevels::default()).without_catching_up(),
            snapshot_loader: None,
            has_failed: false,
            replay: ReplayFilter::default(),
            published_image: MetadataImage::default(),
            removed_topics: None,
            events: VecDeque::new(),
            outputs: VecDeque::new(),
        })
    }

    /// Sets the credentials for controllers that require authentication.
    pub fn set_credentials(&mut self, credentials: Credentials, nonces: Nonces) {
        self.quorum.set_credentials(credentials, nonces);
    }

    /// Lets the leader blank the secrets in the log, which this node then must never store.
    pub fn accept_redaction(&mut self) {
        self.quorum.accept_redaction();
    }

    /// Sets the levels of the user's program that this node supports. The node stops if the cluster
    /// is at another level.
    pub fn set_program_levels(&mut self, levels: ProgramLevels) {
        self.loader.set_program_levels(levels);
    }

    /// The quorum, for inspection.
    pub(crate) fn quorum(&self) -> &Quorum {
        &self.quorum
    }

    /// Handles expired timers.
    pub(crate) fn tick(&mut self, now: Now) {
        self.storage_monitor.tick(now, &mut self.quorum);
        self.quorum.tick(now);
    }

    /// Processes the events of the quorum, and publishes what was committed.
    pub(crate) fn process_quorum(&mut self, now: Now) {
        self.replay.on_leader_high_watermark(self.quorum.raft().leader_high_watermark());
        while !self.has_failed {
            let mut any = self.process_quorum_events();
            any |= self.load_committed();
            any |= !self.has_failed && self.publish_image(now);
            if !any {
                break;
            }
        }
        self.quorum.drain_outputs(&mut self.outputs);
    }

    fn push_event(&mut self, event: impl Into<KafkaEvent>) {
        self.events.push_back(event.into());
    }

    pub(crate) fn stop_node(&mut self, fault: Option<NodeFailure>) {
        self.has_failed |= fault.is_some();
        self.outputs.push_back(NodeOutput::Stopped { fault });
    }

    fn process_quorum_events(&mut self) -> bool {
        let mut any = false;
        while let Some(event) = self.quorum.poll() {
            any = true;
            match event {
                // An observer accepts no quorum requests.
                QuorumEvent::Response { .. } => {}
                QuorumEvent::Leader { epoch, leader, .. } => {
                    self.push_event(NodeEvent::QuorumLeader { epoch, leader });
                }
                // `load_committed` continues reading. An observer does not lead, so it confirms no
                // reads.
                QuorumEvent::HighWatermark(_)
                | QuorumEvent::ReadReady
                | QuorumEvent::ReadConfirmed { .. } => {}
                QuorumEvent::SnapshotWritten(id) => {
                    self.push_event(NodeEvent::SnapshotWritten { id })
                }
                QuorumEvent::Peer(event) => self.push_event(event),
                QuorumEvent::Warning(text) => self.push_event(NodeEvent::Warning(text)),
                QuorumEvent::Fatal(reason) => self.stop_node(Some(reason)),
                QuorumEvent::Stopped => self.stop_node(None),
            }
        }
        any
    }

    /// Loads the snapshot or the committed batches that are available. Returns whether there were
    /// any.
    fn load_committed(&mut self) -> bool {
        let mut any = false;
        loop {
            let loaded = match self.quorum.read_committed(self.loader.end(), LOAD_BYTES) {
                CommittedRead::Pending => break,
                CommittedRead::Batches(batches) if batches.is_empty() => break,
                CommittedRead::Batches(batches) => self.load_batches(batches),
                CommittedRead::Snapshot { id, chunk } => self.load_snapshot(id, chunk),
            };
            if let Err(error) = loaded {
                self.stop_node(Some(NodeFailure::CannotApply(error.to_string())));
                break;
            }
            any = true;
        }
        any
    }

    fn load_batches(&mut self, batches: Vec<EncodedBatch>) -> Result<(), CodecError> {
        let batches = decode_batches::<KafkaCodec>(batches)?;
        self.loader.apply_committed(&batches).map_err(CodecError::new)?;

        if let Some(removed) = &mut self.removed_topics {
            let records = batches.iter().flat_map(|batch| &batch.records);
            removed.extend(records.filter_map(|record| match &record.data {
                MetadataRecord::RemoveTopic(removal) => Some(TopicId(removal.topic_id)),
                _ => None,
            }));
        }
        Ok(())
    }

    fn load_snapshot(&mut self, id: OffsetAndEpoch, chunk: Bytes) -> Result<(), CodecError> {
        let loaded = SnapshotLoader::load_chunk(&mut self.snapshot_loader, id, chunk);
        if let Some(snapshot) = loaded.map_err(|error| CodecError::in_snapshot(id, error))? {
            if let Some(warning) = snapshot.warning() {
                self.push_event(NodeEvent::Warning(warning));
            }
            self.loader
                .load_snapshot(snapshot)
                .map_err(|error| CodecError::in_snapshot(id, error))?;
        }
        Ok(())
    }

    fn publish_image(&mut self, now: Now) -> bool {
        let raft = self.quorum.raft();
        self.loader.update_leader_high_watermark(raft.leader_high_watermark());

        // The local log is read in parts, and the first image waits for the last part.
        let is_first = !self.published_image.features().has_metadata_version();
        if is_first && Some(self.loader.stable_end()) < raft.high_watermark() {
            return false;
        }

        let mut update = None;
        let published = self
            .loader
            .publish(&mut |delta: &Delta, _: &_, end| update = Some((delta.clone(), end)));
        if let Err(error) = published {
            self.stop_node(Some(NodeFailure::CannotApply(error.to_string())));
        }
        let Some((delta, end)) = update else {
            return false;
        };

        let image = delta.after().clone();
        let is_new = self.replay.on_published(end);
        // A new log has only the records of Raft at first. Kafka publishes nothing then either.
        if !image.features().has_metadata_version() {
            return false;
        }

        if is_new {
            self.events.extend(delta_events(&delta).events);
        }
        self.published_image = image.clone();
        self.push_event(KafkaEvent::Published(Box::new(PublishedMetadata { image, end })));
        let snapshot = self.loader.snapshot();
        self.quorum.on_state_published(now, end, snapshot, |image, header, id| {
            KafkaCodec::snapshot_content(image.clone(), header, id, now.wall)
        });
        true
    }
}

impl Node for ObserverNode {
    type Event = KafkaEvent;
    type Metrics = KafkaMetrics;

    fn handle(&mut self, now: Now, input: NodeInput) {
        match input {
            NodeInput::Shutdown => self.quorum.shut_down(now, SHUTDOWN_TIMEOUT),
            // An observer has no listener.
            input => self.storage_monitor.handle(now, input, &mut self.quorum),
        }
    }

    fn drive(&mut self, now: Now) {
        self.tick(now);
        self.process_quorum(now);
    }

    fn poll_event(&mut self) -> Option<KafkaEvent> {
        self.events.pop_front()
    }

    fn poll(&mut self) -> Option<NodeOutput> {
        self.outputs.pop_front()
    }

    fn deadline(&self) -> Option<MonoTime> {
        let storage = self.storage_monitor.deadline(&self.quorum);
        self.quorum.deadline().into_iter().chain([storage]).min()
    }

    fn metrics(&self, now: Now, event_loop: EventLoopMetrics) -> Option<KafkaMetrics> {
        let mut node = self.quorum.metrics(now, event_loop);
        self.storage_monitor.add_to_metrics(&mut node, &self.quorum);
        let kraft_version = self.quorum.raft().kraft_version();
        Some(KafkaMetrics::new(node, &self.published_image, kraft_version))
    }
}
