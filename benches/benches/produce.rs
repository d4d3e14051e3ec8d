//! The library's share of one Produce: routing, decoding, the permission, and the calls of the ISR.
//!
//! A real broker leads a partition with three replicas, and has an authorizer. Nothing is stored or
//! sent. Batches of both sizes must take the same time, because no record is copied.
#![allow(missing_docs)]

use std::collections::BTreeSet;
use std::hint::black_box;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use criterion::{Criterion, criterion_group, criterion_main};
use quorate::broker::replicas::{
    AssignedReplica, RemovalReason, ReplicaDirectory, ReplicaRole, ReplicaStorage, SharedIsr,
};
use quorate::{
    BrokerSpec, ClientRequest, ControllerSpec, FormatOptions, Routed, RunningBroker, Session,
};
use quorate_client::Client;
use quorate_metadata::PartitionId;
use quorate_metadata::authorizer::AuthorizerConfig;
use quorate_protocol::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use quorate_protocol::messages::produce::{PartitionProduceData, TopicProduceData};
use quorate_protocol::messages::{
    ApiKey, CreateTopicsRequest, ProduceRequest, Request, RequestHeader, encode_request,
};
use quorate_types::{
    Address, BrokerEpoch, Endpoint, MonoTime, NodeId, Offset, VersionRange, Voter, WallTime,
};
use tokio::sync::mpsc;

const CLUSTER_ID: &str = "benchmark";
const TOPIC: &str = "orders";
const LISTENER: &str = "PLAINTEXT";

/// A storage without records that passes on its leaderships.
struct Leaderships(mpsc::UnboundedSender<SharedIsr>);

impl ReplicaStorage for Leaderships {
    fn recover(
        &mut self,
        _: &ReplicaDirectory,
        _: &BTreeSet<PartitionId>,
    ) -> io::Result<Vec<PartitionId>> {
        Ok(Vec::new())
    }

    fn assign(&mut self, replica: &AssignedReplica) -> io::Result<()> {
        if let ReplicaRole::Leader(isr) = &replica.role {
            isr.start(Offset::ZERO, Offset::ZERO);
            // Only the first one is received.
            let _ = self.0.send(isr.clone());
        }
        Ok(())
    }

    fn remove(&mut self, _: PartitionId, _: &ReplicaDirectory, _: RemovalReason) -> io::Result<()> {
        Ok(())
    }

    fn close(&mut self, _: &ReplicaDirectory) -> io::Result<()> {
        Ok(())
    }
}

/// Starts three brokers, the first with a controller, and creates a partition that the first one
/// leads.
async fn start_cluster(parent: &Path) -> anyhow::Result<(Vec<RunningBroker>, SharedIsr)> {
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let endpoint =
        |name: &str, port| Endpoint { name: name.into(), host: "127.0.0.1".into(), port };
    let socket = bind()?;
    let port = socket.local_addr()?.port();
    let mut controller_socket = Some(socket);
    let (sender, mut leaderships) = mpsc::unbounded_channel();

    let mut brokers = Vec::new();
    for node in [1, 2, 3].map(NodeId) {
        let path = parent.join(node.to_string());
        let format = FormatOptions::new(path, CLUSTER_ID, node);
        format.format(WallTime(0))?;

        let bootstrap = vec![Address::new("127.0.0.1", port)];
        let mut spec = BrokerSpec::formatted(node, CLUSTER_ID, format.path.clone(), bootstrap)
            .with_listener(endpoint(LISTENER, 0), bind()?)
            .with_storage(Leaderships(sender.clone()))
            .with_served_api(ApiKey::Produce, 3..=12);
        spec.max_replica_lag_time = Duration::from_secs(3600);
        let mut authorizer = AuthorizerConfig::default();
        authorizer.allow_everyone_if_no_acl_found = true;
        spec = spec.with_authorizer_config(authorizer);
        if let Some(socket) = controller_socket.take() {
            let own = endpoint("CONTROLLER", port);
            let mut controller =
                ControllerSpec::formatted(node, CLUSTER_ID, format.path, own.clone());
            let kraft_versions = VersionRange { min: 0, max: 1 };
            let voter = Voter { directory: None, endpoints: vec![own], kraft_versions };
            controller.static_voters = Some([(node, voter)].into_iter().collect());
            spec = spec.with_controller(controller.with_socket(socket));
        }
        brokers.push(spec.start().await?);
    }

    let replicas = CreatableReplicaAssignment { broker_ids: vec![1, 2, 3], ..Default::default() };
    let topic = CreatableTopic {
        name: TOPIC.into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: vec![replicas],
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    let client = Client::connect(&format!("127.0.0.1:{port}")).await?;
    let error = client.send(&request).await?.topics[0].error_code;
    anyhow::ensure!(error.is_none(), "the topic was refused with {error}");

    let isr = leaderships.recv().await.expect("the sender is alive");
    Ok((brokers, isr))
}

fn produce_frame(batch_bytes: usize) -> Bytes {
    let records = Some(vec![0; batch_bytes].into());
    let partition_data = vec![PartitionProduceData { records, ..Default::default() }];
    let topic = TopicProduceData { name: TOPIC.into(), partition_data, ..Default::default() };
    let request = ProduceRequest { acks: -1, topic_data: vec![topic], ..Default::default() };
    let header = RequestHeader {
        api_key: ApiKey::Produce.code(),
        api_version: 12,
        client_id: Some("producer-1".into()),
        ..Default::default()
    };
    encode_request(&header, &request).expect("the request can be encoded")
}

/// Routes a Produce, which never waits.
fn route(session: &mut Session, frame: &Bytes) -> ClientRequest {
    match pin!(session.route(frame.clone())).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(Routed::Yours(request))) => request,
        other => panic!("Produce is not passed on at once: {other:?}"),
    }
}

/// The leader of the partition.
struct Leader {
    isr: SharedIsr,
    followers: Vec<(NodeId, BrokerEpoch)>,
    log_end: Offset,
}

impl Leader {
    /// The calls for one batch with acks=all: its append, the fetches that acknowledge it, and the
    /// check of its commit.
    fn commit_batch(&mut self, now: MonoTime) {
        self.isr.check_append(true).expect("the ISR is full");
        self.log_end.0 += 1;
        self.isr.on_append(self.log_end);

        let leader_epoch = self.isr.leader_epoch();
        for (follower, epoch) in &self.followers {
            let fetched =
                self.isr.on_follower_fetch(now, *follower, *epoch, leader_epoch, self.log_end);
            fetched.expect("the follower is known");
        }
        assert_eq!(self.isr.is_committed(self.log_end), Ok(true));
    }
}

fn produce(criterion: &mut Criterion) {
    let data = tempfile::tempdir().expect("a directory can be created");
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    let (brokers, isr) = runtime.block_on(start_cluster(data.path())).expect("the cluster starts");
    let session = brokers[0].session(LISTENER, Ipv4Addr::LOCALHOST.into(), None);
    let mut session = session.expect("the broker has the listener");
    let followers = brokers[1..].iter().filter_map(|it| Some((it.id(), it.epoch()?))).collect();
    let mut leader = Leader { isr, followers, log_end: Offset::ZERO };

    let mut group = criterion.benchmark_group("produce");
    let now = brokers[0].now();
    group.bench_function("isr", |bencher| bencher.iter(|| leader.commit_batch(now)));
    for (size, batch_bytes) in [("1 KiB", 1 << 10), ("1 MiB", 1 << 20)] {
        let frame = produce_frame(batch_bytes);
        group.bench_function(format!("route/{size}"), |bencher| {
            bencher.iter(|| route(&mut session, black_box(&frame)));
        });
        group.bench_function(format!("route, decode, authorize, isr/{size}"), |bencher| {
            bencher.iter(|| {
                let request = route(&mut session, black_box(&frame));
                let Ok(Request::Produce(produce)) = request.decode() else {
                    panic!("the request is a Produce");
                };
                assert!(request.can_write(&produce.topic_data[0].name));
                leader.commit_batch(request.received_at());
                produce
            });
        });
    }
    group.finish();
}

criterion_group!(benches, produce);
criterion_main!(benches);
