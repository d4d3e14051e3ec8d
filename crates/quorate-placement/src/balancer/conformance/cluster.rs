//! The model of a cluster on which the suite carries out events and moves.

use std::time::Duration;

use quorate_types::{NodeId, Rng, TopicId, Uuid};

use super::case::{BROKERS, Case, FIRST_BROKER, Worker};
use crate::balancer::{
    BrokerAvailability, BrokerView, ClusterView, Move, PartitionView, ShardView, TopicView,
};
use crate::{LabelPlacer, TopicDescription, UsableBroker};

/// The fill delay, and the delay for returning leaders.
pub(super) const DELAY: Duration = Duration::from_secs(60);

/// The positions of the topics.
const ANY_DISK: usize = 0;
const SSD: usize = 1;
const REPLICATED: usize = 2;

pub(super) struct Cluster {
    pub(super) rng: Rng,
    /// By id.
    pub(super) workers: Vec<BrokerView>,
    brokers: Vec<BrokerView>,
    topics: [TopicDescription; 3],
    /// By index: the two topics of shards share the indices.
    pub(super) shards: Vec<ModelShard>,
    pub(super) partitions: Vec<PartitionView>,
    /// The replica of each partition that is never in sync.
    slow_followers: Vec<Option<NodeId>>,
    pub(super) is_balancing: bool,
    pub(super) is_awaiting_loads: bool,
    pub(super) hangs_next_move: bool,
    /// The shard whose move never ends.
    pub(super) hanging: Option<i32>,
    /// The moves of shards that have started.
    pub(super) move_count: usize,
}

pub(super) struct ModelShard {
    pub(super) view: ShardView,
    pub(super) needs_ssd: bool,
}

impl ModelShard {
    pub(super) fn is_allowed_on(&self, worker: &BrokerView) -> bool {
        !self.needs_ssd || worker.broker.label("disk") == Some("ssd")
    }

    pub(super) fn load(&self) -> u64 {
        self.view.load.unwrap_or(1000)
    }
}

fn topic_id(position: usize) -> TopicId {
    TopicId(Uuid::from_bytes([position as u8 + 1; 16]))
}

fn active(broker: UsableBroker, is_worker: bool) -> BrokerView {
    BrokerView {
        broker,
        is_worker,
        state: BrokerAvailability::Active,
        in_sync_for: Duration::ZERO,
        max_shards: None,
    }
}

impl Cluster {
    pub(super) fn new(case: &Case) -> Cluster {
        let shards = case.shards.iter().zip(0..).map(|(shard, index)| {
            let owner = NodeId((shard.worker % case.workers.len()) as i32);
            let view = ShardView { index, owner, target: None, load: shard.load, is_movable: true };
            ModelShard { view, needs_ssd: shard.needs_ssd }
        });
        let broker_id = |number: usize| NodeId(FIRST_BROKER + (number % BROKERS) as i32);
        let partitions = case.partitions.iter().zip(0..).map(|(partition, index)| {
            let replicas = [0, 1, 2].map(|next| broker_id(partition.first_broker + next)).to_vec();
            PartitionView { index, leader: replicas[0], replicas, out_of_sync: Vec::new() }
        });
        let slow_followers = case.partitions.iter().map(|partition| {
            partition.has_slow_follower.then(|| broker_id(partition.first_broker + 1))
        });

        let mut cluster = Cluster {
            rng: Rng::new(case.seed),
            workers: Vec::new(),
            brokers: (0..BROKERS)
                .map(|at| active(UsableBroker::new(broker_id(at).0, None), false))
                .collect(),
            topics: [
                TopicDescription::new("shards"),
                TopicDescription::new("ssd-shards")
                    .with_config(LabelPlacer::POOL_CONFIG, "disk=ssd"),
                TopicDescription::new("replicated"),
            ],
            shards: shards.collect(),
            partitions: partitions.collect(),
            slow_followers: slow_followers.collect(),
            is_balancing: false,
            is_awaiting_loads: false,
            hangs_next_move: false,
            hanging: None,
            move_count: 0,
        };
        case.workers.iter().for_each(|worker| cluster.add_worker(*worker));
        cluster.update_isrs();
        cluster.let_delays_pass();
        cluster
    }

    pub(super) fn view(&self) -> ClusterView<'_> {
        let mut topics: Vec<TopicView<'_>> = (self.topics.iter().enumerate())
            .map(|(at, describer)| TopicView {
                id: topic_id(at),
                describer,
                shards: Vec::new(),
                partitions: Vec::new(),
            })
            .collect();
        for shard in &self.shards {
            let load = shard.view.load.filter(|_| !self.is_awaiting_loads);
            let is_movable =
                shard.view.is_movable && !self.node(shard.view.owner).state.is_leaving();
            topics[if shard.needs_ssd { SSD } else { ANY_DISK }].shards.push(ShardView {
                load,
                is_movable,
                ..shard.view
            });
        }
        topics[REPLICATED].partitions.clone_from(&self.partitions);
        topics.retain(|topic| !topic.shards.is_empty() || !topic.partitions.is_empty());

        // In descending order, since a balancer must not rely on any.
        let brokers = self.workers.iter().chain(&self.brokers).rev().cloned().collect();
        ClusterView {
            is_balancing: self.is_balancing,
            is_awaiting_loads: self.is_awaiting_loads,
            fill_delay: DELAY,
            leader_return_delay: Some(DELAY),
            ..ClusterView::new(brokers, topics, &LabelPlacer)
        }
    }

    /// A worker or a broker that exists.
    pub(super) fn node(&self, id: NodeId) -> &BrokerView {
        match usize::try_from(id.0 - FIRST_BROKER) {
            Ok(number) => &self.brokers[number],
            Err(_) => &self.workers[id.0 as usize],
        }
    }

    pub(super) fn active_workers(&self) -> impl Iterator<Item = &BrokerView> + Clone {
        self.workers.iter().filter(|worker| worker.state == BrokerAvailability::Active)
    }

    /// The shard of an allowed move, or `None` if it moves a leader.
    pub(super) fn moved_shard(&self, next: &Move) -> Option<&ModelShard> {
        (next.topic != topic_id(REPLICATED)).then(|| &self.shards[next.partition as usize])
    }

    /// The load that a worker has when the moves in flight have ended, for each unit of its weight.
    pub(super) fn level(&self, worker: &BrokerView) -> f64 {
        let own = self
            .shards
            .iter()
            .filter(|shard| shard.view.target.unwrap_or(shard.view.owner) == worker.broker.id);
        own.map(ModelShard::load).sum::<u64>() as f64 / f64::from(worker.broker.weight)
    }

    pub(super) fn add_worker(&mut self, worker: Worker) {
        let broker = UsableBroker::new(self.workers.len() as i32, None).with_weight(worker.weight);
        let broker = broker.with_label("disk", if worker.has_ssd { "ssd" } else { "hdd" });
        self.workers.push(active(broker, true));
    }

    pub(super) fn set_worker(&mut self, number: usize, state: BrokerAvailability) {
        let at = number % self.workers.len();
        self.workers[at].state = state;
        self.workers[at].broker.fenced = state == BrokerAvailability::Fenced;

        // A fenced worker loses its shards as with a controller, but all to the same worker.
        let fenced = (state == BrokerAvailability::Fenced).then_some(self.workers[at].broker.id);
        for shard in &mut self.shards {
            let mut others =
                self.workers.iter().filter(|worker| worker.state == BrokerAvailability::Active);
            if fenced.is_some_and(|id| shard.view.owner == id || shard.view.target == Some(id)) {
                shard.view.target = None;
            }
            if fenced == Some(shard.view.owner)
                && let Some(next) = others.find(|worker| shard.is_allowed_on(worker))
            {
                shard.view.owner = next.broker.id;
            }
            shard.view.is_movable =
                self.workers[shard.view.owner.0 as usize].state != BrokerAvailability::Fenced;
        }
    }

    /// Moves the shards of draining and demoted workers to the emptiest ones, as a controller does
    /// without a balancer.
    pub(super) fn drain_workers(&mut self) {
        for at in 0..self.shards.len() {
            let shard = &self.shards[at];
            if shard.view.target.is_some() || !self.node(shard.view.owner).state.is_leaving() {
                continue;
            }

            let allowed = self.active_workers().filter(|worker| shard.is_allowed_on(worker));
            if let Some(next) = allowed.min_by(|a, b| self.level(a).total_cmp(&self.level(b))) {
                self.shards[at].view.owner = next.broker.id;
                self.move_count += 1;
            }
        }
    }

    pub(super) fn set_broker(&mut self, number: usize, state: BrokerAvailability) {
        let broker = &mut self.brokers[number];
        if broker.state == BrokerAvailability::Fenced {
            broker.in_sync_for = Duration::ZERO;
        }
        broker.state = state;
        broker.broker.fenced = state == BrokerAvailability::Fenced;
        self.update_isrs();
    }

    /// The last replica of an ISR stays in it, and stays the leader.
    fn update_isrs(&mut self) {
        for (partition, slow) in self.partitions.iter_mut().zip(&self.slow_followers) {
            let is_behind = |id: &NodeId| {
                *slow == Some(*id) || self.brokers[(id.0 - FIRST_BROKER) as usize].broker.fenced
            };
            if is_behind(&partition.leader) {
                let next = partition.replicas.iter().copied().find(|id| !is_behind(id));
                partition.leader = next.unwrap_or(partition.leader);
            }
            let followers = partition.replicas.iter().copied().filter(|id| *id != partition.leader);
            partition.out_of_sync = followers.filter(is_behind).collect();
        }
    }

    /// Returns whether a delay was running.
    pub(super) fn let_delays_pass(&mut self) -> bool {
        let nodes = self.workers.iter_mut().chain(&mut self.brokers);
        nodes
            .map(|node| std::mem::replace(&mut node.in_sync_for, DELAY))
            .filter(|time| *time < DELAY)
            .count()
            > 0
    }

    pub(super) fn start_move(&mut self, next: &Move) {
        if self.moved_shard(next).is_none() {
            self.partitions[next.partition as usize].leader = next.to;
            return;
        }
        self.shards[next.partition as usize].view.target = Some(next.to);
        self.move_count += 1;
        if self.hangs_next_move {
            self.hanging.get_or_insert(next.partition);
        }
    }

    /// Ends about two thirds of the moves in flight. Returns whether any move that can end was in
    /// flight.
    pub(super) fn end_some_moves(&mut self) -> bool {
        let mut had_moves = false;
        for shard in self.shards.iter_mut().filter(|shard| Some(shard.view.index) != self.hanging) {
            let Some(target) = shard.view.target else { continue };
            had_moves = true;
            if !self.rng.one_in(3) {
                shard.view.owner = target;
                shard.view.target = None;
            }
        }
        had_moves
    }
}
