//! Nodes with different programs, and what their receipts do about that.

use std::sync::atomic::Ordering::Relaxed;

use quorate_broker::__private::store::StateProblem::{Differs, HasDiffered};
use quorate_storage::vfs::replace_file;

use super::states::{ALL, Program, checkpoint_path};
use super::*;

const STOPPED: Result<String, StoreError> = Err(StoreError::StateUnavailable);

/// All nodes have replied to three commands, and have then started with another program.
fn after_bad_upgrade() -> (Cluster, [Arc<Program>; 3]) {
    let (mut cluster, programs) = Cluster::with_states(&ALL, &[]);
    ["a", "b", "c"].into_iter().zip(1..).for_each(|(it, n)| _ = cluster.submit(A, id(1, n), it));
    cluster.advance(300);
    cluster.restart_with(&programs, &ALL, true);
    (cluster, programs)
}

impl Cluster {
    fn restart_with(&mut self, programs: &[Arc<Program>], nodes: &[i32], has_capitals: bool) {
        for (node, program) in ALL.into_iter().zip(programs).filter(|(it, _)| nodes.contains(it)) {
            program.has_capitals.store(has_capitals, Relaxed);
            self.kill(node);
        }
        self.elect(&ALL);
        self.advance(3000);
    }
}

#[test]
fn a_follower_that_differs_goes_on_with_the_leaders_checkpoint_and_stays_reported() {
    for is_ahead_of_leader in [false, true] {
        let (mut cluster, programs) = Cluster::with_states(&ALL, &[]);
        programs[2].has_capitals.store(true, Relaxed);
        cluster.node(A).are_states_slow = is_ahead_of_leader;
        cluster.write(A, id(1, 1), "a");
        cluster.write(A, id(2, 1), "b");
        cluster.advance(900);
        cluster.heal();

        cluster.advance(3000);
        cluster.assert_all_have("ab");
        let problems = ALL.map(|node| cluster.state_problem(node));
        assert!(matches!(problems, [None, None, Some(HasDiffered(_))]), "{problems:?}");
    }
}

#[test]
fn the_followers_of_a_leader_with_another_program_never_contradict_its_replies() {
    let (mut cluster, programs) = Cluster::with_states(&ALL, &[]);
    programs[0].has_capitals.store(true, Relaxed);
    assert_eq!(cluster.submit(A, id(1, 1), "a"), "A");

    // Only the leader's last responses can carry the receipt.
    cluster.epoch += 1;
    cluster.assign(A, &[B, C]);
    cluster.settle();
    cluster.elect(&[B, C]);
    assert_eq!(cluster.letters(B, Freshness::Latest), STOPPED);
    assert_eq!(cluster.state_problem(B), Some(Differs(Offset(1))));
}

#[test]
fn a_replay_with_other_replies_serves_nothing_and_loses_nothing() {
    let (mut cluster, programs) = after_bad_upgrade();
    for node in ALL {
        assert_eq!(cluster.letters(node, Freshness::Any), STOPPED);
        assert_eq!(cluster.state_problem(node), Some(Differs(Offset(3))));
    }
    let command = cluster.write(A, id(1, 4), "d");
    assert_eq!(cluster.error(command), Some(StoreError::StateUnavailable));

    cluster.restart_with(&programs, &ALL, false);
    cluster.assert_all_have("abc");
    assert_eq!(ALL.map(|node| cluster.state_problem(node)), [None; 3]);
}

#[test]
fn a_restored_state_neither_serves_nor_writes_a_checkpoint_before_its_receipt() {
    let (mut cluster, programs) = Cluster::with_states(&[A], &[]);
    cluster.submit(A, id(1, 1), &"x".repeat(3000));
    cluster.advance(300);
    cluster.node(A).files.remove(&checkpoint_path()).unwrap();

    programs[0].has_capitals.store(true, Relaxed);
    cluster.kill(A);
    cluster.node(A).are_states_slow = true;
    cluster.elect(&[A]);
    let read = cluster.send(A, StoreRequest::ReadState(Freshness::Any, StateRead::new(|_| ())));
    cluster.heal();
    cluster.advance(3000);
    assert_eq!(cluster.error(read), Some(StoreError::StateUnavailable));
    assert_eq!(cluster.checkpoint_of(A), None);
}

#[test]
fn a_follower_keeps_no_checkpoint_that_no_receipt_has_confirmed() {
    let (mut cluster, programs) = Cluster::with_states(&ALL, &[]);
    programs[2].has_capitals.store(true, Relaxed);
    cluster.node(A).are_states_slow = true;
    cluster.write(A, id(1, 1), "x".repeat(3000));
    cluster.advance(900);
    assert_eq!([B, C].map(|node| cluster.checkpoint_of(node)), [None; 2]);

    cluster.heal();
    cluster.assert_all_have("x");
    assert_eq!(cluster.checkpoint_of(B), Some(1));
}

#[test]
fn a_consent_covers_only_the_difference_that_it_names() {
    const KEY: &str = "quorate.store.accepted.differences";
    let (mut cluster, programs) = after_bad_upgrade();
    cluster.configure(&ALL, &[(KEY, "0@2/1@3")]);
    cluster.advance(3000);
    assert_eq!(cluster.letters(A, Freshness::Latest), STOPPED);

    // A node with the earlier program returns too late, and must follow the others.
    cluster.configure(&ALL, &[(KEY, "1@3/0@3")]);
    cluster.advance(3000);
    cluster.assert_all_have("ABC");
    cluster.restart_with(&programs, &[C], false);
    cluster.assert_all_have("ABC");

    cluster.submit(A, id(1, 4), "d");
    cluster.advance(300);
    cluster.restart_with(&programs, &[A], false);
    assert_eq!(cluster.letters(A, Freshness::Latest), STOPPED);
}

#[test]
fn a_state_from_a_checkpoint_of_0_3_adopts_a_receipt_and_is_compared_from_then_on() {
    let (mut cluster, programs) = Cluster::with_states(&ALL, &[]);
    cluster.submit(A, id(1, 1), "a");
    cluster.submit_many(A, 20);
    let stored = include_bytes!("checkpoint-1.bin");
    replace_file(&cluster.node(C).files, &checkpoint_path(), stored).unwrap();
    cluster.restart_with(&programs, &[C], false);
    cluster.submit(A, id(1, 2), "b");
    cluster.advance(3000);
    assert_eq!(cluster.state_problem(C), None);

    cluster.submit(A, id(1, 3), "c");
    cluster.advance(3000);
    cluster.restart_with(&programs, &[C], true);
    assert!(cluster.progress(C).state.unwrap().has_differed);
}

#[test]
fn the_receipt_and_the_checkpoint_of_0_4_stay_readable() {
    let (mut cluster, programs) = Cluster::with_states(&[A], &[]);
    cluster.submit(A, id(1, 1), &"x".repeat(3000));
    cluster.submit(A, id(1, 2), "a");
    cluster.advance(300);
    let watermarks = Path::new("/data/watermarks-1");
    for (path, stored) in [
        (&*checkpoint_path(), &include_bytes!("checkpoint-2.bin")[..]),
        (watermarks, include_bytes!("receipts-1.bin")),
        (&watermarks.with_file_name("watermarks-2"), include_bytes!("receipts-1.bin")),
    ] {
        replace_file(&cluster.node(A).files, path, stored).unwrap();
    }

    for (has_capitals, expected) in [(true, STOPPED), (false, Ok("xa".to_owned()))] {
        programs[0].has_capitals.store(has_capitals, Relaxed);
        cluster.kill(A);
        cluster.elect(&[A]);
        assert_eq!(cluster.letters(A, Freshness::Latest), expected);
    }
}
