//! Sends the requests of a recording to controllers of quorate and compares the responses.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate_controller::{ControllerConfig, DelegationTokenConfig, Plugins};
use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_node::io::ConnId;
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, StripedPlacer, TopicDescriber, UsableBroker,
};
use quorate_protocol::messages::{
    ApiKey, BrokerHeartbeatRequest, FetchRequest, Request, RequestHeader, Response,
};
use quorate_sim::kafka::test_cluster::ConnectionId;
use quorate_types::{ErrorCode, MonoTime, NodeId, Rng};

use super::peers;
use super::recording::{Entry, Exchange};
use super::translation::{DecodedResponse, Translation};
use crate::fixtures::{NodeActivity, TestCluster};

/// The interval of heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// Places replicas as the stock controller did, which chose them at random.
#[derive(Debug, Clone, Default)]
pub struct RecordedPlacer(Arc<Mutex<VecDeque<Vec<Vec<NodeId>>>>>);

impl ReplicaPlacer for RecordedPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        match self.0.lock().unwrap().pop_front() {
            Some(recorded) => Ok(recorded),
            None => StripedPlacer.place(rng, topic, spec, brokers),
        }
    }
}

/// A broker whose heartbeats and fetches the test sends.
#[derive(Debug)]
struct FakeBroker {
    epoch: i64,
    fenced: bool,
    last_heartbeat: MonoTime,
}

/// The result of comparing a response with the recorded one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Match {
    /// The bytes are equal.
    Exact,
    /// The bytes are equal after the translation.
    Translated,
    Different,
}

/// The replay of a recording.
pub struct Replay {
    pub cluster: TestCluster,
    pub recorded_value_map: Translation,
    /// The authorizer of controllers that are added later.
    pub authorizer: Option<AuthorizerConfig>,
    /// Whether they write snapshots often and delete the log before them.
    pub has_frequent_snapshots: bool,
    placements: RecordedPlacer,
    entries: Vec<Entry>,
    position: usize,
    /// The controllers by recorded port.
    ports: BTreeMap<u16, NodeId>,
    conns: BTreeMap<(u16, String), ConnId>,
    brokers: BTreeMap<i32, FakeBroker>,
    /// The first fetch of each broker, as a template.
    fetch_templates: BTreeMap<i32, (RequestHeader, FetchRequest)>,
    pub matches: Vec<(usize, Match)>,
    pub differences: Vec<String>,
}

impl Replay {
    /// A replay with the first random seed with which the same controller as in the recording wins
    /// the first election. It has to lead after `micros`.
    pub fn with_first_leader(
        replay: impl Fn(u64) -> Replay,
        micros: u64,
        leader: NodeId,
    ) -> Replay {
        let wins = |seed: &u64| {
            let mut replay = replay(*seed);
            replay.advance_to(micros);
            replay.cluster.active_controller() == Some(leader)
        };
        replay((0..100).find(wins).expect("no seed found"))
    }

    pub fn new(entries: Vec<Entry>, ports: &[(u16, i32)]) -> Replay {
        let fetches = entries.iter().filter_map(fetch_template).collect();
        Replay {
            fetch_templates: fetches,
            cluster: TestCluster::empty(),
            recorded_value_map: Translation::default(),
            authorizer: None,
            has_frequent_snapshots: false,
            placements: RecordedPlacer::default(),
            entries,
            position: 0,
            ports: ports.iter().map(|(port, id)| (*port, NodeId(*id))).collect(),
            conns: BTreeMap::new(),
            brokers: BTreeMap::new(),
            matches: Vec::new(),
            differences: Vec::new(),
        }
    }

    /// The configuration of the recorded controllers, with their placements.
    pub fn controller_config(&self) -> ControllerConfig {
        let mut settings = ControllerConfig::default();
        settings.authorizer.clone_from(&self.authorizer);
        settings.leader_imbalance_check_interval = Some(Duration::from_secs(20));
        settings.delegation_tokens = Some(DelegationTokenConfig::new("secret"));
        settings.plugins = Plugins::default().with_placer(self.placements.clone());
        settings
    }

    /// The next entry.
    pub fn next(&mut self) -> Option<Entry> {
        let entry = self.entries.get(self.position).cloned();
        self.position += 1;
        entry
    }

    pub fn add_recorded_placement(&mut self, partitions: Vec<Vec<NodeId>>) {
        self.placements.0.lock().unwrap().push_back(partitions);
    }

    /// Stops the heartbeats of a broker.
    pub fn kill_broker(&mut self, broker: i32) {
        self.brokers.remove(&broker);
    }

    /// The number of responses with that result.
    pub fn count(&self, of: Match) -> usize {
        self.matches.iter().filter(|(_, how)| *how == of).count()
    }

    /// Advances the time. The brokers send heartbeats meanwhile.
    pub fn advance_to(&mut self, micros: u64) {
        loop {
            self.send_heartbeats();
            let now = self.cluster.now().0;
            if now >= micros {
                return;
            }
            self.cluster.run_for(Duration::from_micros((micros - now).min(500_000)));
        }
    }

    /// Sends heartbeats, because the recording omits repeated ones.
    fn send_heartbeats(&mut self) {
        let Some(active) = self.cluster.active_controller() else {
            return;
        };
        let now = self.cluster.now();
        let due = |broker: &FakeBroker| {
            broker.fenced || now.since(broker.last_heartbeat) >= HEARTBEAT_INTERVAL
        };
        let due: Vec<i32> = self
            .brokers
            .iter()
            .filter(|(id, broker)| due(broker) && !self.has_recorded_heartbeat(**id))
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            self.send_heartbeat(active, id);
            self.fetch_log_end(active, id);
        }
    }

    /// Sends a fetch at the end of the log, because the recording omits repeated ones.
    fn fetch_log_end(&mut self, active: NodeId, id: i32) {
        let end = self.cluster.raft(active).unwrap().log_end();
        let epoch = self.cluster.raft(active).unwrap().epoch();
        let Some((header, fetch)) = self.fetch_templates.get(&id) else {
            return;
        };
        let mut fetch = fetch.clone();
        fetch.max_wait_ms = 0;
        for partition in fetch.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            partition.current_leader_epoch = epoch.0;
            partition.last_fetched_epoch = epoch.0;
            partition.fetch_offset = end.0;
        }
        self.cluster.call_version(active, header.api_version, &Request::from(fetch));
    }

    fn send_heartbeat(&mut self, active: NodeId, id: i32) {
        let end = self.published_end(active);
        let broker = self.brokers.get_mut(&id).unwrap();
        broker.last_heartbeat = self.cluster.now();
        let request = Request::from(BrokerHeartbeatRequest {
            broker_id: id,
            broker_epoch: broker.epoch,
            current_metadata_offset: end - 1,
            ..Default::default()
        });
        match self.cluster.call(active, &request) {
            Some(Response::BrokerHeartbeat(response)) => {
                assert_eq!(response.error_code, ErrorCode::None, "heartbeat of broker {id}");
                self.brokers.get_mut(&id).unwrap().fenced = response.is_fenced;
            }
            other => panic!("unexpected response {other:?}"),
        }
    }

    /// Whether the recording has a heartbeat of that broker within its interval.
    fn has_recorded_heartbeat(&self, id: i32) -> bool {
        let until = self.cluster.now().0 + HEARTBEAT_INTERVAL.as_micros() as u64;
        let exchanges = self.entries[self.position.saturating_sub(1)..].iter();
        exchanges
            .filter_map(|entry| match entry {
                Entry::Exchange(exchange) => Some(exchange),
                _ => None,
            })
            .take_while(|exchange| exchange.recorded_at_micros < until)
            .any(|exchange| match exchange.decoded().1 {
                Request::BrokerHeartbeat(heartbeat) => heartbeat.broker_id == id,
                _ => false,
            })
    }

    fn published_end(&self, id: NodeId) -> i64 {
        let published = self.cluster.published(id);
        published.map_or(0, |published| published.end.0)
    }

    /// Sends a recorded request at its recorded time and compares the response.
    pub fn send_and_compare(&mut self, exchange: &Exchange) {
        self.advance_to(exchange.recorded_at_micros);
        let (header, request) = exchange.decoded();
        let node = self.ports[&exchange.port];
        let end = self.published_end(node);
        let frame = self.recorded_value_map.translate_request(&header, request, end);
        let ours = self.send(node, exchange, frame.clone());
        let (how, theirs, ours_text) = match (&exchange.response, &ours) {
            (Some(recorded), Some(ours)) => self.compare(exchange, &frame, recorded, ours),
            (None, None) => (Match::Exact, String::new(), String::new()),
            (recorded, ours) => {
                let text = |frame: &Option<Bytes>| {
                    if frame.is_some() { "a response" } else { "none" }
                };
                (Match::Different, text(recorded).to_owned(), text(ours).to_owned())
            }
        };
        self.matches.push((exchange.number, how));
        if how == Match::Different {
            let number = exchange.number;
            let api = exchange.inner_api();
            let from = first_difference(&theirs, &ours_text).saturating_sub(100);
            let cut =
                |text: &str| text.get(from..).unwrap_or(text).chars().take(400).collect::<String>();
            let theirs = cut(&theirs);
            let ours = cut(&ours_text);
            self.differences
                .push(format!("{number} {api:?}\n  recorded: …{theirs}\n  ours:     …{ours}"));
        }
    }

    /// The recorded requests between controllers that quorate has not sent, and those with another
    /// response.
    pub fn unmatched_exchanges(&self, controllers: &[i32]) -> (Vec<usize>, Vec<usize>) {
        let mut sent = BTreeSet::new();
        let mut exchanges = BTreeSet::new();
        let mut pending: BTreeMap<ConnectionId, VecDeque<&Bytes>> = BTreeMap::new();
        for (_, activity) in self.cluster.recording() {
            match activity {
                NodeActivity::Request { connection, frame } => {
                    sent.insert(peers::normalize_request(frame));
                    pending.entry(*connection).or_default().push_back(frame);
                }
                NodeActivity::Response { connection, frame, .. } => {
                    if let Some(request) = pending.get_mut(connection).and_then(VecDeque::pop_front)
                    {
                        let response = peers::normalize_response(request, frame);
                        exchanges.insert((peers::normalize_request(request), response));
                    }
                }
                _ => {}
            }
        }

        let replayed = &self.entries[..self.position.min(self.entries.len())];
        peers::unmatched_exchanges(replayed, controllers, &sent, &exchanges)
    }

    /// Sends an unrecorded request. Its response is not compared.
    pub fn send_unrecorded(&mut self, exchange: &Exchange) {
        self.advance_to(exchange.recorded_at_micros);
        let (header, request) = exchange.decoded();
        let node = self.ports[&exchange.port];
        let end = self.published_end(node);
        let frame = self.recorded_value_map.translate_request(&header, request, end);
        let response = self.send(node, exchange, frame);
        assert!(response.is_some());
    }

    fn send(&mut self, node: NodeId, exchange: &Exchange, frame: Bytes) -> Option<Bytes> {
        if !self.cluster.is_running(node) {
            return None;
        }
        let client = exchange.header().client_id.unwrap_or_default();
        let key = (exchange.port, client);
        let open = self.conns.get(&key).copied().filter(|conn| self.cluster.is_open(*conn));
        let conn = open.unwrap_or_else(|| self.cluster.connect(node));
        self.conns.insert(key, conn);
        self.cluster.send(conn, frame);
        self.cluster.receive(conn)
    }

    fn compare(
        &mut self,
        exchange: &Exchange,
        frame: &Bytes,
        recorded: &Bytes,
        ours: &Bytes,
    ) -> (Match, String, String) {
        let mut expected = DecodedResponse::decode(&exchange.request, recorded);
        assert_eq!(&expected.encode(), recorded, "decoding and encoding change the response");
        let response = DecodedResponse::decode(frame, ours);
        expected.translate(&mut self.recorded_value_map, &response);
        self.update_broker(exchange, &response);
        let how = match () {
            () if recorded == ours => Match::Exact,
            () if expected.encode() == *ours => Match::Translated,
            () => Match::Different,
        };
        (how, expected.text(), response.text())
    }

    /// Updates the state of the broker that sent the request.
    fn update_broker(&mut self, exchange: &Exchange, response: &DecodedResponse) {
        let last_heartbeat = self.cluster.now();
        match (exchange.decoded().1, &response.response) {
            (Request::BrokerRegistration(request), Response::BrokerRegistration(response))
                if response.error_code == ErrorCode::None =>
            {
                let epoch = response.broker_epoch;
                let fenced = true;
                let broker = FakeBroker { epoch, fenced, last_heartbeat };
                self.brokers.insert(request.broker_id, broker);
            }
            (Request::BrokerHeartbeat(request), Response::BrokerHeartbeat(response)) => {
                if request.want_shut_down {
                    self.brokers.remove(&request.broker_id);
                } else if let Some(broker) = self.brokers.get_mut(&request.broker_id) {
                    broker.last_heartbeat = last_heartbeat;
                    broker.fenced = response.is_fenced;
                }
            }
            _ => {}
        }
    }
}

/// The broker id, header and request of a fetch.
fn fetch_template(entry: &Entry) -> Option<(i32, (RequestHeader, FetchRequest))> {
    let Entry::Exchange(exchange) = entry else {
        return None;
    };
    match exchange.decoded() {
        (header, Request::Fetch(fetch)) => Some((fetch.replica_state.replica_id, (header, fetch))),
        _ => None,
    }
}

fn first_difference(one: &str, other: &str) -> usize {
    let same = one.bytes().zip(other.bytes()).take_while(|(a, b)| a == b);
    same.count()
}

/// Whether the exchange belongs to Raft. The controllers of quorate have such exchanges of their
/// own.
pub fn is_quorum_exchange(exchange: &Exchange, controllers: &[i32]) -> bool {
    let peer = exchange.raft_client_node();
    if peer.is_some_and(|id| controllers.contains(&id.0)) {
        return exchange.api() != ApiKey::ApiVersions;
    }
    // Snapshots have other offsets and other bytes. Without a leader brokers fetch many times a
    // second.
    let response = exchange.response.as_ref();
    match response.map(|frame| DecodedResponse::decode(&exchange.request, frame).response) {
        Some(Response::Fetch(response)) => {
            let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
            partitions.any(|partition| {
                let has_no_leader = partition.current_leader.leader_id < 0;
                partition.error_code != ErrorCode::None && has_no_leader
                    || partition.snapshot_id.end_offset >= 0
            })
        }
        Some(Response::FetchSnapshot(_)) => true,
        _ => false,
    }
}
