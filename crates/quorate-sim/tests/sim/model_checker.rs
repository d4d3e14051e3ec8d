//! Every order of events in small quorums, with the production Raft.
//!
//! Larger scopes need `quorate-sim model-check`. For example, this scope has 5.6 million states,
//! and violates no invariant:
//! `voters=2 slow-disks slow-reads epochs=2 timeouts=1 crashes=1 losses=1`, together with
//! `duplicates=1 late-messages=1 appends=1`.

use quorate_sim::__private::model_checker::{Coverage, SearchScope, search};

/// Searches all states of a scope.
fn check(scope: &str) -> Coverage {
    let scope: SearchScope = scope.parse().unwrap();
    let report = search(&scope, 1_000_000);
    if let Some(history) = &report.failure {
        panic!("{scope}\n{history}");
    }
    assert!(report.is_complete, "{scope}: {report}");
    report.coverage
}

#[test]
fn the_smallest_scopes_violate_no_invariant() {
    assert!(check("voters=2 slow-disks epochs=2 timeouts=1 crashes=1").elections > 0);
    assert!(
        check("voters=2 window=2 slow-disks slow-reads settled epochs=1 appends=1").commits > 0
    );
    assert!(
        check("voters=1 observers=1 dynamic paced settled epochs=1 voter-changes=1").voter_changes
            > 0
    );
}

#[test]
fn a_lost_message_and_a_voter_change_among_three_voters_violate_no_invariant() {
    assert!(check("voters=3 settled epochs=1 appends=1 losses=1").commits > 0);
    assert!(check("voters=3 dynamic settled epochs=1 voter-changes=1").voter_changes > 0);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_elections_timeouts_and_crashes_violate_no_invariant() {
    for scope in [
        "voters=2 settled epochs=2 timeouts=1 appends=1",
        "voters=2 epochs=2 timeouts=1 crashes=1 appends=1",
        "voters=2 slow-disks epochs=2 timeouts=1 crashes=1",
        "voters=3 settled epochs=2 timeouts=1",
    ] {
        let coverage = check(scope);
        assert!(coverage.elections > 0 && coverage.commits > 0, "{scope}");
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_voter_changes_and_snapshots_violate_no_invariant() {
    for scope in [
        "voters=2 observers=1 dynamic slow-disks settled epochs=1 voter-changes=1 snapshots=1",
        "voters=3 dynamic settled epochs=1 voter-changes=2",
    ] {
        assert!(check(scope).voter_changes > 0, "{scope}");
    }
    let scope =
        "voters=1 observers=1 dynamic settled epochs=2 timeouts=1 voter-changes=2 snapshots=1";
    assert!(check(scope).loaded_snapshots > 0);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_windows_of_fetches_violate_no_invariant() {
    for scope in [
        "voters=2 window=3 slow-disks slow-reads cut-responses settled epochs=1 appends=2",
        "voters=2 window=2 slow-reads settled epochs=1 appends=2 losses=1 duplicates=1 late-messages=1",
        "voters=2 window=2 settled epochs=2 timeouts=1 crashes=1 appends=1",
    ] {
        assert!(check(scope).commits > 0, "{scope}");
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_paced_observers_violate_no_invariant() {
    for scope in [
        "voters=1 observers=1 dynamic paced settled epochs=2 timeouts=1 voter-changes=2",
        "voters=2 observers=1 dynamic paced settled epochs=1 appends=1 voter-changes=1",
    ] {
        assert!(check(scope).voter_changes > 0, "{scope}");
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_lost_repeated_and_late_messages_violate_no_invariant() {
    for scope in [
        "voters=2 epochs=2 timeouts=1 appends=1 losses=1 duplicates=1 late-messages=1",
        "voters=3 settled epochs=1 appends=1 losses=1 duplicates=1 late-messages=1",
        "voters=3 settled epochs=2 timeouts=1 losses=1",
    ] {
        assert!(check(scope).commits > 0, "{scope}");
    }
    let scope = "voters=2 observers=1 dynamic settled epochs=1 voter-changes=1 duplicates=1";
    assert!(check(scope).voter_changes > 0);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_truncations_violate_no_invariant() {
    let coverage = check("voters=3 settled epochs=2 appends=1 peer-downs=2");
    assert!(coverage.truncations > 0);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_choices_of_a_driver_violate_no_invariant() {
    assert!(check("voters=3 deposed epochs=2 crashes=1 old-responses=1").truncations > 0);

    let coverage = check("voters=3 deposed epochs=2 crashes=1 snapshots=2 compactions=1");
    assert!(coverage.truncations > 0 && coverage.loaded_snapshots > 0);
}
