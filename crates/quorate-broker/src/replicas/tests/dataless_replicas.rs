//! The fetches of a follower without data.

use quorate_protocol::messages::FetchRequest;
use quorate_types::{BrokerEpoch, ErrorCode, LeaderEpoch, NodeId};

use super::{LOCAL_BROKER, TestReplicas, at};
use crate::outbound_requests::RequestNumber;
use crate::replicas::DatalessReplicas;
use crate::replicas::follower_fetch::{fetch_request, fetch_response, fetching_follower};
use crate::testing::partition_id;

/// Broker 1, which follows broker 2.
struct Follower {
    test_replicas: TestReplicas,
    storage: DatalessReplicas,
}

impl Follower {
    /// A follower of one partition.
    fn new(isr: &[i32]) -> Follower {
        let mut follower =
            Follower { test_replicas: TestReplicas::new(), storage: DatalessReplicas::default() };
        let log = &mut follower.test_replicas.log;
        log.add_topic(1, "t").add_partition(1, 0, &[2, 1], isr);
        follower.publish(0);
        follower
    }

    fn publish(&mut self, millis: u64) {
        self.test_replicas.apply_metadata();
        let replicas = &mut self.test_replicas.replicas;
        while let Some(job) = replicas.poll_job() {
            replicas.on_job_done(job.run(&mut self.storage));
        }
        self.storage.tick(at(millis));
    }

    /// The request that was sent to the leader, if there is one.
    fn poll_fetch(&mut self) -> Option<(RequestNumber, FetchRequest)> {
        let fetch = self.storage.poll()?;
        assert_eq!(fetch.leader, NodeId(2));
        Some((fetch.id, fetch.request))
    }

    /// Responds to a request with the same result for all partitions.
    fn respond(
        &mut self,
        millis: u64,
        (id, request): &(RequestNumber, FetchRequest),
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
    let epoch = BrokerEpoch(follower.test_replicas.log.broker_epoch(1));
    let request = |leader_epoch| fetch_request(LOCAL_BROKER, epoch, &[(id, leader_epoch)]);
    let sent = follower.poll_fetch().expect("sent at once");
    assert_eq!(sent.1, request(LeaderEpoch(0)));
    follower.respond(5, &sent, Ok(()));
    assert_eq!((follower.poll_fetch(), follower.storage.deadline()), (None, None));
    follower.test_replicas.log.change_partition(1, 0, &[2, 1], Some(2));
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

    follower.test_replicas.log.change_partition(1, 0, &[2, 1], None);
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
    let log = &mut follower.test_replicas.log;
    log.change_partition(1, 0, &[1], Some(1));
    log.add_topic(2, "u").add_partition(2, 0, &[2, 1], &[2, 1]);
    log.remove_topic(2);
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
