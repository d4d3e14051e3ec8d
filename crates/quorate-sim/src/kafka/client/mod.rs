//! A client that changes topics one after the other, through brokers or directly at controllers.
//!
//! Each topic is changed by one client, which has one pending change at a time, so the client knows
//! the expected state. If it gets no response it often retries the request at another node, and
//! then both requests may be executed.

mod metadata_view;
mod topic_change;
mod voter_changes;

use std::collections::VecDeque;
use std::time::Duration;

use quorate_kafka_node::events::KafkaEvent;
use quorate_kafka_node::metrics::KafkaMetrics;
use quorate_node::connection_pool::{ConnIdAllocator, ConnectionPool, OutboundError, PoolEvent};
use quorate_node::io::{Address, Node, NodeInput, NodeOutput, Now};
use quorate_protocol::messages::Response;
use quorate_types::{DirectoryId, MonoTime, NodeId, Rng};

pub use self::metadata_view::MetadataView;
pub use self::topic_change::{CONFIG, ChangeOutcome, TopicChange};

/// The pause between two changes after the faults have ended.
const PAUSE_AFTER_FAULTS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(3));

/// How often a client sends a change with an unknown outcome.
const MAX_ATTEMPTS: u32 = 4;

/// The most topics that a client keeps.
const MAX_TOPICS: usize = 6;

/// A request that a client sent, or a response that it got.
#[derive(Debug, Clone)]
pub enum ClientEvent {
    /// It sent a change.
    ChangeSent(TopicChange),
    /// It got the outcome of a change.
    ChangeCompleted(TopicChange, ChangeOutcome),
    /// It sent a Metadata request to a broker.
    MetadataRequested(NodeId),
    /// It got the metadata of a broker.
    MetadataReceived(NodeId, MetadataView),
    /// It got the outcome of a voter change.
    VoterChangeCompleted(String),
}

/// The cluster as the client knows it.
#[derive(Debug, Clone, Default)]
pub struct ClusterInfo {
    /// The controllers.
    pub controllers: Vec<Address>,
    /// The brokers.
    pub brokers: Vec<(NodeId, Address)>,
    /// The controllers that it may add as voters and remove. Empty for none.
    pub changeable_voters: Vec<(NodeId, DirectoryId)>,
    /// The cluster's id.
    pub cluster_id: String,
    /// The most partitions of a new topic.
    pub partitions_max: usize,
}

/// A topic that this client has created.
#[derive(Debug)]
struct OwnedTopic {
    name: String,
    partitions: i32,
}

/// A request that is not a topic change, and is not retried.
#[derive(Debug, Clone, Copy)]
enum SideRequest {
    /// Metadata of that broker.
    Metadata(NodeId),
    /// A voter change.
    VoterChange,
}

#[derive(Debug)]
struct PendingChange {
    op: TopicChange,
    attempts: u32,
}

/// A client without I/O.
#[derive(Debug)]
pub struct Client {
    name: String,
    cluster: ClusterInfo,
    rng: Rng,
    connections: ConnectionPool,
    topics: Vec<OwnedTopic>,
    created_topic_count: u32,
    pending: Option<PendingChange>,
    /// The pending request that is not a topic change.
    side_request: Option<SideRequest>,
    last_request_id: u64,
    /// The controller that was last seen to be active, as an index.
    active_controller: usize,
    contacted_controller: usize,
    through_broker: bool,
    next_at: MonoTime,
    /// Whether it only creates topics until one is acknowledged.
    must_create: bool,
    pause: (Duration, Duration),
    /// The pause before a request is retried, and between two attempts to create the first topic.
    retry_pause: (Duration, Duration),
    /// The request timeout.
    timeout: Duration,
    events: Vec<ClientEvent>,
    out: VecDeque<NodeOutput>,
}

impl Client {
    /// A client of this cluster.
    pub fn new(
        id: NodeId,
        cluster: ClusterInfo,
        pause: (Duration, Duration),
        timeout: Duration,
        rng: Rng,
    ) -> Client {
        Client {
            name: format!("c{id}"),
            cluster,
            rng,
            connections: ConnectionPool::new(
                format!("client-{id}"),
                Duration::from_millis(50),
                ConnIdAllocator::default(),
            ),
            topics: Vec::new(),
            created_topic_count: 0,
            pending: None,
            side_request: None,
            last_request_id: 0,
            active_controller: 0,
            contacted_controller: 0,
            through_broker: false,
            next_at: MonoTime::ZERO,
            must_create: true,
            pause,
            retry_pause: pause,
            timeout,
            events: Vec::new(),
            out: VecDeque::new(),
        }
    }

    /// All faults have ended. The client abandons its pending request and creates a topic, which
    /// shows that the cluster works. Then it pauses longer, because only timeouts have to pass.
    ///
    /// It changes no more voters, because every new leader restarts the sessions of crashed
    /// brokers, so they might never be fenced.
    pub fn on_faults_ended(&mut self, now: MonoTime) {
        self.cluster.changeable_voters.clear();
        self.pause = PAUSE_AFTER_FAULTS;
        self.must_create = true;
        self.next_at = now;
        // Its response is ignored.
        self.last_request_id += 1;
        self.side_request = None;
        if let Some(PendingChange { op, .. }) = self.pending.take() {
            self.update_topics(&op, None);
            let outcome = ChangeOutcome::Unknown("abandoned".to_owned());
            self.events.push(ClientEvent::ChangeCompleted(op, outcome));
        }
    }

    /// Lets the client add and remove these controllers again, after the faults have ended.
    pub fn resume_voter_changes(&mut self, now: MonoTime, controllers: Vec<(NodeId, DirectoryId)>) {
        self.cluster.changeable_voters = controllers;
        self.pause = self.retry_pause;
        if self.pending.is_none() && self.side_request.is_none() {
            self.next_at = now;
        }
    }

    /// Plans the next request.
    fn schedule_next_request(&mut self, now: Now) {
        let is_retry = self.must_create || self.pending.is_some();
        let (from, to) = if is_retry { self.retry_pause } else { self.pause };
        self.next_at = now.mono + self.rng.duration(from, to);
    }

    /// The events since the last call.
    pub fn take_events(&mut self) -> Vec<ClientEvent> {
        std::mem::take(&mut self.events)
    }

    /// A random change.
    fn random_topic_change(&mut self) -> TopicChange {
        let create = self.must_create
            || self.topics.is_empty()
            || (self.topics.len() < MAX_TOPICS && self.rng.one_in(2));
        if create {
            self.created_topic_count += 1;
            return TopicChange::Create {
                topic: format!("{}.t{}", self.name, self.created_topic_count),
                partitions: 1 + self.rng.index(self.cluster.partitions_max) as i32,
                replicas: 1 + self.rng.index(self.cluster.brokers.len().clamp(1, 3)) as i16,
            };
        }
        let index = self.rng.index(self.topics.len());
        let OwnedTopic { name, partitions } = &self.topics[index];
        let topic = name.clone();
        match self.rng.below(4) {
            0 => TopicChange::Delete { topic },
            1 => TopicChange::Grow { topic, partitions: partitions + 1 + self.rng.below(2) as i32 },
            _ => {
                TopicChange::Configure { topic, value: (self.rng.below(1_000_000) + 1).to_string() }
            }
        }
    }

    fn send_pending(&mut self, now: Now, retry: bool) {
        let Some(PendingChange { op, attempts }) = &mut self.pending else {
            return;
        };
        *attempts += 1;
        self.through_broker = !self.cluster.brokers.is_empty() && self.rng.one_in(2);
        let address = if self.through_broker {
            &self.cluster.brokers[self.rng.index(self.cluster.brokers.len())].1
        } else {
            self.contacted_controller = if retry {
                self.rng.index(self.cluster.controllers.len())
            } else {
                self.active_controller
            };
            &self.cluster.controllers[self.contacted_controller]
        };
        self.last_request_id += 1;
        self.events.push(ClientEvent::ChangeSent(op.clone()));
        let request_id = self.last_request_id;
        let request = op.request();
        let timeout = self.timeout;
        self.connections.send_request(now.mono, address, request_id, request, timeout);
    }

    /// Sends a request that is not a topic change, at random; returns whether it did.
    fn start_side_request(&mut self, now: Now) -> bool {
        if self.must_create {
            return false;
        }
        let ClusterInfo { brokers, changeable_voters: voters, .. } = &self.cluster;
        let (side_request, address, request) = if !voters.is_empty() && self.rng.one_in(4) {
            let request = voter_changes::random_voter_change(&self.cluster, &mut self.rng);
            let address = &self.cluster.controllers[self.active_controller];
            (SideRequest::VoterChange, address, request)
        } else if !brokers.is_empty() && self.rng.one_in(4) {
            let (broker, address) = &brokers[self.rng.index(brokers.len())];
            self.events.push(ClientEvent::MetadataRequested(*broker));
            (SideRequest::Metadata(*broker), address, MetadataView::request())
        } else {
            return false;
        };
        self.side_request = Some(side_request);
        self.last_request_id += 1;
        let request_id = self.last_request_id;
        self.connections.send_request(now.mono, address, request_id, request, self.timeout);
        true
    }

    fn on_side_response(
        &mut self,
        now: Now,
        side_request: SideRequest,
        result: &Result<Response, OutboundError>,
    ) {
        if let (SideRequest::Metadata(broker), Ok(Response::Metadata(response))) =
            (side_request, result)
        {
            self.events
                .push(ClientEvent::MetadataReceived(broker, MetadataView::from_response(response)));
        }
        if let SideRequest::VoterChange = side_request {
            let text = match result {
                Ok(response) => voter_changes::describe_voter_response(response),
                Err(error) => format!("{error:?}"),
            };
            self.events.push(ClientEvent::VoterChangeCompleted(text));
            if !result.as_ref().is_ok_and(voter_changes::is_from_leader) {
                self.active_controller = self.rng.index(self.cluster.controllers.len());
            }
        }
        self.schedule_next_request(now);
    }

    fn on_response(&mut self, now: Now, result: Result<Response, OutboundError>) {
        if let Some(side_request) = self.side_request.take() {
            return self.on_side_response(now, side_request, &result);
        }

        let Some(PendingChange { op, attempts }) = &self.pending else {
            return;
        };
        let op = op.clone();
        let attempts = *attempts;
        let outcome = match result {
            Ok(response) => op.outcome(&response),
            Err(error) => ChangeOutcome::Unknown(format!("{error:?}")),
        };
        self.events.push(ClientEvent::ChangeCompleted(op.clone(), outcome.clone()));

        let created =
            matches!(op, TopicChange::Create { .. }) && matches!(outcome, ChangeOutcome::Done(_));
        self.must_create &= !created;

        let is_unknown = matches!(outcome, ChangeOutcome::Unknown(_));
        if is_unknown {
            self.active_controller = self.rng.index(self.cluster.controllers.len());
        } else if !self.through_broker {
            self.active_controller = self.contacted_controller;
        }

        if !is_unknown || attempts >= MAX_ATTEMPTS || self.rng.one_in(4) {
            self.pending = None;
            self.update_topics(&op, (!is_unknown).then_some(&outcome));
        }
        self.schedule_next_request(now);
    }

    /// Updates the list of topics. After an unknown outcome the client abandons the topic or
    /// continues to use it.
    fn update_topics(&mut self, op: &TopicChange, outcome: Option<&ChangeOutcome>) {
        let succeeded = matches!(outcome, Some(ChangeOutcome::Done(_)));
        match op {
            TopicChange::Create { topic, partitions, .. } => {
                let already_exists = matches!(outcome, Some(ChangeOutcome::AlreadyDone(_)));
                if succeeded || already_exists || (outcome.is_none() && self.rng.one_in(2)) {
                    self.topics.push(OwnedTopic { name: topic.clone(), partitions: *partitions });
                }
            }
            TopicChange::Delete { topic } => {
                let rejected = matches!(outcome, Some(ChangeOutcome::Rejected(_)));
                if !rejected {
                    self.topics.retain(|own| own.name != *topic);
                }
            }
            TopicChange::Grow { topic, partitions } => {
                if let Some(own) = self.topics.iter_mut().find(|own| own.name == *topic) {
                    own.partitions = own.partitions.max(*partitions);
                }
                self.remove_if_missing(topic, outcome);
            }
            TopicChange::Configure { topic, .. } => self.remove_if_missing(topic, outcome),
        }
    }

    fn remove_if_missing(&mut self, topic: &str, outcome: Option<&ChangeOutcome>) {
        let unknown = quorate_types::ErrorCode::UnknownTopicOrPartition;
        if outcome == Some(&ChangeOutcome::AlreadyDone(unknown)) {
            self.topics.retain(|own| own.name != topic);
        }
    }
}

impl Node for Client {
    type Event = KafkaEvent;
    type Metrics = KafkaMetrics;

    fn handle(&mut self, now: Now, input: NodeInput) {
        // A client has no listener and no disk, resolves no names, and is never stopped.
        self.connections.handle(now.mono, input);
    }

    fn drive(&mut self, now: Now) {
        self.connections.tick(now.mono);
        while let Some(event) = self.connections.poll() {
            match event {
                PoolEvent::Response { id, result, .. } if id == self.last_request_id => {
                    self.on_response(now, result);
                }
                PoolEvent::Response { .. }
                | PoolEvent::PeerDown { .. }
                | PoolEvent::Receiving { .. }
                | PoolEvent::LoginFailed { .. } => {}
            }
        }
        if self.next_at <= now.mono {
            self.next_at = MonoTime(u64::MAX);
            if self.pending.is_some() {
                self.send_pending(now, true);
            } else if !self.start_side_request(now) {
                let op = self.random_topic_change();
                self.pending = Some(PendingChange { op, attempts: 0 });
                self.send_pending(now, false);
            }
        }
        self.connections.drain_outputs(&mut self.out);
    }

    fn poll(&mut self) -> Option<NodeOutput> {
        self.out.pop_front()
    }

    fn deadline(&self) -> Option<MonoTime> {
        let next = Some(self.next_at).filter(|at| *at < MonoTime(u64::MAX));
        [next, self.connections.deadline()].into_iter().flatten().min()
    }
}
