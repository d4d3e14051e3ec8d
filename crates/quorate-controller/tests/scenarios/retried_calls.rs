//! A call of a manager takes effect once.

use std::time::Duration;

use quorate_controller::ApiError;
use quorate_controller::manager::*;
use quorate_metadata::{Features, Table};
use quorate_protocol::extensions::{Extension, ManagerCallId, ManagerCallStatus};
use quorate_protocol::messages::CallManagerResponse;
use quorate_protocol::records::{FeatureLevelRecord, TableEntryRecord, VersionedRecord};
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
    /// Responds with the amount that it has taken from the number: all of it, or 0.
    Withdraw(u32),
    /// Sets the number, and then fails if it was 0.
    SetUnlessZero(u32),
    FillBatch,
    /// Writes more than a batch holds if the number is set.
    CreateOrOverflow,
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
            Call::Withdraw(amount) => {
                let Some(rest) = current.unwrap_or(0).checked_sub(amount) else { return Ok(0) };
                tx.put(NUMBERS, &0, &rest)?;
                return Ok(amount);
            }
            Call::SetUnlessZero(number) if current == Some(0) => {
                tx.put(NUMBERS, &0, &number)?;
                return Err(ErrorCode::InvalidRequest.into());
            }
            Call::SetUnlessZero(number) => number,
            Call::CreateOrOverflow if current.is_none() => 1,
            Call::CreateOrOverflow => {
                (1..20_000).try_for_each(|key| tx.put(NUMBERS, &key, &key))?;
                1
            }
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
    cluster_with(Vec::new())
}

fn cluster_with(entries: Vec<VersionedRecord>) -> TestController {
    TestController::with_config(|config| {
        config.plugins = config.plugins.clone().with_manager(Counter);
        config.max_idle_interval = None;
        let name = Features::TABLES.to_owned();
        let tables = FeatureLevelRecord { name, feature_level: 1, ..Default::default() };
        config.bootstrap_records.as_mut().unwrap().push(VersionedRecord::new(0, tables));
        config.bootstrap_records.as_mut().unwrap().extend(entries);
    })
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Response(u32),
    Refused,
    AlreadyApplied,
    IdReused,
}

fn send(cluster: &mut TestController, id: (u32, i64), call: Call) -> Outcome {
    send_attempt(cluster, id, 0, call)
}

fn send_attempt(
    cluster: &mut TestController,
    (client, sequence): (u32, i64),
    unanswered_attempts: i32,
    call: Call,
) -> Outcome {
    let mut request = encode_request::<Counter>(&call, Duration::MAX).unwrap();
    let client_id = Uuid::from_bytes(u128::from(client).to_be_bytes());
    ManagerCallId { client_id, sequence, unanswered_attempts, ..Default::default() }
        .add_to(&mut request.unknown_tags);

    let response: CallManagerResponse = cluster.send_request(request);
    if ManagerCallId::find_in(&response.unknown_tags).is_some() {
        assert_eq!(response.error_code, ErrorCode::DuplicateSequenceNumber);
        return Outcome::AlreadyApplied;
    }
    if ManagerCallStatus::find_in(&response.unknown_tags).is_some_and(|status| status.is_id_reused)
    {
        assert_eq!(response.error_code, ErrorCode::OutOfOrderSequenceNumber);
        return Outcome::IdReused;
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
    assert_eq!(send(&mut cluster, (1, 1), Call::AddOne), Outcome::IdReused);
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
fn a_retry_never_gets_another_response_than_the_first() {
    let mut cluster = cluster();
    assert_eq!(send(&mut cluster, (1, 1), Call::CreateOrOverflow), Outcome::Response(1));
    assert_eq!(send(&mut cluster, (1, 1), Call::CreateOrOverflow), Outcome::AlreadyApplied);

    send(&mut cluster, (1, 2), Call::Set(10));
    assert_eq!(send(&mut cluster, (1, 3), Call::Withdraw(10)), Outcome::Response(10));
    assert_eq!(send(&mut cluster, (1, 3), Call::Withdraw(10)), Outcome::AlreadyApplied);
}

#[test]
fn another_request_with_a_used_id_is_not_taken_for_a_retry() {
    let mut cluster = cluster();
    send(&mut cluster, (1, 2), Call::Set(5));
    for id in [(1, 2), (1, 1)] {
        assert_eq!(send(&mut cluster, id, Call::Set(6)), Outcome::IdReused);
    }
    assert_eq!(send(&mut cluster, (1, 2), Call::Set(5)), Outcome::Response(5));
}

#[test]
fn an_attempt_without_an_effect_cancels_the_unanswered_ones_but_no_later_one() {
    let mut cluster = cluster();
    send(&mut cluster, (9, 1), Call::Set(0));
    assert_eq!(send_attempt(&mut cluster, (1, 1), 1, Call::Withdraw(10)), Outcome::Response(0));
    assert_eq!(send_attempt(&mut cluster, (2, 1), 1, Call::SetUnlessZero(7)), Outcome::Refused);
    assert_eq!(number(&cluster), 0);

    cluster.node.fail_over();
    send(&mut cluster, (9, 2), Call::Set(10));
    assert_eq!(send(&mut cluster, (1, 1), Call::Withdraw(10)), Outcome::IdReused);
    assert_eq!(send(&mut cluster, (2, 1), Call::SetUnlessZero(7)), Outcome::IdReused);
    assert_eq!(number(&cluster), 10);

    // The first client has not received its response either.
    assert_eq!(send_attempt(&mut cluster, (1, 1), 2, Call::Withdraw(10)), Outcome::Response(10));
    assert_eq!(send_attempt(&mut cluster, (1, 1), 1, Call::Withdraw(10)), Outcome::AlreadyApplied);
}

#[test]
fn a_retry_of_a_call_that_version_0_2_has_applied_gets_no_response() {
    let mut first = cluster();
    send(&mut first, (1, 1), Call::Set(5));

    // That version stored only the two numbers.
    let entries = first.image().tables().iter().map(|(key, value)| {
        let value = Some(value.bytes.slice(..value.bytes.len().min(16)));
        let (table, key) = (key.table.to_string(), key.key.clone());
        VersionedRecord::new(0, TableEntryRecord { table, key, value, ..Default::default() })
    });
    let mut cluster = cluster_with(entries.collect());
    assert_eq!(send(&mut cluster, (1, 1), Call::Set(5)), Outcome::AlreadyApplied);
    assert_eq!(send(&mut cluster, (1, 2), Call::AddOne), Outcome::Response(6));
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
