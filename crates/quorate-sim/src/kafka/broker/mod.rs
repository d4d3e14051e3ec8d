//! A broker in the simulation: a [`BrokerNode`], and what a program adds around that node.
//!
//! It serves the connections of clients with the node's router, as the tasks of a real broker do.
//! Unless the simulation runs a storage for it, its replicas have no records, and its followers
//! fetch only to stay in sync.

mod dataless_replicas;
mod follower_fetch;
mod listener;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::time::Duration;

use quorate_broker::replicas::ReplicaStorageConfig;
use quorate_kafka_node::broker::{BrokerNode, BrokerNodeConfig};
use quorate_kafka_node::events::KafkaEvent;
use quorate_kafka_node::metrics::KafkaMetrics;
use quorate_node::connection_pool::{ConnectionPool, PoolEvent};
use quorate_node::io::{Address, ConnId, Node, NodeInput, NodeOutput, Now};
use quorate_node::metrics::EventLoopMetrics;
use quorate_raft::{PersistentState, PersistentStateError};
use quorate_types::{MonoTime, NodeId, Rng};

use self::dataless_replicas::{DatalessReplicas, FollowerFetch, REQUEST_TIMEOUT};
use self::listener::Listener;
use super::spec::BROKER_LISTENER;

/// The pause before a follower connects to a leader again.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(50);

/// A running broker. It dereferences to its node.
pub struct BrokerProcess {
    node: BrokerNode,
    listener: Listener,
    /// Whether the simulation runs the jobs of a storage. Then `replicas` stays empty.
    has_storage: bool,
    replicas: DatalessReplicas,
    /// Whether the broker was active in the last image.
    is_active: bool,
    leader_connections: ConnectionPool,
    /// The leader of each fetch without a response.
    fetches: BTreeMap<u64, NodeId>,
    outputs: VecDeque<NodeOutput>,
}

impl BrokerProcess {
    /// With a `storage`, the caller runs the node's jobs.
    pub(super) fn new(
        config: BrokerNodeConfig,
        storage: Option<ReplicaStorageConfig>,
        recovered: PersistentState,
        rng: Rng,
        now: Now,
    ) -> Result<BrokerProcess, PersistentStateError> {
        let id = config.lifecycle.node_id;
        let has_storage = storage.is_some();
        let storage = storage.unwrap_or_else(|| {
            let directories = config.lifecycle.directories.iter().map(|id| (*id, PathBuf::new()));
            ReplicaStorageConfig::new(directories.collect())
        });

        let listener = Listener::new(rng.clone());
        let mut node = BrokerNode::new(config, storage, recovered, rng, now)?;
        node.set_router_config(listener::router_config());
        let conn_ids = node.conn_ids().clone();

        Ok(BrokerProcess {
            node,
            listener,
            has_storage,
            replicas: DatalessReplicas::default(),
            is_active: false,
            leader_connections: ConnectionPool::new(id.to_string(), RECONNECT_BACKOFF, conn_ids),
            fetches: BTreeMap::new(),
            outputs: VecDeque::new(),
        })
    }

    /// Runs the jobs of the replicas without records, which take no time. Returns whether there
    /// were any.
    fn run_jobs(&mut self, now: Now) -> bool {
        let mut any = false;
        while !self.has_storage
            && let Some(job) = self.node.poll_storage_job()
        {
            any = true;
            self.node.on_storage_job_done(now, job.run(&mut self.replicas));
        }
        any
    }

    /// Handles the responses of leaders, and sends the fetches that are due.
    fn run_followers(&mut self, now: MonoTime) {
        let broker = self.node.broker();
        let image = broker.metadata_cache().image();
        let own = image.broker(broker.lifecycle().config().node_id);
        let was_active =
            std::mem::replace(&mut self.is_active, own.is_some_and(|broker| broker.is_active()));
        if self.is_active && !was_active {
            self.replicas.on_unfenced();
        }

        self.leader_connections.tick(now);
        loop {
            while let Some(event) = self.leader_connections.poll() {
                if let PoolEvent::Response { id, result, .. } = event
                    && let Some(leader) = self.fetches.remove(&id)
                {
                    let response = result.ok().and_then(|response| response.try_into().ok());
                    self.replicas.on_response(now, leader, id, response);
                }
            }

            self.replicas.tick(now);
            let Some(FollowerFetch { id, leader, request }) = self.replicas.poll() else {
                return;
            };

            // A fetch without an address times out.
            if let Some(endpoint) =
                image.broker(leader).and_then(|broker| broker.endpoint(BROKER_LISTENER))
            {
                let to = Address::new(endpoint.host.clone(), endpoint.port);
                self.fetches.insert(id, leader);
                self.leader_connections.send_request(now, &to, id, request.into(), REQUEST_TIMEOUT);
            }
        }
    }
}

impl Deref for BrokerProcess {
    type Target = BrokerNode;

    fn deref(&self) -> &BrokerNode {
        &self.node
    }
}

impl DerefMut for BrokerProcess {
    fn deref_mut(&mut self) -> &mut BrokerNode {
        &mut self.node
    }
}

impl Node for BrokerProcess {
    type Event = KafkaEvent;
    type Metrics = KafkaMetrics;

    fn handle(&mut self, now: Now, input: NodeInput) {
        self.listener.connections.set_time(now.mono);
        match input {
            NodeInput::Accepted { conn, peer } => self.listener.on_accepted(&self.node, conn, peer),
            NodeInput::Frame { conn: conn @ ConnId::Accepted(_), frame } => {
                self.listener.handle_frame(now, conn, frame, &mut self.node, &self.replicas);
            }
            NodeInput::Closed { conn: conn @ ConnId::Accepted(_), .. } => {
                self.listener.on_closed(conn)
            }
            input if self.leader_connections.accepts_input(&input) => {
                self.leader_connections.handle(now.mono, input);
            }
            input => self.node.handle(now, input),
        }
    }

    fn drive(&mut self, now: Now) {
        self.listener.connections.set_time(now.mono);
        self.node.drive(now);
        while self.run_jobs(now) {
            self.node.drive(now);
        }
        self.listener.relay_responses(&mut self.node);
        self.run_followers(now.mono);

        self.listener.connections.drain_outputs(&mut self.outputs);
        self.leader_connections.drain_outputs(&mut self.outputs);
    }

    fn poll_event(&mut self) -> Option<KafkaEvent> {
        self.node.poll_event()
    }

    fn poll(&mut self) -> Option<NodeOutput> {
        self.node.poll().or_else(|| self.outputs.pop_front())
    }

    fn deadline(&self) -> Option<MonoTime> {
        [self.node.deadline(), self.replicas.deadline(), self.leader_connections.deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    fn metrics(&self, now: Now, event_loop: EventLoopMetrics) -> Option<KafkaMetrics> {
        self.node.metrics(now, event_loop)
    }
}
