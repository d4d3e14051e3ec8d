//! Inputs that are late, repeated or contradictory, as the driver of another log may pass them.

use quorate_engine::*;
use quorate_types::{Epoch, MonoTime, NodeId, Offset, OffsetAndEpoch, WallTime};

use crate::lease::{LeaseService, Leases, Record};
use crate::test_node::{TestNode, acquire, granted_record, rejected, stable};

fn batch(base: i64, epoch: i32) -> DecodedBatch<Record> {
    let records = vec![granted_record(&base.to_string(), 9)];
    DecodedBatch::data(Offset(base), Epoch(epoch), WallTime(0), records)
}

/// A standby that has led epoch 1, and whose state ends at offset 2.
fn standby() -> TestNode {
    let mut node = TestNode::active();
    node.engine.step_down();
    node.outputs();
    node
}

fn install_empty_snapshot(node: &mut TestNode, end: i64, epoch: i32) {
    node.engine.install_snapshot(Leases::default(), OffsetAndEpoch::new(end, epoch), WallTime(0));
}

/// Asserts that the engine has reported this error, and has published and acknowledged nothing.
#[track_caller]
fn assert_rejected(node: &mut TestNode, expected: &str) {
    let mut errors = String::new();
    for output in node.outputs() {
        match output {
            EngineOutput::Error(error) => errors += &error.to_string(),
            EngineOutput::Inactive { .. } | EngineOutput::Response { result: Err(_), .. } => {}
            other => panic!("the input had an effect: {other:?}"),
        }
    }
    assert!(errors.contains(expected), "{errors:?}");
    assert_eq!(node.engine.active_epoch(), None);
}

#[test]
fn a_batch_with_impossible_offsets_is_not_taken_for_a_repeated_one() {
    for (base, end) in [(2, 2), (2, 1), (-1, 0), (i64::MIN, 1), (2, i64::MIN)] {
        let mut node = standby();
        let invalid = DecodedBatch { base: Offset(base), end: Offset(end), ..batch(2, 1) };
        node.engine.apply_committed(&[invalid]);
        assert_rejected(&mut node, &format!("{base}..{end}"));
    }
    assert!(AppliedState::<LeaseService>::new().apply_batch(&batch(i64::MAX, 1)).is_err());
}

#[test]
fn batches_and_snapshots_of_a_diverged_log_are_rejected() {
    for new_node in [standby, TestNode::active] {
        for (end, epoch) in [(3, 0), (2, 0), (2, 2), (1, 2)] {
            let mut node = new_node();
            node.engine.apply_committed(&[batch(end - 1, epoch)]);
            assert_rejected(&mut node, "different logs");

            let mut node = new_node();
            install_empty_snapshot(&mut node, end, epoch);
            assert_rejected(&mut node, "different logs");
        }
    }
}

#[test]
fn a_late_snapshot_is_ignored() {
    for (mut node, end) in [(standby(), 1), (TestNode::active(), 1), (TestNode::active(), 2)] {
        let state = node.engine.state().clone();
        install_empty_snapshot(&mut node, end, 1);
        assert_eq!(node.outputs(), []);
        assert_eq!((node.engine.state(), node.engine.stable_end()), (&state, Offset(2)));
    }
}

#[test]
fn a_snapshot_without_newer_records_keeps_the_open_transaction() {
    let mut node = standby();
    node.engine.apply_committed(&[DecodedBatch { records: vec![Record::Begin], ..batch(2, 1) }]);
    install_empty_snapshot(&mut node, 3, 1);
    node.engine.apply_committed(&[DecodedBatch { records: vec![Record::End], ..batch(3, 1) }]);
    assert_eq!(node.outputs(), [stable(4)]);
}

#[test]
fn a_leader_that_steps_down_for_a_snapshot_resigns() {
    let mut node = TestNode::active();
    node.log.inner.append_control_batch();
    install_empty_snapshot(&mut node, 3, 1);
    node.process();
    assert!(!node.log.inner.is_leader());
}

#[test]
fn an_epoch_is_not_led_again_without_its_uncommitted_records() {
    let mut node = TestNode::active();
    node.submit(acquire("a", 1));
    node.process();
    node.engine.step_down();
    node.engine.become_leader(Epoch(1), Offset(0));
    node.process();
    assert_eq!((node.engine.active_epoch(), node.log.inner.is_leader()), (None, false));
}

#[test]
fn a_late_election_does_not_replace_a_newer_one() {
    let mut node = standby();
    node.become_leader();
    node.engine.become_leader(Epoch(1), Offset(0));
    node.process();
    assert_eq!(node.engine.active_epoch(), Some(Epoch(2)));
}

#[test]
fn an_election_is_over_once_a_later_epoch_has_committed() {
    let mut node = standby();
    node.become_leader();
    node.engine.apply_committed(&[batch(2, 3)]);
    node.process();
    assert_eq!(node.outputs(), [stable(3)]);
}

#[test]
fn a_leader_with_an_impossible_start_resigns() {
    for (start, error) in [(-1, "cannot start"), (1, "cannot start"), (9, "the log ends at 3")] {
        let mut node = standby();
        let (epoch, _) = node.log.inner.become_leader();
        node.engine.become_leader(epoch, Offset(start));
        node.process();
        assert_rejected(&mut node, error);
        assert!(!node.log.inner.is_leader());
    }
}

#[test]
fn a_high_watermark_beyond_the_log_commits_nothing() {
    let mut node = TestNode::active();
    node.submit(acquire("a", 1));
    node.process();
    node.engine.update_high_watermark(Offset(9));
    node.process();
    assert_rejected(&mut node, "high watermark 9");

    let mut node = standby();
    node.engine.update_high_watermark(Offset(9));
    node.become_leader();
    node.process();
    assert_rejected(&mut node, "high watermark 9");
}

#[test]
fn the_commit_of_a_new_control_batch_is_accepted_in_the_next_round() {
    let mut node = TestNode::active();
    node.log.inner.append_control_batch();
    node.commit();
    assert_eq!(node.engine.deadline(), Some(MonoTime::ZERO));
    node.process();
    assert_eq!(node.outputs(), [stable(3)]);
}

#[test]
fn the_batch_of_a_successor_deposes_a_leader() {
    let mut node = TestNode::active();
    let id = node.submit(acquire("a", 1));
    node.process();
    node.engine.apply_committed(&[batch(2, 2)]);
    node.commit();
    assert_eq!(node.outputs()[0], rejected(id, CommandError::OutcomeUnknown));
    assert!(node.engine.state().held.keys().eq(["2"]));
}

#[test]
fn a_leader_rejects_committed_records_that_it_has_not_appended() {
    let mut node = TestNode::active();
    node.log.append(Epoch(1), Offset(2), &[&batch(2, 1).records]).unwrap();
    node.submit(acquire("a", 1));
    node.process();

    let batches = node.log.inner.batches().to_vec();
    node.engine.apply_committed(&batches[..2]);
    node.engine.apply_committed(&batches[3..]);
    assert_eq!(node.outputs(), []);
    node.engine.apply_committed(&batches);
    assert_rejected(&mut node, "has not appended the batch 2..3");
}

#[test]
fn a_leader_resigns_if_its_log_loses_records() {
    struct ForgetfulLog(Offset);

    impl Log<Record> for ForgetfulLog {
        fn node_id(&self) -> NodeId {
            NodeId(1)
        }

        fn confirm_leadership(&mut self) -> quorate_engine::Confirmation {
            quorate_engine::Confirmation::Immediate
        }

        fn end(&self) -> Offset {
            self.0
        }

        fn append(&mut self, _: Epoch, _: Offset, _: &[&[Record]]) -> Result<(), LogAppendError> {
            Ok(())
        }

        fn resign(&mut self, _: Epoch) {}
    }

    for end in [2, 3] {
        let mut node = TestNode::active();
        node.submit(acquire("a", 1));
        node.process();
        node.submit(acquire("b", 1));
        node.engine.process(node.now, WallTime(0), &mut ForgetfulLog(Offset(end)));
        assert_rejected(&mut node, &format!("the log ends at {end} instead of {}", end + 1));
    }
}

#[test]
fn a_controller_never_sees_the_clock_go_backwards() {
    let mut node = TestNode::active();
    let latest = std::mem::replace(&mut node.now, MonoTime(1));
    node.submit(acquire("a", 1));
    node.process();
    assert_eq!(node.engine.soft_state().unwrap().renewed["a"], latest);
}

#[test]
fn limits_of_zero_do_not_stall_a_leader() {
    let mut config = EngineConfig::default();
    config.max_round_commands = 0;
    config.max_round_records = 0;
    config.max_round_bytes = 0;
    config.max_pending_responses = 0;

    let mut node = TestNode::with_config(config);
    node.submit(acquire("a", 1));
    for _ in 0..3 {
        node.process();
        node.commit();
    }
    assert!(node.engine.state().held.contains_key("a"));
}
