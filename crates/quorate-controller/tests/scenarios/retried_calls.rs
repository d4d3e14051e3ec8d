//! A call of a manager takes effect once.

use std::time::Duration;

use quorate_controller::ApiError;
use quorate_controller::manager::*;
use quorate_metadata::{Features, Table};
use quorate_protocol::extensions::{Extension, ManagerCallId};
use quorate_protocol::messages::CallManagerResponse;
use quorate_protocol::records::{FeatureLevelRecord, VersionedRecord};
use quorate_types::{ErrorCode, Uuid};
use serde::{Deserialize, Serialize};

use crate::cluster::*;

const NUMBERS: Table<u32, u32> = Table::new("numbers");

#[derive(Serialize, Deserialize)]
enum Call {
    AddOne,
    Set(u32),
    /// Fails if the number is set.
    Create,
    FillBatch,
    Fail,
}

struct Counter;

impl Manager for Counter {
    type Request = Call;
    type Response = u32;

    fn handle(&self, tx: &mut Tx<'_>, call: Call) -> Result<u32, ApiError> {
        let current = tx.get(NUMBERS, &0)?;
        let new = match call {
            Call::AddOne => current.unwrap_or(0) + 1,
            Call::Set(number) => number,
            Call::Create if current.is_none() => 1,
            Call::Create => return Err(ErrorCode::TopicAlreadyExists.into()),
            Call::FillBatch => {
                (1..10_000).try_for_each(|key| tx.put(NUMBERS, &key, &key))?;
                1
            }
            Call::Fail => return Err(ErrorCode::DuplicateSequenceNumber.into()),
        };
        tx.put(NUMBERS, &0, &new)?;
        Ok(new)
    }

    fn tick_interval(&self) -> Duration {
        Duration::from_secs(600)
    }
}

fn cluster() -> TestController {
    TestController::with_config(|config| {
        config.plugins = config.plugins.clone().with_manager(Counter);
        config.max_idle_interval = None;
        let name = Features::TABLES.to_owned();
        let tables = FeatureLevelRecord { name, feature_level: 1, ..Default::default() };
        config.bootstrap_records.as_mut().unwrap().push(VersionedRecord::new(0, tables));
    })
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Response(u32),
    Refused,
    AlreadyApplied,
}

fn send(cluster: &mut TestController, (client, sequence): (u32, i64), call: Call) -> Outcome {
    let mut request = encode_request::<Counter>(&call, Duration::MAX).unwrap();
    let client_id = Uuid::from_bytes(u128::from(client).to_be_bytes());
    ManagerCallId { client_id, sequence, ..Default::default() }.add_to(&mut request.unknown_tags);

    let response: CallManagerResponse = cluster.send_request(request);
    if ManagerCallId::find_in(&response.unknown_tags).is_some() {
        assert_eq!(response.error_code, ErrorCode::DuplicateSequenceNumber);
        return Outcome::AlreadyApplied;
    }
    decode_response::<Counter>(response).map_or(Outcome::Refused, Outcome::Response)
}

fn number(cluster: &TestController) -> u32 {
    NUMBERS.get(cluster.image(), &0).unwrap().unwrap()
}

fn remembered_clients(cluster: &TestController) -> usize {
    cluster.image().tables().entries("quorate:calls").count()
}

#[test]
fn a_retry_that_would_change_something_is_discarded_also_after_a_failover() {
    let mut cluster = cluster();
    assert_eq!(send(&mut cluster, (1, 1), Call::AddOne), Outcome::Response(1));
    assert_eq!(send(&mut cluster, (1, 1), Call::AddOne), Outcome::AlreadyApplied);
    cluster.node.fail_over();
    assert_eq!(send(&mut cluster, (1, 1), Call::AddOne), Outcome::AlreadyApplied);

    assert_eq!(send(&mut cluster, (2, 1), Call::AddOne), Outcome::Response(2));
    assert_eq!(send(&mut cluster, (1, 2), Call::AddOne), Outcome::Response(3));

    // The first attempt arrives after the client's next call.
    assert_eq!(send(&mut cluster, (1, 1), Call::AddOne), Outcome::AlreadyApplied);
    assert_eq!(number(&cluster), 3);
}

#[test]
fn an_idempotent_retry_gets_its_response_but_undoes_no_later_change() {
    let mut cluster = cluster();
    assert_eq!(send(&mut cluster, (1, 1), Call::Set(5)), Outcome::Response(5));
    let end = cluster.node.end();
    assert_eq!(send(&mut cluster, (1, 1), Call::Set(5)), Outcome::Response(5));
    assert_eq!(send(&mut cluster, (2, 1), Call::Set(5)), Outcome::Response(5));
    assert_eq!(cluster.node.end(), end);

    send(&mut cluster, (2, 2), Call::Set(6));
    assert_eq!(send(&mut cluster, (1, 1), Call::Set(5)), Outcome::AlreadyApplied);
    assert_eq!(number(&cluster), 6);
}

#[test]
fn only_the_refusal_of_an_applied_call_counts_as_already_applied() {
    let mut cluster = cluster();
    assert_eq!(send(&mut cluster, (1, 1), Call::Create), Outcome::Response(1));
    assert_eq!(send(&mut cluster, (1, 1), Call::Create), Outcome::AlreadyApplied);
    for _ in 0..2 {
        assert_eq!(send(&mut cluster, (1, 2), Call::Create), Outcome::Refused);
        assert_eq!(send(&mut cluster, (2, 1), Call::Fail), Outcome::Refused);
    }
}

#[test]
fn a_call_can_still_fill_its_batch() {
    let mut cluster = cluster();
    assert_eq!(send(&mut cluster, (1, 1), Call::FillBatch), Outcome::Response(1));
    assert_eq!(remembered_clients(&cluster), 1);
}

#[test]
fn a_call_is_remembered_for_longer_than_clients_retry_and_then_expires() {
    let mut cluster = cluster();
    send(&mut cluster, (1, 1), Call::AddOne);
    cluster.node.advance_time(3 * MAX_CALL_TIME);
    assert_eq!(send(&mut cluster, (1, 1), Call::AddOne), Outcome::AlreadyApplied);

    send(&mut cluster, (2, 1), Call::AddOne);
    cluster.node.advance_time(2 * MAX_CALL_TIME);
    assert_eq!(remembered_clients(&cluster), 1);
    assert_eq!(send(&mut cluster, (2, 1), Call::AddOne), Outcome::AlreadyApplied);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_full_table_evicts_its_oldest_entry() {
    let mut cluster = cluster();
    for client in 1..=100_000 {
        send(&mut cluster, (client, 1), Call::AddOne);
    }
    send(&mut cluster, (1, 2), Call::AddOne);
    cluster.node.fail_over();

    assert_eq!(send(&mut cluster, (0, 1), Call::Set(0)), Outcome::Response(0));
    assert_eq!(remembered_clients(&cluster), 100_000);
    for (id, outcome) in [
        ((1, 2), Outcome::AlreadyApplied),
        ((3, 1), Outcome::AlreadyApplied),
        ((2, 1), Outcome::Response(1)),
    ] {
        assert_eq!(send(&mut cluster, id, Call::AddOne), outcome);
    }
}
