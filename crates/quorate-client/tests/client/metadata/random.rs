//! Random responses and errors: the metadata is complete in the end, and requests stop.

use std::time::Duration;

use proptest::prelude::*;
use quorate_client::*;
use quorate_protocol::messages::MetadataResponse;
use quorate_types::{ErrorCode, LeaderEpoch};

use super::support::*;

#[derive(Debug, Clone)]
enum Step {
    Wait(u64),
    AddTopic(u8),
    RequestUpdate,
    Error(i16),
    LeaderEpoch(u8, i32),
    Response { epochs: Vec<i32>, version: i16, topic_id: u8 },
    EmptyResponse,
    Rebootstrap,
    Fail,
    LoseResponse,
    NoUsableNode,
}

fn step() -> impl Strategy<Value = Step> {
    let epochs = prop::collection::vec(0..6_i32, 3);
    prop_oneof![
        3 => (0..2000_u64).prop_map(Step::Wait),
        1 => (0..400_000_u64).prop_map(Step::Wait),
        2 => (0..3_u8).prop_map(Step::AddTopic),
        1 => Just(Step::RequestUpdate),
        1 => (-1..140_i16).prop_map(Step::Error),
        1 => (0..3_u8, 0..8_i32).prop_map(|(topic, epoch)| Step::LeaderEpoch(topic, epoch)),
        5 => (epochs, prop_oneof![9 => Just(13_i16), 1 => Just(8)], 1..3_u8).prop_map(
            |(epochs, version, topic_id)| Step::Response { epochs, version, topic_id }
        ),
        1 => Just(Step::EmptyResponse),
        1 => Just(Step::Rebootstrap),
        1 => Just(Step::Fail),
        1 => Just(Step::LoseResponse),
        1 => Just(Step::NoUsableNode),
    ]
}

const TOPICS: [&str; 3] = ["a", "b", "c"];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn versions_and_epochs_never_decrease_and_the_metadata_is_complete_in_the_end(
        steps in prop::collection::vec(step(), 0..80),
    ) {
        let mut client = client();
        let mut now = at(0);
        let mut in_flight: Option<OutboundMetadataRequest> = None;
        for step in steps {
            let before = client.version();
            let epochs: Vec<_> = TOPICS.iter().map(|topic| client.leader(topic, 0).epoch).collect();
            let mut epochs_may_fall = false;
            match step {
                Step::Wait(millis) => {
                    now = now + Duration::from_millis(millis);
                    if let Some(outbound) = client.next_request(now) {
                        in_flight = Some(outbound);
                    }
                }
                Step::AddTopic(n) => {
                    client.add_topic(now, TOPICS[usize::from(n)]);
                }
                Step::RequestUpdate => {
                    prop_assert_eq!(client.request_update(), before);
                    prop_assert!(client.needs_update(now));
                }
                Step::Error(code) => client.request_update_on_error(ErrorCode::from_code(code)),
                Step::LeaderEpoch(topic, epoch) => {
                    client.on_leader_epoch(TOPICS[usize::from(topic)], 0, LeaderEpoch(epoch));
                }
                Step::Response { epochs, version, topic_id } => {
                    if let Some(outbound) = in_flight.take() {
                        let topics = TOPICS
                            .iter()
                            .zip(epochs)
                            .map(|(name, epoch)| topic(name, topic_id, &[(1, epoch)]))
                            .collect();
                        client.on_response(now, outbound.id, version, &response(topics));
                        // Because of another topic id, an unreliable epoch, or a dropped topic.
                        epochs_may_fall = true;
                    }
                }
                Step::EmptyResponse => {
                    if let Some(outbound) = in_flight.take() {
                        client.on_response(now, outbound.id, 13, &MetadataResponse::default());
                    }
                }
                Step::Rebootstrap => {
                    if let Some(outbound) = in_flight.take() {
                        let response = MetadataResponse {
                            error_code: ErrorCode::RebootstrapRequired,
                            ..Default::default()
                        };
                        client.on_response(now, outbound.id, 13, &response);
                    }
                }
                Step::Fail => {
                    if let Some(outbound) = in_flight.take() {
                        client.on_failure(now, outbound.id);
                    }
                }
                Step::LoseResponse => in_flight = None,
                Step::NoUsableNode => client.on_no_usable_node(now),
            }
            prop_assert!(client.version() >= before);
            if !epochs_may_fall {
                for (topic, before) in TOPICS.iter().zip(epochs) {
                    prop_assert!(client.leader(topic, 0).epoch >= before);
                }
            }
        }
        // Once all requests get responses, the metadata is complete and requests stop.
        client.add_topic(now, "a");
        client.request_update();
        let version = client.version();
        let mut rounds = 0;
        while client.needs_update(now) {
            rounds += 1;
            prop_assert!(rounds < 50, "requests do not stop");
            if let Some(outbound) = client.next_request(now) {
                let topics = TOPICS.iter().map(|name| topic(name, 1, &[(1, 9)])).collect();
                client.on_response(now, outbound.id, 13, &response(topics));
            } else {
                let deadline = client.deadline();
                prop_assert!(deadline > now, "stuck");
                now = deadline;
            }
        }
        prop_assert!(client.version() > version);
        prop_assert_eq!(leader(&client, "a", 0), (Some(1), Some(9)));
    }
}
