//! The commands that a state asks for.

use super::states::ALL;
use super::*;

/// Each state asks for wakes from this time on, until it has so many commands.
fn with_wakes(millis: i64, count: usize) -> Cluster {
    let (mut cluster, programs) = Cluster::with_states(&ALL, &[]);
    programs.iter().for_each(|program| *program.wakes.lock() = Some((WallTime(millis), count)));
    cluster.submit(A, id(1, 1), "a");
    cluster
}

impl Cluster {
    fn advance_in_steps(&mut self, millis: u64) {
        (0..millis / 10).for_each(|_| self.advance(10));
    }
}

#[test]
fn a_wake_comes_once_and_at_its_time() {
    let mut cluster = with_wakes(25_005, 2);
    cluster.advance_in_steps(25_000);
    assert_eq!(cluster.end(A), 1);
    cluster.advance_in_steps(10);
    assert_eq!(cluster.end(A), 2);
    cluster.assert_all_have("aw");
}

#[test]
fn a_failover_neither_loses_a_wake_nor_repeats_one_that_the_log_has() {
    for has_appended in [false, true] {
        let mut cluster = with_wakes(1000, 2);
        cluster.advance_in_steps(900);
        ALL.into_iter().for_each(|node| cluster.node(node).are_states_slow = true);
        cluster.advance_in_steps(if has_appended { 3000 } else { 0 });
        cluster.elect(&[B, A, C]);
        cluster.advance_in_steps(700);
        cluster.heal();
        cluster.assert_all_have("aw");
    }
}

#[test]
fn a_wake_that_is_refused_is_tried_again() {
    let mut cluster = with_wakes(1000, 2);
    cluster.node(A).files.set_space_left(Some(0));
    let TestNode { storage, directory, .. } = cluster.node(A);
    storage.measure(directory, &[]).unwrap();
    cluster.advance_in_steps(3000);
    assert_eq!(cluster.letters(A, Freshness::Any).unwrap(), "a");

    cluster.node(A).files.set_space_left(None);
    cluster.assert_all_have("aw");
}

#[test]
fn a_state_that_always_asks_gets_few_wakes_and_delays_no_client() {
    let mut cluster = with_wakes(0, usize::MAX);
    for sequence in 2..102 {
        cluster.submit(A, id(1, sequence), "b");
        cluster.advance(1);
    }
    let wakes = cluster.letters(A, Freshness::Latest).unwrap().matches('w').count();
    let max = cluster.now.0 as usize / 10_000 + 1;
    assert!((max / 3..=max).contains(&wakes), "{wakes} wakes until {:?}", cluster.now);
}
