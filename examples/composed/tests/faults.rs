//! The example under random network faults, crashes and restarts, while a client makes changes.
//!
//! - No engine reports an error, and no deposed leader responds to the client.
//! - Each read sees the indexes that were acknowledged before it.
//! - No acknowledged change is lost, although the client never sends it again.
//! - A controller and a broker that have missed deleted records return from a snapshot.
//! - After the faults, all images converge, the ISRs fill, and the demotion completes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_controller::manager::encode_request;
use quorate_metadata::{ConfigKind, MetadataImage, MetadataVersion};
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::{CreateTopicsRequest, Request};
use quorate_raft::RaftInput;
use quorate_types::{ErrorCode, NodeId, Rng};

use super::network::{LinkFault, Network, VOTERS};
use crate::broker::BrokerNode;
use crate::cluster::{
    CallId, Cluster, error_code, needs_retry, set_config_request, upgrade_request,
};
use crate::search::{SCHEMAS, Search};

const SECOND: Duration = Duration::from_secs(1);
const FAULTS_PER_SEED: usize = 10;
const SSD_BROKERS: [i32; 3] = [11, 12, 13];

#[test]
fn the_cluster_survives_random_faults() -> anyhow::Result<()> {
    run_seeds(0..1)
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_cluster_survives_random_faults_with_more_seeds() -> anyhow::Result<()> {
    run_seeds(1..18)
}

fn run_seeds(seeds: Range<u64>) -> anyhow::Result<()> {
    let mut stale_calls = 0;
    for seed in seeds {
        println!("seed {seed}");
        let mut test = FaultTest::start(seed)?;
        test.run().with_context(|| format!("seed {seed}, at {:?}", test.cluster.now))?;
        stale_calls += test.network.stale_calls;
    }
    ensure!(stale_calls > 0, "no request has reached a deposed leader");
    Ok(())
}

/// No change undoes another one, so a late duplicate is harmless.
#[derive(Debug)]
enum Change {
    CreateIndex(String),
    SetRetention(String),
    Upgrade(i16),
    Demote(i32),
}

impl Change {
    fn request(&self) -> Request {
        match self {
            Change::CreateIndex(name) => {
                let index = (name.clone(), "title".to_owned());
                encode_request::<Search>(&index, Duration::MAX).unwrap().into()
            }
            Change::SetRetention(name) => {
                set_config_request(ConfigKind::TOPIC, name, "retention.ms", "1000")
            }
            Change::Upgrade(level) => upgrade_request(*level),
            Change::Demote(id) => {
                set_config_request(ConfigKind::BROKER, &id.to_string(), "quorate.mark", "demote")
            }
        }
    }

    fn is_in(&self, image: &MetadataImage) -> bool {
        match self {
            Change::CreateIndex(name) => {
                image.topics().by_name(name).is_some()
                    && SCHEMAS.get(image, name).unwrap().is_some()
            }
            Change::SetRetention(name) => {
                image.configs().topic_config(name, "retention.ms") == Some("1000")
            }
            Change::Upgrade(level) => image.features().metadata_version().level() == *level,
            Change::Demote(id) => image.broker_mark(NodeId(*id)).is_some(),
        }
    }
}

enum PendingCall {
    /// The change at this position.
    Write(usize),
    Read,
}

struct FaultTest {
    rng: Rng,
    cluster: Cluster,
    network: Network,
    /// The client retries each change until it is acknowledged, and then begins the next change.
    changes: Vec<Change>,
    acknowledged: usize,
    latest_index: String,
    pending_calls: BTreeMap<CallId, PendingCall>,
}

impl FaultTest {
    fn start(seed: u64) -> anyhow::Result<FaultTest> {
        let mut cluster = Cluster::start(seed)?;
        cluster.run_for(15)?;
        cluster.create_index("books", "title")?;

        let mut rng = Rng::new(seed).fork();
        let network = Network::new(rng.fork());
        Ok(FaultTest {
            rng,
            cluster,
            network,
            changes: Vec::new(),
            acknowledged: 0,
            latest_index: "books".into(),
            pending_calls: BTreeMap::new(),
        })
    }

    fn run(&mut self) -> anyhow::Result<()> {
        self.network.is_lossy = true;
        for round in 0..FAULTS_PER_SEED {
            self.changes.push(match round {
                2 => Change::Upgrade(MetadataVersion::DEFAULT.level() + 1),
                7 => Change::Demote(13),
                1 | 4 | 9 => Change::SetRetention(format!("index-{}", round - 1)),
                _ => Change::CreateIndex(format!("index-{round}")),
            });
            self.run_random_fault()?;

            // Otherwise the next fault overlaps with this one.
            if !self.rng.one_in(3) {
                self.heal();
                self.run_for(2 * SECOND)?;
            }
        }

        self.fall_behind_the_log()?;

        // Delayed messages arrive, and the sessions of crashed brokers expire.
        self.network.is_lossy = false;
        self.heal();
        self.run_for(10 * SECOND)?;

        let deadline = self.cluster.now + 60 * SECOND;
        while self.check_recovery().is_err() && self.cluster.now < deadline {
            self.run_for(Duration::from_millis(130))?;
        }
        self.check_recovery()
    }

    /// Stops a controller and a broker until the other controllers have deleted records that both
    /// lack, so that only a snapshot can bring them back.
    fn fall_behind_the_log(&mut self) -> anyhow::Result<()> {
        self.heal();
        let quorum = &self.cluster.controllers.quorum;
        let ends = VOTERS.iter().filter_map(|node| Some(quorum.raft(*node)?.log_end()));
        let end = ends.max().context("no controller runs")?;

        self.cluster.controllers.crash(VOTERS[self.rng.index(VOTERS.len())]);
        let frozen = self.cluster.brokers.remove(&11).context("no such broker")?;
        self.changes.push(Change::CreateIndex("missed".into()));

        for _ in 0..60 {
            self.run_for(SECOND)?;
            let quorum = &self.cluster.controllers.quorum;
            let mut running = VOTERS.iter().filter_map(|node| quorum.raft(*node));
            if running.all(|raft| raft.log_start() > end) {
                self.cluster.brokers.insert(11, frozen);
                self.heal();
                return self.run_for(2 * SECOND);
            }
        }
        bail!("the controllers have kept the records before {end}")
    }

    fn run_random_fault(&mut self) -> anyhow::Result<()> {
        let now = self.cluster.now;
        let duration = self.rng.duration(SECOND / 2, 5 * SECOND);
        let link_faults = [
            LinkFault::Cut,
            LinkFault::BlockedUntil(now + duration),
            LinkFault::Slow(duration / 3),
        ];
        let fault = link_faults[self.rng.index(link_faults.len())];

        let controllers = &mut self.cluster.controllers;
        let voter = VOTERS[self.rng.index(VOTERS.len())];
        let leader = controllers.quorum.leader().unwrap_or(voter);
        let broker = SSD_BROKERS[self.rng.index(SSD_BROKERS.len())];

        match self.rng.below(13) {
            0 => self.network.isolate(leader, fault),
            1 => self.network.isolate(voter, fault),
            2 => self.network.faults.extend(VOTERS.map(|peer| ((leader, peer), fault))),
            3 => self.network.faults.extend(VOTERS.map(|peer| ((peer, leader), fault))),
            4 => self.network.faults.extend([((leader, voter), fault), ((voter, leader), fault)]),
            5 => controllers.crash(leader),
            6 => VOTERS.into_iter().for_each(|node| controllers.crash(node)),
            7 => {
                let disk = self.cluster.brokers[&broker].broker.lifecycle().config().directories[0];
                let restarted = BrokerNode::start(NodeId(broker), "ssd", disk, now, &mut self.rng);
                self.cluster.brokers.insert(broker, restarted);
            }
            8 => {
                self.network.isolate(NodeId(broker), fault);
                return self.run_for(3 * duration);
            }
            9 => {
                let frozen = self.cluster.brokers.remove(&broker).context("no such broker")?;
                self.run_for(3 * duration)?;
                self.cluster.brokers.insert(broker, frozen);
                return Ok(());
            }
            _ => self.refuse_connections(leader)?,
        }
        self.run_for(duration)
    }

    /// The peers take the leader for dead, and replace it at once. After a slower election, the old
    /// leader would have an uncommitted no-op record, which holds back its responses anyway.
    fn refuse_connections(&mut self, leader: NodeId) -> anyhow::Result<()> {
        self.network.isolate(leader, LinkFault::Cut);
        self.network.run(&mut self.cluster.controllers)?;

        let now = self.cluster.now;
        let quorum = &mut self.cluster.controllers.quorum;
        for peer in VOTERS.into_iter().filter(|peer| *peer != leader) {
            // Raft's outputs must be taken before its next input.
            quorum.step(Some(now));
            if let Some(raft) = quorum.raft_mut(peer) {
                raft.handle(now, RaftInput::PeerDown { node: leader });
            }
        }
        Ok(())
    }

    fn heal(&mut self) {
        self.network.faults.clear();
        for node in VOTERS {
            if !self.cluster.controllers.nodes.contains_key(&node) {
                self.cluster.controllers.start_node(node);
            }
        }
    }

    fn run_for(&mut self, duration: Duration) -> anyhow::Result<()> {
        let end = self.cluster.now + duration;
        while self.cluster.now < end {
            self.send_requests();
            self.network.run(&mut self.cluster.controllers)?;
            self.handle_responses()?;
            self.cluster.step()?;
        }
        Ok(())
    }

    fn send_requests(&mut self) {
        if self.rng.one_in(30)
            && let Some(change) = self.changes.get(self.acknowledged)
        {
            let id = self.cluster.controllers.send(change.request());
            self.pending_calls.insert(id, PendingCall::Write(self.acknowledged));
        }

        // A validation writes no record, and reveals whether the controller knows the topic.
        if self.rng.one_in(10) {
            let topic = CreatableTopic {
                name: self.latest_index.clone(),
                num_partitions: 1,
                replication_factor: 1,
                ..Default::default()
            };
            let request = CreateTopicsRequest {
                topics: vec![topic],
                validate_only: true,
                ..Default::default()
            };
            let id = self.cluster.controllers.send(request.into());
            self.pending_calls.insert(id, PendingCall::Read);
        }
    }

    fn handle_responses(&mut self) -> anyhow::Result<()> {
        let responses = &mut self.cluster.controllers.responses;
        let ids: Vec<CallId> = responses.keys().copied().collect();
        for id in ids {
            let Some(call) = self.pending_calls.get(&id) else { continue };
            let Some(response) = responses.remove(&id).filter(|response| !needs_retry(response))
            else {
                continue;
            };

            let code = error_code(&response);
            match *call {
                PendingCall::Read => {
                    ensure!(code == ErrorCode::TopicAlreadyExists, "a stale read: {response:?}")
                }
                PendingCall::Write(position)
                    if position == self.acknowledged && code == ErrorCode::None =>
                {
                    self.acknowledged += 1;
                    if let Change::CreateIndex(name) = &self.changes[position] {
                        self.latest_index = name.clone();
                    }
                }
                PendingCall::Write(_) => {}
            }
        }
        Ok(())
    }

    fn check_recovery(&self) -> anyhow::Result<()> {
        let Cluster { controllers, brokers, image, .. } = &self.cluster;
        let unacknowledged = &self.changes[self.acknowledged..];
        ensure!(unacknowledged.is_empty(), "{unacknowledged:?} did not succeed");
        for change in &self.changes {
            ensure!(change.is_in(image), "{change:?} was acknowledged, but is lost");
        }

        self.cluster.check_isrs(&SSD_BROKERS)?;
        ensure!(self.cluster.leader_count(13) == 0, "the demoted broker still leads");

        for (id, node) in &controllers.nodes {
            ensure!(node.image() == image, "controller {id} has another image");
            let registered = image.controller(*id).map(|controller| controller.incarnation);
            ensure!(registered == Some(node.incarnation()), "{id} is not registered");
        }
        for (id, node) in brokers {
            ensure!(node.broker.metadata_cache().image() == image, "broker {id} has another image");
        }
        Ok(())
    }
}
