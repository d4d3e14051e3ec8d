//! The fetches of a follower without data.

use std::path::PathBuf;

use quorate_broker::cache::MetadataCacheConfig;
use quorate_broker::lifecycle::LifecycleConfig;
use quorate_broker::replicas::ReplicaStorageConfig;
use quorate_broker::{Broker, BrokerInput, BrokerOutput};
use quorate_engine::ReplicatedState;
use quorate_metadata::{MetadataImage, MetadataStateMachine, PartitionId};
use quorate_protocol::messages::{BrokerRegistrationResponse, FetchRequest};
use quorate_protocol::records::{
    FeatureLevelRecord, MetadataRecord, PartitionChangeRecord, PartitionRecord,
    RegisterBrokerRecord, RemoveTopicRecord, TopicRecord, VersionedRecord,
};
use quorate_types::{
    BrokerEpoch, DirectoryId, ErrorCode, IncarnationId, LeaderEpoch, MonoTime, NodeId, Offset,
    TopicId, Uuid,
};

use super::dataless_replicas::DatalessReplicas;
use super::follower_fetch::{fetch_request, fetch_response, fetching_follower};

const LOCAL_BROKER: NodeId = NodeId(1);
const LOCAL_EPOCH: BrokerEpoch = BrokerEpoch(1);

fn at(millis: u64) -> MonoTime {
    MonoTime(millis * 1000)
}

/// The id of the nth topic, and of the directory of broker n.
fn uuid(n: u8) -> Uuid {
    Uuid::from_bytes([n; 16])
}

fn partition_id(topic: u8, index: i32) -> PartitionId {
    PartitionId::new(TopicId(uuid(topic)), index)
}

/// Broker 1, which the controller has registered.
fn registered_broker() -> Broker {
    let config = LifecycleConfig::new(LOCAL_BROKER, "cluster", IncarnationId(uuid(1)), Vec::new());
    let storage = ReplicaStorageConfig::new(vec![(DirectoryId(uuid(1)), PathBuf::new())]);
    let mut broker = Broker::new(config, MetadataCacheConfig::default(), storage);

    broker.handle(at(0), BrokerInput::Start);
    let registration = std::iter::from_fn(|| broker.poll()).find_map(|output| match output {
        BrokerOutput::Send { id, .. } => Some(id),
        _ => None,
    });
    let id = registration.expect("it registers at once");
    let response = BrokerRegistrationResponse { broker_epoch: LOCAL_EPOCH.0, ..Default::default() };
    broker.handle(at(0), BrokerInput::Response { id, response: Some(response.into()) });
    broker
}

/// Broker 1, which follows broker 2.
struct Follower {
    image: MetadataImage,
    end: Offset,
    broker: Broker,
    storage: DatalessReplicas,
}

impl Follower {
    /// A follower of one partition.
    fn new(isr: &[i32]) -> Follower {
        let mut follower = Follower {
            image: MetadataImage::default(),
            end: Offset::ZERO,
            broker: registered_broker(),
            storage: DatalessReplicas::default(),
        };
        follower.apply(MetadataRecord::FeatureLevel(FeatureLevelRecord {
            name: "metadata.version".to_owned(),
            feature_level: 29,
            ..Default::default()
        }));
        for id in [1, 2] {
            follower.apply(MetadataRecord::RegisterBroker(RegisterBrokerRecord {
                broker_id: id.into(),
                incarnation_id: uuid(id),
                broker_epoch: id.into(),
                fenced: false,
                log_dirs: vec![uuid(id)],
                ..Default::default()
            }));
        }

        follower.add_topic(1, isr);
        follower.publish(0);
        follower
    }

    fn apply(&mut self, data: MetadataRecord) {
        let record = VersionedRecord { version: data.versions().max, data };
        MetadataStateMachine::apply(&mut self.image, &record, self.end).expect("a valid record");
        self.end += 1;
    }

    /// Adds a topic with one partition, which broker 2 leads.
    fn add_topic(&mut self, n: u8, isr: &[i32]) {
        let topic = TopicRecord { topic_id: uuid(n), name: format!("t{n}"), ..Default::default() };
        self.apply(MetadataRecord::Topic(topic));
        self.apply(MetadataRecord::Partition(PartitionRecord {
            partition_id: 0,
            topic_id: uuid(n),
            replicas: vec![2, 1],
            isr: isr.to_vec(),
            leader: 2,
            leader_epoch: 0,
            partition_epoch: 0,
            directories: vec![uuid(2), uuid(1)],
            ..Default::default()
        }));
    }

    /// Changes the ISR of the first topic's partition, and its leader if one is given.
    fn change_partition(&mut self, isr: &[i32], leader: Option<i32>) {
        self.apply(MetadataRecord::PartitionChange(PartitionChangeRecord {
            partition_id: 0,
            topic_id: uuid(1),
            isr: Some(isr.to_vec()),
            leader: leader.unwrap_or(-2),
            ..Default::default()
        }));
    }

    fn publish(&mut self, millis: u64) {
        self.broker.publish_image(at(millis), self.image.clone(), self.end);
        while let Some(job) = self.broker.poll_storage_job() {
            self.broker.on_storage_job_done(at(millis), job.run(&mut self.storage));
        }
        self.storage.tick(at(millis));
    }

    /// The request that was sent to the leader, if there is one.
    fn poll_fetch(&mut self) -> Option<(u64, FetchRequest)> {
        let fetch = self.storage.poll()?;
        assert_eq!(fetch.leader, NodeId(2));
        Some((fetch.id, fetch.request))
    }

    /// Responds to a request with the same result for all partitions.
    fn respond(
        &mut self,
        millis: u64,
        (id, request): &(u64, FetchRequest),
        result: Result<(), ErrorCode>,
    ) {
        let response = fetch_response(request, |_, _| result);
        self.storage.on_response(at(millis), NodeId(2), *id, Some(response));
        self.storage.tick(at(millis));
    }
}

#[test]
fn an_accepted_follower_in_the_isr_sends_nothing_more() {
    let mut follower = Follower::new(&[2, 1]);
    let id = partition_id(1, 0);
    let request = |leader_epoch| fetch_request(LOCAL_BROKER, LOCAL_EPOCH, &[(id, leader_epoch)]);
    let sent = follower.poll_fetch().expect("sent at once");
    assert_eq!(sent.1, request(LeaderEpoch(0)));
    follower.respond(5, &sent, Ok(()));
    assert_eq!((follower.poll_fetch(), follower.storage.deadline()), (None, None));
    follower.change_partition(&[2, 1], Some(2));
    follower.publish(10);
    let (_, sent) = follower.poll_fetch().expect("a new leader epoch");
    assert_eq!(sent, request(LeaderEpoch(1)));
}

#[test]
fn a_follower_outside_the_isr_fetches_at_least_every_second_and_when_it_is_unfenced() {
    let mut follower = Follower::new(&[2]);
    let mut now = 0;
    for wait in [50, 100, 200, 400, 800, 1000, 1000] {
        follower.storage.tick(at(now));
        let sent = follower.poll_fetch().expect("sent");
        follower.respond(now, &sent, Ok(()));
        assert_eq!(follower.storage.deadline(), Some(at(now + wait)));
        now += wait;
    }

    follower.storage.on_unfenced();
    follower.storage.tick(at(3000));
    let sent = follower.poll_fetch().expect("sent at once");
    follower.respond(3000, &sent, Ok(()));

    follower.change_partition(&[2, 1], None);
    follower.publish(3010);
    follower.storage.tick(at(4000));
    assert_eq!((follower.poll_fetch(), follower.storage.deadline()), (None, None));
}

#[test]
fn a_rejected_fetch_is_retried_with_backoff() {
    let mut follower = Follower::new(&[2, 1]);
    let mut now = 0;
    for wait in [50, 100, 200, 400, 800, 1000, 1000] {
        let sent = follower.poll_fetch().expect("sent");
        follower.respond(now, &sent, Err(ErrorCode::UnknownLeaderEpoch));
        assert_eq!(follower.storage.deadline(), Some(at(now + wait)));
        now += wait;
        follower.storage.tick(at(now));
    }
    let sent = follower.poll_fetch().expect("sent");
    follower.respond(now, &sent, Ok(()));
    assert_eq!(follower.storage.deadline(), None);
}

#[test]
fn a_fetch_without_a_response_is_retried_and_a_late_response_is_ignored() {
    let mut follower = Follower::new(&[2, 1]);
    let lost = follower.poll_fetch().expect("sent");
    follower.storage.tick(at(2000));
    follower.storage.tick(at(2050));
    let sent = follower.poll_fetch().expect("sent again");
    follower.respond(2051, &lost, Ok(()));
    assert!(follower.storage.deadline().is_some(), "one is still pending");
    follower.respond(2052, &sent, Ok(()));
    assert_eq!(follower.storage.deadline(), None);
}

#[test]
fn partitions_that_are_no_longer_followed_are_not_fetched() {
    let mut follower = Follower::new(&[2, 1]);
    let (request_id, _) = follower.poll_fetch().expect("sent");
    follower.change_partition(&[1], Some(1));
    follower.add_topic(2, &[2, 1]);
    let removal = RemoveTopicRecord { topic_id: uuid(2), ..Default::default() };
    follower.apply(MetadataRecord::RemoveTopic(removal));
    follower.publish(1);
    follower.storage.on_response(at(2), NodeId(2), request_id, None);
    follower.storage.tick(at(5000));
    assert_eq!(follower.poll_fetch(), None);
}

#[test]
fn fetches_of_consumers_and_without_leader_epochs_are_rejected() {
    assert_eq!(fetching_follower(&FetchRequest::default()), None);
    let request = |leader_epoch| {
        let partitions = [(partition_id(1, 0), LeaderEpoch(leader_epoch))];
        fetch_request(LOCAL_BROKER, BrokerEpoch(40), &partitions)
    };
    assert_eq!(fetching_follower(&request(-1)), None);
    assert_eq!(fetching_follower(&request(0)), Some(LOCAL_BROKER));
}
