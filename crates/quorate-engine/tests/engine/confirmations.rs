//! A response without records waits until the log has confirmed the leadership.

use std::time::Duration;

use quorate_engine::{CommandError, CommandId, Confirmation, EngineOutput, Priority};

use crate::test_node::{TestNode, acquire, look};

/// Handles a command without records, for which the log names this confirmation.
fn read(node: &mut TestNode, confirmation: Confirmation) -> CommandId {
    node.log.confirmation = Some(confirmation);
    let id = node.submit(look("a"));
    node.process();
    id
}

fn results(node: &mut TestNode) -> Vec<(CommandId, Result<(), CommandError>)> {
    let responses = node.outputs().into_iter().filter_map(|output| match output {
        EngineOutput::Response { id, result } => Some((id, result.map(drop))),
        _ => None,
    });
    responses.collect()
}

#[test]
fn a_confirmation_covers_no_later_read() {
    let mut node = TestNode::active();
    node.engine.on_read_confirmed(9);
    let id = read(&mut node, Confirmation::AfterRead(2));
    node.engine.on_read_confirmed(1);
    assert_eq!(results(&mut node), []);

    node.engine.on_read_confirmed(2);
    assert_eq!(results(&mut node), [(id, Ok(()))]);

    // A faulty log uses the number again.
    read(&mut node, Confirmation::AfterRead(2));
    assert_eq!(results(&mut node), []);
}

#[test]
fn a_confirmed_response_still_waits_for_the_records_that_it_has_seen() {
    let mut node = TestNode::active();
    let write = node.submit(acquire("a", 1));
    node.process();

    let id = read(&mut node, Confirmation::AfterRead(2));
    node.engine.on_read_confirmed(2);
    node.engine.on_read_confirmed(1);
    assert_eq!(results(&mut node), []);

    node.commit();
    assert_eq!(results(&mut node), [(write, Ok(())), (id, Ok(()))]);
}

#[test]
fn only_the_commit_of_a_newer_record_confirms_a_response() {
    let mut node = TestNode::active();
    let older = node.submit(acquire("a", 1));
    node.process();
    let id = read(&mut node, Confirmation::AfterCommit);
    node.commit();
    assert_eq!(results(&mut node), [(older, Ok(()))]);

    let newer = node.submit(acquire("b", 1));
    node.process();
    node.commit();
    assert_eq!(results(&mut node), [(newer, Ok(())), (id, Ok(()))]);
}

#[test]
fn an_unconfirmed_response_fails_after_five_seconds_or_with_the_leadership() {
    let mut node = TestNode::active();
    let id = read(&mut node, Confirmation::AfterRead(1));
    node.now = node.now + Duration::from_secs(5);
    node.process();
    assert_eq!(results(&mut node), [(id, Err(CommandError::NotActive))]);

    node.commit();
    let id = read(&mut node, Confirmation::AfterRead(2));
    node.engine.step_down();
    node.engine.on_read_confirmed(2);
    assert_eq!(results(&mut node), [(id, Err(CommandError::NotActive))]);
}

#[test]
fn other_priorities_need_no_confirmation() {
    let mut node = TestNode::active();
    node.log.confirmation = Some(Confirmation::AfterCommit);
    let id = node.submit_with_priority(Priority::Heartbeat, look("a"));
    node.process();
    assert_eq!(results(&mut node), [(id, Ok(()))]);
}
