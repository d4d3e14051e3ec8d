//! The decision table. A case describes the replicas 1 to 3, each by words:
//!
//! | Word | Meaning |
//! |---|---|
//! | `1:12,0:10` | the log by its epochs and their ends, newest first; `-` for no epoch |
//! | `15..` | before a log: its start |
//! | `last`, `elr`, `copy`, `marked` | the last leader, a member of the ELR, an unfinished copy, a marked broker |
//! | `new`, `cut` | on a new disk, has lost files |
//! | `down`, `sick`, `gone` | stopped, running but fenced, unregistered |
//! | `cached`, `stock`, `mute` | it does not sync, is a stock broker, cannot describe its log |
//! | `crashed`, `suspect`, `mending` | all replicas have watermarks, and this one reports that state |
//! | `recovered` | the ISR is unknown |
//! | `min2` | the minimum ISR is 2 instead of 1 |
//! | `late` | the timeout has passed |

use quorate_metadata::__private::watermarks::LogTrust;
use quorate_metadata::MetadataImage;
use quorate_types::{LeaderEpoch, Offset};

use super::*;
use crate::replication::election_reasons::explain_wait;
use crate::replication::log_epochs::LogEpochs;

fn parse_log(word: &str) -> Option<LogEpochs> {
    let (start, epochs) = word.split_once("..").unwrap_or(("0", word));
    let ends = epochs.split(',').filter(|end| *end != "-").map(|end| {
        let (epoch, end) = end.split_once(':')?;
        Some((LeaderEpoch(epoch.parse().ok()?), Offset(end.parse().ok()?)))
    });
    Some(LogEpochs { start: Offset(start.parse().ok()?), ends: ends.collect::<Option<_>>()? })
}

fn with_evidence<T>(case: &str, use_evidence: impl FnOnce(&Evidence) -> T) -> T {
    let words =
        Vec::from_iter(case.split('|').map(|replica| Vec::from_iter(replica.split_whitespace())));
    let logs =
        Vec::from_iter(words.iter().map(|words| words.iter().find_map(|word| parse_log(word))));
    let is_late = case.contains("late");
    let trusts = [
        ("crashed", LogTrust::Crashed),
        ("suspect", LogTrust::Suspect),
        ("mending", LogTrust::Mending),
    ];

    let replicas = (1..).zip(&words).zip(&logs).map(|((id, words), log)| {
        let has = |word| words.contains(&word);
        let syncs = !has("cached") && !has("stock") && !has("suspect");
        let status = match (has("down") || has("gone"), has("sick")) {
            (true, _) => ReplicaPresence::Down,
            (_, true) => ReplicaPresence::Starting,
            _ => ReplicaPresence::Available,
        };
        let source = match (has("stock"), has("mute")) {
            (true, _) => LogAccess::Read,
            (_, true) => LogAccess::Unknown,
            _ => LogAccess::Report,
        };
        let log = log.as_ref().map(|epochs| KnownLog {
            epochs,
            start: epochs.start,
            syncs,
            trust: trusts.iter().find(|(word, _)| has(word)).map(|(_, trust)| *trust),
            committed_end: Offset(if has("mending") { 20 } else { 0 }),
        });
        let can_all_report = !case.contains("stock") && !case.contains("mute");
        ReplicaEvidence {
            id: NodeId(id),
            status,
            is_registered: !has("gone"),
            is_marked: has("marked"),
            is_last_leader: has("last"),
            is_eligible: has("elr"),
            is_being_added: has("copy"),
            is_presumed_empty: has("new") || has("cut"),
            has_new_disk: has("new"),
            source,
            log,
            read_error: None,
            is_expected: can_all_report && !is_late && status != ReplicaPresence::Down,
        }
    });
    let replicas: Vec<_> = replicas.collect();

    let leader = replicas.iter().find(|replica| replica.is_last_leader);
    let is_behind = |leader| replicas.iter().any(|other| other.is_ahead_of(leader));
    use_evidence(&Evidence {
        has_watermarks: trusts.iter().any(|(word, _)| case.contains(word)),
        has_unknown_isr: case.contains("recovered"),
        commits_need_follower: case.contains("min2"),
        is_last_leader_behind: leader.is_some_and(is_behind),
        has_repair_key: true,
        has_timed_out: is_late,
        replicas,
    })
}

/// The winner, with `!` if the election raises an alarm; or `wait`, or `operator`.
fn outcome(case: &str, mode: RecoveryMode) -> String {
    with_evidence(case, |evidence| {
        assert_ranking_survives_the_wire(evidence);
        let is_automatic = mode == RecoveryMode::Automatic || evidence.has_unknown_isr;
        let needs_operator = explain_wait(evidence).is_some_and(|wait| wait.needs_operator);
        match decide(evidence, mode) {
            Ok(winner) if winner.is_proven => winner.id.to_string(),
            Ok(winner) => format!("{}!", winner.id),
            Err(_) if is_automatic && needs_operator => "operator".to_owned(),
            Err(_) => "wait".to_owned(),
        }
    })
}

/// The command ranks a described partition as the controller does.
fn assert_ranking_survives_the_wire(evidence: &Evidence) {
    let wire = evidence.to_wire(&MetadataImage::default());
    let replicas = wire.replicas.iter().zip(&evidence.replicas).map(|(described, replica)| {
        let is_last_leader = described.broker_id == wire.last_leader_id;
        ReplicaEvidence::from_wire(described, is_last_leader, replica.epochs())
    });
    let received = Evidence::from_wire(&wire, replicas.collect());

    let [own, of_command] = [evidence, &received].map(|evidence| {
        let Ranking { best, risks, is_proven } = Ranking::new(evidence);
        let risks = Vec::from_iter(risks.iter().map(|risk| (risk.replica.id, risk.kind)));
        (best.map(|best| best.id), risks, is_proven)
    });
    assert_eq!(own, of_command, "{evidence:?}");
}

/// Each row has a case, and the outcomes of an automatic and of a forced election.
#[track_caller]
fn assert_table(table: &[(&str, &str, &str)]) {
    let found = table.iter().filter_map(|(case, automatic, forced)| {
        let outcomes =
            [RecoveryMode::Automatic, RecoveryMode::Forced].map(|mode| outcome(case, mode));
        (outcomes != [*automatic, *forced]).then_some((case, outcomes))
    });
    let wrong: Vec<_> = found.collect();
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[test]
fn the_best_log_that_extends_the_last_leaders_wins() {
    assert_table(&[
        ("last 0:10 | 0:20 | 0:15", "2!", "2!"),
        ("last - | 0:20 | 0:15", "2!", "2!"),
        ("last 0:10 | 0:20 | 1:11,0:10", "3!", "3!"),
        // Figure 8 of the Raft paper.
        ("last 0:20 | 0:20 | 1:30,0:10", "1!", "1!"),
        ("last cached 0:10 | 0:20 marked | 0:20", "3!", "3!"),
    ]);
}

#[test]
fn only_an_intact_last_leader_lets_the_timeout_skip_a_replica() {
    assert_table(&[
        ("last 0:20 | 0:10 | down", "wait", "1!"),
        ("last 0:20 late | 0:10 | down", "1!", "1!"),
        ("last 0:20 | 0:10 | gone", "1!", "1!"),
        ("last 0:20 late | 0:10 | sick", "wait", "1!"),
        ("last 0:20 | 0:10 | sick", "wait", "wait"),
        ("last cached 0:20 late | 0:10 | down", "wait", "1!"),
        ("last 0:10 late | 0:20 | down", "wait", "2!"),
        ("last - late | down | down", "wait", "1!"),
        ("last down late | 0:20 | 0:20", "wait", "2!"),
        ("last gone late | 0:20 | 0:20", "operator", "2!"),
    ]);
}

#[test]
fn diverged_logs_need_an_operator_unless_the_last_leader_is_reliable() {
    assert_table(&[
        ("0:10 | 0:20 | 1:11,0:10", "operator", "3!"),
        ("last cached 0:10 | 0:20 | 1:11,0:10", "operator", "3!"),
        ("last - | 0:20 | 1:11,0:10", "operator", "3!"),
        ("last new 0:20 | 0:10 | 1:99,0:10", "operator", "3!"),
    ]);
}

#[test]
fn a_new_disk_counts_as_down_unless_the_last_leaders_log_is_intact() {
    assert_table(&[
        ("last 0:10 stock | new - stock | 0:10 stock", "operator", "1!"),
        ("last cached 0:10 late | new cached - | cached 0:10", "operator", "1!"),
        ("last cached 0:10 | cut cached - | cached 0:10", "operator", "1!"),
        ("last 0:10 | new - | 0:10", "1!", "1!"),
        ("last new - | 0:10 | 0:10", "operator", "2!"),
        // The leader may have committed alone, before the minimum was raised.
        ("last new - min2 | 0:10 | 0:10", "operator", "2!"),
        ("last - | new - | -", "operator", "1!"),
        ("last 0:10 | new - | 0:20", "operator", "3!"),
        ("last new - min2 | cut - | 0:10", "operator", "3!"),
        ("last new - | new - | 0:10", "operator", "3!"),
        ("last new cached - | new cached - | new cached -", "operator", "1!"),
    ]);
}

#[test]
fn a_complete_replica_is_awaited_unless_the_winner_contains_its_log() {
    assert_table(&[
        ("last 0:20 late | elr down | 0:20", "wait", "1!"),
        ("last 0:20 | elr sick 0:20 | 0:20", "1", "1"),
        ("last 0:20 | elr sick 0:30 | 0:20", "wait", "wait"),
        ("last new 0:20 late | elr sick 0:20 | down", "wait", "1!"),
    ]);
}

#[test]
fn only_a_possible_loss_raises_an_alarm() {
    assert_table(&[
        ("last 0:20 | 0:20 | 0:10", "1", "1"),
        ("last sick 0:20 | 0:20 | 0:20", "2", "2"),
        ("last 1:12,0:10 | 0:20 | -", "1", "1"),
        ("last 0:20 | 0:20 | cached 0:20", "1!", "1!"),
        ("last cached 0:20 | 0:20 | 0:20", "1!", "1!"),
        ("last - | - | -", "1!", "1!"),
        ("last - min2 | - | -", "1", "1"),
        // The controller has passed the leadership on to a follower that was dead too.
        ("0:12 min2 | 0:10 | last 0:10", "1", "1"),
        ("0:12 | 0:10 | last 0:10", "1!", "1!"),
    ]);
}

#[test]
fn without_logs_kafkas_rules_apply_except_to_new_disks() {
    assert_table(&[
        ("last mute | 0:20 | down", "1!", "1!"),
        ("last mute down | mute | mute", "wait", "2!"),
        ("last mute new | mute | mute", "operator", "2!"),
        ("last mute new | mute sick | mute down", "operator", "wait"),
        ("last mute new | mute new | mute new", "operator", "1!"),
        ("mute | mute | mute", "operator", "1!"),
    ]);
}

#[test]
fn an_unfinished_copy_wins_only_in_the_place_of_an_older_replica() {
    assert_table(&[
        ("last down | down | copy 0:20", "wait", "wait"),
        ("last cached 0:10 | 0:10 | copy 0:20", "3!", "3!"),
        ("copy 0:20 | last cached 0:20 | 0:10", "2!", "2!"),
    ]);
    assert_eq!(outcome("last down | down | copy 0:20", RecoveryMode::Requested), "3!");
}

#[test]
fn beside_stock_brokers_the_winner_covers_every_log() {
    assert_table(&[
        ("0:20 stock | last 0:20 stock | 0:10 stock", "2!", "2!"),
        ("last 0:10 stock | 0:20 stock | 0:10 stock", "2!", "2!"),
        ("0:10 stock | last stock | 0:20 stock", "wait", "2!"),
        ("last - stock | - stock | stock", "wait", "3!"),
        ("last 1:12,0:10 stock | 0:20 stock | - stock", "1!", "1!"),
        ("last 0:20 stock | 1:12,0:10 stock | - stock", "operator", "1!"),
        ("last 0:20 stock late | 0:20 stock | stock gone", "wait", "1!"),
        ("last new - stock | 0:20 stock | 0:20 stock", "operator", "2!"),
    ]);
}

#[test]
fn after_a_recovery_every_replica_is_awaited_and_the_winner_covers_all_logs() {
    assert_table(&[
        ("recovered 0:10 | 0:50 | 0:50", "2", "2"),
        ("recovered 0:12 | 1:50,0:10 | 1:40,0:10", "operator", "operator"),
        ("recovered 0:10 | 0:10 | copy 0:50", "3", "3"),
        ("recovered 0:10 stock | 0:50 stock | 0:10", "2!", "2!"),
        ("recovered 0:10 late | 0:50 | down", "wait", "wait"),
        ("recovered 0:10 late | 0:50 | gone", "wait", "wait"),
        ("recovered 0:10 late | 0:10 | new -", "operator", "operator"),
        ("recovered new 0:10 | new 0:50 | new -", "operator", "operator"),
        ("recovered 0:10 | 0:50 | sick 0:50", "2", "2"),
        ("recovered 0:10 late | 0:10 | sick 0:50", "wait", "wait"),
        ("recovered 0:10 stock | 50..- stock | 0:10 stock", "operator", "operator"),
        ("recovered 10..- stock | 10..- stock | 10..- stock", "1!", "1!"),
        ("recovered 0:10 | 0:10 | mute", "operator", "operator"),
    ]);
    assert_eq!(outcome("recovered 0:10 | 0:50 | down", RecoveryMode::Requested), "2!");
}

/// Each row has a case, and the outcome of an automatic election.
#[track_caller]
fn assert_automatic(table: &[(&str, &str)]) {
    for (case, expected) in table {
        assert_eq!(outcome(case, RecoveryMode::Automatic), *expected, "{case}");
    }
}

#[test]
fn a_witness_or_all_logs_prove_the_newest_log_complete() {
    assert_automatic(&[
        ("last elr crashed 0:10 | elr crashed 0:12 | crashed 0:8", "2"),
        ("last crashed 0:20 | crashed 0:20 | crashed 1:11,0:10", "3"),
        ("last cut suspect 0:5 | cut suspect 0:5 | elr crashed 0:20", "3"),
        ("suspect 0:20 | last elr crashed 0:20 | crashed 0:20", "2"),
        ("suspect 0:21 | last elr crashed 0:20 | crashed 0:20", "1"),
        ("marked crashed 0:20 | last elr crashed 0:20 | crashed 0:20", "2"),
        ("last cut suspect 0:5 | crashed 0:20 | crashed 0:20", "operator"),
        ("last cut mending 0:5 | cut mending 0:9 | cut mending 0:7 late", "operator"),
        ("last new suspect - | crashed 0:20 | crashed 0:20", "operator"),
        ("last new suspect - | new suspect - | new suspect -", "operator"),
        // The earlier disks agree with their own watermarks.
        ("last new crashed 0:10 | new crashed 0:10 | crashed 0:10", "operator"),
        // The disk that has lost entries may have been replaced since.
        ("last cut crashed 0:10 | crashed 0:10 | crashed 0:10", "operator"),
        ("recovered crashed 0:12 | crashed 1:50,0:10 | crashed 0:10", "2"),
        ("recovered crashed 0:10 | suspect 0:10 | crashed 0:10", "operator"),
        ("last suspect 0:5", "1!"),
        ("last crashed 0:5", "1!"),
    ]);
}

#[test]
fn a_replica_with_a_watermark_is_skipped_only_beside_a_witness_and_a_second_log() {
    assert_automatic(&[
        ("last elr down | elr crashed 0:20 | crashed 0:10 min2", "wait"),
        ("last elr down | elr crashed 0:20 | crashed 0:10 min2 late", "2"),
        ("last elr gone | elr crashed 0:20 | crashed 0:10 min2", "2"),
        ("last elr down | elr crashed 0:20 | suspect 0:20 min2 late", "wait"),
        ("last elr down | elr crashed 0:20 | down min2 late", "wait"),
        ("last elr down | crashed 0:20 | crashed 0:20 min2 late", "wait"),
        ("last elr down | cut suspect 0:5 | cut suspect 0:5 min2 late", "wait"),
        ("last elr sick | elr crashed 0:20 | crashed 0:20 min2", "wait"),
        ("last elr sick | elr crashed 0:20 | crashed 0:20 min2 late", "2"),
        ("last elr down | elr crashed 0:20 | down | copy crashed - min2 late", "wait"),
        ("last elr crashed 0:20 | down | down late", "1"),
        ("last elr down | elr crashed 0:20 min2 late", "2"),
        // The rest of a log may have an entry that the witness has lost unnoticed.
        ("last cut mending 0:5 | elr crashed 0:20 | crashed 0:10 min2", "wait"),
        ("last cut mending 0:5 | elr crashed 0:20 | crashed 0:10 min2 late", "2"),
        ("down crashed 0:21 | elr crashed 0:20 | down min2 late", "wait"),
        ("mending 0:5 | mending 0:9 recovered", "operator"),
    ]);
}

#[test]
fn force_ends_a_wait_but_picks_no_other_log() {
    assert_table(&[
        // The last leader is back from a snapshot with an abandoned tail.
        ("last cut suspect 0:12 | elr crashed 1:220,0:10 | crashed 1:220,0:10", "2", "2"),
        ("last cut suspect 0:12 | crashed 1:220,0:10 | down", "wait", "2!"),
    ]);
}

#[test]
fn the_check_of_safety_refuses_a_log_that_no_rule_should_choose() {
    for (case, is_safe) in [
        ("last 0:20 | 0:20 | down", true),
        ("last 0:10 | 0:20 | 0:20", false),
        ("0:20 | last down | 0:20", false),
        ("0:20 | 0:20 | last new 0:20", false),
        ("crashed 0:20 | elr crashed 0:20 | down", true),
        ("crashed 0:20 | last crashed 0:20 | down", false),
        ("crashed 0:20 | elr suspect 0:20 | crashed 0:20", false),
        ("elr sick crashed 0:20 | crashed 0:20 | crashed 0:20", false),
    ] {
        let passes =
            with_evidence(case, |evidence| needs_no_consent(evidence, &evidence.replicas[0]));
        assert_eq!(passes, is_safe, "{case}");
    }
}
