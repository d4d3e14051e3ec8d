//! A worker on the example's controllers. Its lease is safe only if the leader that renews it has
//! not been replaced.

use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate_broker::__private::{ShardRunner, WorkerConfig};
use quorate_broker::lifecycle::LifecycleConfig;
use quorate_broker::{Broker, BrokerInput};
use quorate_metadata::shards::SINGLE_OWNER_CONFIG;
use quorate_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate_protocol::messages::{CreateTopicsRequest, Request};
use quorate_types::{IncarnationId, MonoTime, NodeId, Rng};

use super::network::VOTERS;
use crate::cluster::Cluster;
use crate::search::CLUSTER_ID;

const WORKER: i32 = 11;

struct WorkerTest {
    cluster: Cluster,
    /// The controller that receives all requests, also after it is deposed.
    controller: NodeId,
    runner: Arc<ShardRunner<()>>,
    clock_ms: Arc<AtomicU64>,
}

impl WorkerTest {
    /// Starts a cluster whose only worker owns the only shard of the topic `crawl`.
    fn start() -> WorkerTest {
        let mut cluster = Cluster::start(1).unwrap();
        cluster.brokers.retain(|id, _| *id == WORKER);

        let clock_ms = Arc::new(AtomicU64::new(0));
        let millis = clock_ms.clone();
        let clock = move || MonoTime::ZERO + Duration::from_millis(millis.load(Ordering::Relaxed));

        let incarnation = IncarnationId(Rng::new(1).uuid());
        let lifecycle = LifecycleConfig::new(NodeId(WORKER), CLUSTER_ID, incarnation, Vec::new());
        let mut config = WorkerConfig::default();
        config.labels.insert("disk".into(), "ssd".into());
        let mut worker = Broker::for_worker(lifecycle, Default::default(), config, Arc::new(clock));
        worker.handle(cluster.now, BrokerInput::Start);
        cluster.brokers.get_mut(&WORKER).unwrap().broker = worker;
        cluster.run_for(15).unwrap();
        cluster.execute(create_topic_request()).unwrap();

        let controller = cluster.controllers.quorum.leader().unwrap();
        let mut test = WorkerTest { cluster, controller, runner: ShardRunner::new(()), clock_ms };
        test.run_for(5, |_| {});
        test
    }

    fn step(&mut self) {
        for (id, request) in mem::take(&mut self.cluster.controllers.requests) {
            self.cluster.controllers.submit(self.controller, id, request);
        }
        self.cluster.step().unwrap();

        let now = self.cluster.now;
        self.clock_ms.store(now.since(MonoTime::ZERO).as_millis() as u64, Ordering::Relaxed);

        let worker = &mut self.cluster.brokers.get_mut(&WORKER).unwrap().broker;
        while let Some(call) = worker.poll_shard_call(now) {
            match pin!(self.runner.clone().run(call)).poll(&mut Context::from_waker(Waker::noop()))
            {
                Poll::Ready(result) => worker.on_shard_call_done(result),
                Poll::Pending => panic!("this owner never waits"),
            }
        }
    }

    fn run_for(&mut self, seconds: u64, check: impl Fn(&WorkerTest)) {
        let end = self.cluster.now + Duration::from_secs(seconds);
        while self.cluster.now < end {
            self.step();
            check(self);
        }
    }

    fn lease_end(&self) -> Option<MonoTime> {
        self.cluster.brokers[&WORKER].broker.lease_expires_at()
    }

    fn is_serving(&self) -> bool {
        let shard = self.runner.shard_without_route_check("crawl", 0);
        shard.is_ok_and(|shard| shard.grant().check().is_ok())
    }
}

fn create_topic_request() -> Request {
    let config = CreatableTopicConfig {
        name: SINGLE_OWNER_CONFIG.into(),
        value: Some("true".into()),
        ..Default::default()
    };
    let topic = CreatableTopic {
        name: "crawl".into(),
        num_partitions: 1,
        replication_factor: 1,
        configs: vec![config],
        ..Default::default()
    };
    CreateTopicsRequest { topics: vec![topic], ..Default::default() }.into()
}

#[test]
fn a_worker_serves_its_shard_without_a_gap_under_a_healthy_leader() {
    WorkerTest::start().run_for(30, |test| assert!(test.is_serving()));
}

#[test]
fn a_leader_without_a_majority_never_renews_a_lease() {
    let mut test = WorkerTest::start();

    // The cut begins while a heartbeat is on its way, so no uncommitted record delays the response.
    while test.cluster.controllers.requests.is_empty() {
        test.step();
    }
    for peer in VOTERS {
        test.cluster.controllers.quorum.set_link(test.controller, peer, Vec::new());
        test.cluster.controllers.quorum.set_link(peer, test.controller, Vec::new());
    }
    assert!(test.is_serving());

    let lease_end = test.lease_end();
    test.run_for(15, |test| assert!(test.lease_end() <= lease_end, "the lease was renewed"));
    assert!(!test.is_serving());

    test.controller = test.cluster.controllers.quorum.leader().unwrap();
    test.run_for(15, |_| {});
    assert!(test.is_serving());
}
