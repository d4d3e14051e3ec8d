//! The decisions of the command, for clusters in memory.

use std::time::Duration;

use quorate::placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, TopicDescriber, UsableBroker,
};
use quorate::protocol::messages::describe_configs::DescribeConfigsResourceResult;
use quorate::protocol::messages::describe_log_dirs::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use quorate::types::{MonoTime, NodeId, Rng};
use serde_json::json;

use super::cluster::{Broker, Ejection, LogDirectory, Partition, ReplicaLocation, VolumeSpace};
use super::continuous::plan_round;
use super::decision::{Decider, DeciderConfig};
use super::removal::{Obstacle, RemainingReplicas};
use super::stall::Stalled;
use super::*;

const GB: u64 = 1_000_000_000;

/// Brokers with two directories each, and topics with these replicas of 1000 bytes.
fn cluster_with(brokers: &[i32], topics: &[(&str, Vec<Vec<i32>>)]) -> ClusterLayout {
    let directory =
        |path: &str| LogDirectory { path: path.into(), space: None, is_cordoned: false };
    let broker = |id: i32| Broker {
        host: format!("broker-{id}"),
        directories: ["/data/1", "/data/2"].map(directory).into(),
        throttle_rates: Some(Default::default()),
        ..Default::default()
    };
    let mut cluster = ClusterLayout::default();
    cluster.brokers.extend(brokers.iter().map(|id| (*id, broker(*id))));
    for (topic, (name, partitions)) in topics.iter().enumerate() {
        cluster.topics.push((*name).into());
        for (index, replicas) in partitions.iter().enumerate() {
            let running = replicas.iter().filter(|id| brokers.contains(id));
            cluster.partitions.push(Partition {
                topic,
                index: index as i32,
                replicas: replicas.clone(),
                leader: replicas[0],
                bytes: 1000,
                locations: running.map(|id| location(*id, index % 2, 1000)).collect(),
                ..Default::default()
            });
        }
    }
    cluster
}

fn location(broker: i32, directory: usize, bytes: u64) -> ReplicaLocation {
    ReplicaLocation { broker, directory, bytes, is_future: false }
}

/// The replicas of `count` partitions, which repeat a pattern.
fn repeat(pattern: &[&[i32]], count: usize) -> Vec<Vec<i32>> {
    pattern.iter().cycle().take(count).map(|replicas| replicas.to_vec()).collect()
}

/// Partitions of the topics `a` and `b` on brokers 1 and 2, which are all led by 1.
fn cluster(brokers: &[i32]) -> ClusterLayout {
    let replicas = repeat(&[&[1, 2], &[2, 1]], 6);
    let mut cluster = cluster_with(brokers, &[("a", replicas.clone()), ("b", replicas)]);
    cluster.partitions.iter_mut().for_each(|partition| partition.leader = 1);
    cluster
}

fn broker(cluster: &mut ClusterLayout, id: i32) -> &mut Broker {
    cluster.brokers.entry(id).or_default()
}

fn set_racks(cluster: &mut ClusterLayout, racks: &str) {
    for (broker, rack) in cluster.brokers.values_mut().zip(racks.chars()) {
        broker.rack = Some(rack.into());
    }
}

fn set_cordoned(cluster: &mut ClusterLayout, id: i32, is_cordoned: bool) {
    broker(cluster, id).directories.iter_mut().for_each(|it| it.is_cordoned = is_cordoned);
}

/// Starts a reassignment that replaces one broker of a partition.
fn start_move(partition: &mut Partition, from: i32, to: i32) {
    partition.replicas.iter_mut().filter(|id| **id == from).for_each(|id| *id = to);
    partition.locations.push(location(to, 0, 0));
    partition.is_moving = true;
    partition.adding_replicas = vec![to];
    partition.removing_replicas = vec![from];
}

fn options<'a>(removed: &'a [i32], added: &'a [i32]) -> PlanOptions<'a> {
    PlanOptions { removed, added, ..Default::default() }
}

fn plan(
    cluster: &mut ClusterLayout,
    removed: &[i32],
    topic: &str,
) -> anyhow::Result<RebalancePlan> {
    let pattern = compile_topic_pattern(topic).map_err(anyhow::Error::msg)?;
    let topics = (!topic.is_empty()).then_some(&pattern);
    RebalancePlan::new(cluster, &PlanOptions { topics, ..options(removed, &[]) })
}

fn refusal<T>(result: anyhow::Result<T>) -> String {
    result.err().map_or("no refusal".into(), |error| error.to_string())
}

fn obstacles(remaining: RemainingReplicas) -> Vec<(i32, Obstacle)> {
    remaining.0.into_keys().collect()
}

#[test]
fn a_balanced_cluster_does_not_change() -> anyhow::Result<()> {
    let mut cluster = cluster(&[1, 2]);
    let plan = plan(&mut cluster, &[], "")?;
    assert!(plan.changed_partitions.is_empty());
    assert_eq!(plan.without_preferred_leader, [1, 3, 5, 7, 9, 11]);
    let expected = json!({ "version": 1, "partitions": [] });
    assert_eq!(json!(plan.reassignment_file(&cluster)), expected);
    Ok(())
}

#[test]
fn new_replicas_are_distributed_among_directories() -> anyhow::Result<()> {
    let mut cluster = cluster(&[1, 2, 3]);
    let plan = plan(&mut cluster, &[], "")?;
    let on_new = plan.target_directories.iter().filter(|((_, broker), _)| *broker == 3);
    let directories: Vec<usize> = on_new.map(|(_, directory)| *directory).collect();
    assert_eq!(directories.len(), 8);
    assert_eq!(directories.iter().sum::<usize>(), 4);
    let json = json!(plan.reassignment_file(&cluster));
    let entries = json["partitions"].as_array().into_iter().flatten();
    for entry in entries {
        let replicas = entry["replicas"].as_array().into_iter().flatten();
        let paths = entry["log_dirs"].as_array().into_iter().flatten();
        for (replica, path) in replicas.zip(paths).filter(|(replica, _)| **replica == 3) {
            assert_ne!(path, "any", "replica on {replica}");
        }
    }
    Ok(())
}

#[test]
fn only_selected_topics_change() -> anyhow::Result<()> {
    let mut cluster = cluster(&[1, 2, 3]);
    cluster.partitions[6].is_moving = true;
    let plan = plan(&mut cluster, &[], "b")?;
    assert!(!plan.changed_partitions.is_empty());
    assert!(plan.changed_partitions.iter().all(|at| *at > 6), "{:?}", plan.changed_partitions);
    Ok(())
}

#[test]
fn a_stopped_broker_must_be_removed_explicitly() -> anyhow::Result<()> {
    let mut cluster = cluster(&[1, 3, 4]);
    let error = plan(&mut cluster, &[], "").err().map(|error| error.to_string());
    assert!(error.is_some_and(|error| error.starts_with("broker 2 is not running")));
    let plan = plan(&mut cluster, &[2], "")?;
    assert!(plan.replicas.iter().all(|replicas| !replicas.contains(&2)));
    Ok(())
}

#[test]
fn racks_are_set_on_all_brokers_or_on_none() {
    let mut cluster = cluster(&[1, 2, 3]);
    if let Some(broker) = cluster.brokers.get_mut(&3) {
        broker.rack = Some("a".into());
    }
    let error = plan(&mut cluster, &[], "").err().map(|error| error.to_string());
    assert!(error.is_some_and(|error| error.starts_with("broker 1 has no broker.rack")));
}

#[test]
fn replicas_in_failed_directories_stay() -> anyhow::Result<()> {
    let mut cluster = cluster(&[1, 2]);
    for partition in &mut cluster.partitions {
        partition.locations.retain(|it| (it.broker, it.directory) != (2, 1));
    }
    let plan = plan(&mut cluster, &[], "")?;
    assert!(plan.changed_partitions.iter().all(|at| at % 2 == 0), "{:?}", plan.changed_partitions);
    assert!(plan.without_preferred_leader.is_empty(), "{:?}", plan.without_preferred_leader);
    Ok(())
}

#[test]
fn cordoned_directories_get_no_replicas() -> anyhow::Result<()> {
    let mut cluster = cluster(&[1, 2, 3]);
    for broker in cluster.brokers.values_mut() {
        broker.directories[1].is_cordoned = true;
    }
    let plan = plan(&mut cluster, &[], "")?;
    assert!(!plan.changed_partitions.is_empty());
    let mut directories = plan.target_directories.values();
    assert!(directories.all(|directory| *directory == 0));
    Ok(())
}

#[test]
fn cordoned_brokers_get_no_replicas_and_leaderless_partitions_stay() -> anyhow::Result<()> {
    let mut cluster = cluster(&[1, 2, 3, 4]);
    if let Some(broker) = cluster.brokers.get_mut(&3) {
        let directories = broker.directories.iter_mut();
        directories.for_each(|directory| directory.is_cordoned = true);
    }
    cluster.partitions[5].leader = -1;
    let plan = plan(&mut cluster, &[], "")?;
    assert!(plan.replicas.iter().all(|replicas| !replicas.contains(&3)));
    assert!(plan.replicas.iter().any(|replicas| replicas.contains(&4)));
    assert!(!plan.changed_partitions.contains(&5) && !plan.without_preferred_leader.contains(&5));
    Ok(())
}

#[test]
fn a_selected_topic_is_spread_among_brokers_and_directories() -> anyhow::Result<()> {
    let on_two = |count| repeat(&[&[1], &[2]], count);
    let topics = Regex::new("orders")?;
    for measure in [Measure::Replicas, Measure::Bytes] {
        let mut cluster = cluster_with(&[1, 2, 3], &[("orders", on_two(6)), ("other", on_two(24))]);
        let options = PlanOptions { measure, topics: Some(&topics), ..Default::default() };
        let plan = RebalancePlan::new(&mut cluster, &options)?;
        for id in [1, 2, 3] {
            let directories =
                (0..6).filter_map(|at| plan.old_and_new_directory(&cluster, at, id)[1]);
            let mut directories: Vec<usize> = directories.collect();
            directories.sort_unstable();
            assert_eq!(directories, [0, 1], "broker {id} by {measure:?}");
        }
        assert!(plan.changed_partitions.iter().all(|at| *at < 6));
    }
    Ok(())
}

#[test]
fn a_replacement_moves_only_the_replicas_of_the_removed_broker() -> anyhow::Result<()> {
    for measure in [Measure::Replicas, Measure::Bytes] {
        let topics = [("a", repeat(&[&[11]], 10)), ("b", repeat(&[&[12]], 2))];
        let mut cluster = cluster_with(&[11, 12, 13], &topics);
        cluster.partitions[..10].iter_mut().for_each(|it| it.locations[0].directory = 0);
        let plan =
            RebalancePlan::new(&mut cluster, &PlanOptions { measure, ..options(&[12], &[13]) })?;
        assert_eq!(plan.changed_partitions, [10, 11]);
        assert_eq!(plan.replicas[10..], [[13], [13]]);
    }
    Ok(())
}

#[test]
fn added_brokers_are_the_only_ones_that_get_replicas() -> anyhow::Result<()> {
    let mut cluster = cluster(&[1, 2, 3]);
    let refused = refusal(RebalancePlan::new(&mut cluster, &options(&[2], &[1])));
    assert!(refused.ends_with("use --add-brokers 1,3"), "{refused}");
    RebalancePlan::new(&mut cluster, &options(&[2], &[1, 3]))?;

    cluster.partitions.iter_mut().for_each(|it| it.locations[0].directory = 0);
    let plan = RebalancePlan::new(&mut cluster, &options(&[], &[3]))?;
    assert!(plan.target_directories.keys().all(|(_, broker)| *broker == 3));
    Ok(())
}

#[test]
fn another_rack_replaces_one_whose_only_other_broker_is_cordoned() -> anyhow::Result<()> {
    let mut cluster = cluster(&[1, 2, 3, 4]);
    set_racks(&mut cluster, "abbc");
    set_cordoned(&mut cluster, 3, true);
    let plan = plan(&mut cluster, &[2], "")?;
    assert!(plan.replicas.iter().all(|it| it.contains(&1) && it.contains(&4)));

    let refused = refusal(RebalancePlan::new(&mut cluster, &options(&[2], &[3])));
    assert!(refused.starts_with("broker 3 is cordoned"), "{refused}");
    Ok(())
}

#[test]
fn a_partition_does_not_lose_a_rack_that_has_a_broker() -> anyhow::Result<()> {
    let mut cluster = cluster(&[1, 2, 3, 4]);
    set_racks(&mut cluster, "abba");
    let refused = refusal(RebalancePlan::new(&mut cluster, &options(&[2], &[4])));
    assert!(refused.ends_with("use --add-brokers 3,4"), "{refused}");
    RebalancePlan::new(&mut cluster, &options(&[2], &[3, 4]))?;

    set_cordoned(&mut cluster, 3, true);
    let refused = refusal(plan(&mut cluster, &[2], ""));
    assert!(refused.contains("Broker 3 could take it, but is cordoned"), "{refused}");
    set_cordoned(&mut cluster, 3, false);
    plan(&mut cluster, &[2], "")?;
    Ok(())
}

#[test]
fn the_recommended_option_names_all_stopped_brokers() -> anyhow::Result<()> {
    let mut cluster = cluster(&[3, 4, 5]);
    let refused = refusal(plan(&mut cluster, &[5], ""));
    assert!(refused.ends_with("--remove-brokers 1,2,5"), "{refused}");
    plan(&mut cluster, &[1, 2, 5], "")?;
    Ok(())
}

#[test]
fn only_selected_moves_onto_a_removed_broker_are_cancelled() -> anyhow::Result<()> {
    let mut cluster = cluster(&[1, 2, 3, 4, 5]);
    start_move(&mut cluster.partitions[0], 1, 3);
    start_move(&mut cluster.partitions[1], 1, 4);
    start_move(&mut cluster.partitions[2], 2, 4);
    start_move(&mut cluster.partitions[6], 1, 3);
    let plan = plan(&mut cluster, &[2, 3], "a")?;
    assert_eq!(plan.cancelled_reassignments, [(0, vec![3, 2])].into());
    assert_eq!(plan.moving_partitions, [1, 2]);

    // The move that keeps broker 2 is continued, and the one that leaves it is left alone.
    assert!(plan.replicas[..6].iter().flatten().all(|id| ![2, 3].contains(id)));
    assert!(!plan.changed_partitions.contains(&2));
    let text = report::plan_text(&cluster, &plan, &options(&[2, 3], &[]));
    assert!(
        text.contains("--execute cancels the reassignment of a-0 to brokers [3, 2]."),
        "{text}"
    );
    Ok(())
}

/// `a-0` moves from the brokers 1 and 2 to 3 and 4. Broker 3 is in sync.
fn half_finished_move(brokers: &[i32]) -> ClusterLayout {
    let mut cluster = cluster_with(brokers, &[("a", vec![vec![3, 4]])]);
    let partition = &mut cluster.partitions[0];
    partition.is_moving = true;
    partition.isr = vec![3];
    partition.adding_replicas = vec![3, 4];
    partition.removing_replicas = vec![1, 2];
    cluster
}

#[test]
fn only_a_move_with_a_leader_and_without_a_new_copy_can_be_cancelled() {
    for (leader, isr, removing, expected) in [
        (1, vec![1], vec![1, 2], true),
        (1, vec![1, 3], vec![1, 2], false),
        (3, vec![3], vec![1, 2], false),
        (-1, vec![], vec![1, 2], false),
        // Broker 9 was in an earlier target.
        (1, vec![1], vec![1, 2, 9], false),
    ] {
        let moving = half_finished_move(&[]).partitions.remove(0);
        let partition = Partition { leader, isr, removing_replicas: removing, ..moving };
        assert_eq!(partition.can_cancel(), expected, "{leader} {:?}", partition.isr);
    }
}

#[test]
fn a_half_finished_move_gets_another_target_for_a_dead_or_stalled_broker() -> anyhow::Result<()> {
    let mut with_stalled = half_finished_move(&[3, 4, 5]);
    with_stalled.eject(4, Ejection::NoProgress);

    for (mut cluster, removed) in
        [(half_finished_move(&[3, 5]), &[1, 2, 4][..]), (with_stalled, &[1, 2])]
    {
        let plan = plan(&mut cluster, removed, "")?;
        assert!(plan.cancelled_reassignments.is_empty() && plan.moving_partitions.is_empty());
        assert_eq!((&plan.replicas[0][..], &plan.changed_partitions[..]), (&[3, 5][..], &[0][..]));
    }
    Ok(())
}

#[test]
fn a_half_finished_move_returns_to_a_source_only_if_no_other_broker_is_free() -> anyhow::Result<()>
{
    for (brokers, expected) in [(&[1, 2, 3, 5][..], [3, 5]), (&[1, 3], [3, 1])] {
        assert_eq!(plan(&mut half_finished_move(brokers), &[4], "")?.replicas[0], expected);
    }
    Ok(())
}

#[test]
fn no_plan_waits_for_a_move_that_cannot_finish() -> anyhow::Result<()> {
    let changes: [fn(&mut Partition); 2] = [
        |partition| partition.leader = -1,
        |partition| {
            partition.adding_replicas.push(9);
            partition.removing_replicas.push(9);
        },
    ];
    for change in changes {
        let mut cluster = half_finished_move(&[3, 4, 5]);
        change(&mut cluster.partitions[0]);

        let plan = plan(&mut cluster, &[1, 2], "")?;
        assert!(plan.moving_partitions.is_empty() && !plan.has_changes());
        assert!(plan.unresolved_reassignments(&cluster).eq([0]));
    }
    Ok(())
}

#[test]
fn a_move_finishes_before_its_new_copy_is_drained() -> anyhow::Result<()> {
    let plan = plan(&mut half_finished_move(&[1, 2, 3, 4]), &[3], "")?;
    assert!(plan.cancelled_reassignments.is_empty() && !plan.replicas[0].contains(&3));
    assert_eq!(plan.moving_partitions, [0]);
    Ok(())
}

#[test]
fn a_failed_receiver_can_be_removed() -> anyhow::Result<()> {
    let mut cluster = cluster(&[1, 2]);
    start_move(&mut cluster.partitions[0], 1, 3);
    let plan = plan(&mut cluster, &[3], "")?;
    assert_eq!(plan.cancelled_reassignments.len(), 1);
    assert!(plan.replicas.iter().all(|replicas| !replicas.contains(&3)));
    Ok(())
}

#[test]
fn a_broker_is_not_empty_while_a_replica_moves_off_it_or_is_not_deleted() {
    let mut cluster = cluster_with(&[1, 2], &[("a", vec![vec![2]])]);
    let remaining =
        |cluster: &ClusterLayout| obstacles(RemainingReplicas::now(cluster, &options(&[2], &[])));
    assert_eq!(remaining(&cluster), [(2, Obstacle::NotMoved)]);
    start_move(&mut cluster.partitions[0], 2, 1);
    assert_eq!(remaining(&cluster), [(2, Obstacle::Reassigning)]);
    cluster.partitions[0].removing_replicas.clear();
    assert_eq!(remaining(&cluster), [(2, Obstacle::NotDeleted)]);
    cluster.partitions[0].locations.remove(0);
    assert_eq!(remaining(&cluster), []);
}

#[test]
fn a_plan_says_which_replicas_stay_on_a_removed_broker() -> anyhow::Result<()> {
    let mut cluster = cluster(&[1, 2, 3]);
    cluster.partitions[0].leader = -1;
    let topics = Regex::new("a")?;
    let options = PlanOptions { topics: Some(&topics), ..options(&[2], &[]) };
    let plan = RebalancePlan::new(&mut cluster, &options)?;
    let text = report::plan_text(&cluster, &plan, &options);
    assert!(text.contains("Broker 2 keeps a-0: there is no leader"), "{text}");
    assert!(text.contains("Broker 2 keeps b-0 and 5 more: the topic is not selected"), "{text}");
    Ok(())
}

/// A log directory with a replica of partition 0 of a topic.
fn described(path: &str, topic: &str, is_future_key: bool) -> DescribeLogDirsResult {
    let partitions = vec![DescribeLogDirsPartition { is_future_key, ..Default::default() }];
    let topics =
        vec![DescribeLogDirsTopic { name: topic.into(), partitions, ..Default::default() }];
    DescribeLogDirsResult { log_dir: path.into(), topics, ..Default::default() }
}

#[test]
fn a_broker_with_a_hidden_topic_is_not_empty() {
    let mut cluster = cluster(&[1, 2, 3]);
    cluster.add_directories(3, None, vec![described("/data/3", "secret", false)]);
    let remaining = |id| obstacles(RemainingReplicas::now(&cluster, &options(&[id], &[])));
    assert_eq!(remaining(3), [(3, Obstacle::Hidden)]);
    assert_eq!(remaining(4), [(4, Obstacle::PossiblyHidden)], "4 is stopped");
}

#[test]
fn a_move_between_directories_in_progress_is_left_alone() -> anyhow::Result<()> {
    let mut cluster = cluster(&[1, 2]);
    cluster.add_directories(1, None, vec![described("/data/3", "a", true)]);
    let plan = plan(&mut cluster, &[], "")?;
    assert_eq!(plan.moving_partitions, [0]);
    assert!(!plan.changed_partitions.contains(&0));
    Ok(())
}

#[test]
fn cordoned_directories_have_the_spelling_of_log_dirs() {
    for (value, expected) in
        [("*", true), ("/x, /srv/data/", true), ("./data", true), ("", false), ("/data", false)]
    {
        let name = "cordoned.log.dirs".into();
        let value = Some(value.into());
        let configs = [DescribeConfigsResourceResult { name, value, ..Default::default() }];
        let mut cluster = cluster(&[1]);
        cluster.add_directories(1, Some(&configs), vec![described("/srv/data", "a", false)]);
        assert_eq!(cluster.brokers[&1].directories[2].is_cordoned, expected, "{configs:?}");
    }
}

#[test]
fn an_uneven_cluster_is_not_called_balanced() -> anyhow::Result<()> {
    let mut cluster = cluster_with(&[1, 2], &[("a", vec![vec![1], vec![2]])]);
    let options = PlanOptions { measure: Measure::Bytes, ..Default::default() };
    for (bytes, is_balanced) in [(1000, true), (GB, false)] {
        cluster.partitions[0].bytes = bytes;
        let plan = RebalancePlan::new(&mut cluster, &options)?;
        let text = report::plan_text(&cluster, &plan, &options);
        assert_eq!(text.contains("is balanced"), is_balanced, "{text}");
    }
    Ok(())
}

#[test]
fn a_cluster_with_a_move_that_cannot_finish_is_not_called_balanced() -> anyhow::Result<()> {
    let mut cluster = half_finished_move(&[3, 4, 5]);
    cluster.partitions[0].leader = -1;

    let options = options(&[1, 2], &[]);
    let plan = RebalancePlan::new(&mut cluster, &options)?;
    let text = report::verdict_text(&cluster, &plan, &options);
    assert!(text.contains("cannot finish") && !text.contains("is balanced"), "{text}");

    // The receiver is dead, and the other brokers have replicas of the partition already.
    let mut cluster = cluster_with(&[1, 2], &[("a", vec![vec![1, 2]])]);
    start_move(&mut cluster.partitions[0], 2, 3);
    cluster.partitions[0].leader = -1;

    let options = self::options(&[3], &[]);
    let plan = RebalancePlan::new(&mut cluster, &options)?;
    let text = report::verdict_text(&cluster, &plan, &options);
    assert!(text.contains("cannot finish") && !text.contains("is balanced"), "{text}");
    Ok(())
}

/// Broker 1 has 10 replicas of 10 GB. The directories of brokers 2 and 3 have these sizes and this
/// free space in GB.
fn cluster_with_disks(disks: &[(u64, u64)]) -> ClusterLayout {
    let mut cluster = cluster_with(&[1, 2, 3], &[("a", repeat(&[&[1]], 10))]);
    cluster.partitions.iter_mut().for_each(|partition| partition.bytes = 10 * GB);
    let directories = cluster.brokers.values_mut().skip(1).flat_map(|it| &mut it.directories);
    for (directory, (total, free)) in directories.zip(disks) {
        directory.space = Some(VolumeSpace { total_bytes: total * GB, free_bytes: free * GB });
    }
    cluster
}

fn check_space(
    cluster: &mut ClusterLayout,
    added: &[i32],
    is_separate: bool,
) -> anyhow::Result<()> {
    let plan = RebalancePlan::new(cluster, &options(&[1], added))?;
    Volumes::new(cluster, &plan, is_separate).check_plan(3)
}

#[test]
fn directories_on_one_volume_share_its_space() -> anyhow::Result<()> {
    for disks in [[(200, 60), (200, 60)], [(200, 60), (90, 60)]] {
        let mut cluster = cluster_with_disks(&disks);
        let refused = refusal(check_space(&mut cluster, &[2], false));
        assert!(refused.contains("need 100.0 GB, and 59.0 GB are available"), "{refused}");
        assert!(refused.ends_with("--separate-disks"), "{refused}");
        check_space(&mut cluster, &[2], true)?;
    }
    check_space(&mut cluster_with_disks(&[(200, 60), (200, 70)]), &[2], false)?;
    check_space(&mut cluster_with_disks(&[(200, 101), (200, 101)]), &[2], false)?;
    assert!(check_space(&mut cluster_with_disks(&[(200, 100), (200, 100)]), &[2], false).is_err());
    Ok(())
}

#[test]
fn brokers_on_one_host_can_share_a_volume() -> anyhow::Result<()> {
    let mut cluster = cluster_with_disks(&[(200, 60); 4]);
    check_space(&mut cluster, &[2, 3], false)?;
    broker(&mut cluster, 3).host = "broker-2".into();
    assert!(check_space(&mut cluster, &[2, 3], false).is_err());
    Ok(())
}

#[test]
fn moves_in_progress_need_space_too() {
    let mut cluster = cluster_with_disks(&[(200, 95), (200, 95)]);
    start_move(&mut cluster.partitions[0], 1, 2);
    let refused = refusal(check_space(&mut cluster, &[2], false));
    assert!(refused.contains("need 100.0 GB"), "{refused}");
}

/// A user's placer: the topic `a` must not be on broker 3.
struct AvoidsBroker3;

impl ReplicaPlacer for AvoidsBroker3 {
    fn place(
        &self,
        _: &mut Rng,
        _: &dyn TopicDescriber,
        _: PlacementSpec,
        _: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        Err(PlacementError::refused("The tests create no topics."))
    }

    fn check_rules(
        &self,
        topic: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        let mut violations = RuleViolations::default();
        if replicas.iter().any(|broker| broker.id == NodeId(3)) {
            violations.add("Broker 3 has no SSD.");
        }
        (topic.name() == "a").then_some(violations)
    }
}

#[test]
fn a_plan_obeys_the_placer_of_the_binary() -> anyhow::Result<()> {
    let plugins = Plugins::default().with_placer(AvoidsBroker3);
    let mut cluster = ClusterLayout { image: Some(Default::default()), ..cluster(&[1, 2, 3]) };
    let with_placer = |removed| PlanOptions { plugins: Some(&plugins), ..options(removed, &[]) };
    let on_3 =
        |plan: &RebalancePlan| Vec::from_iter(plan.replicas.iter().map(|it| it.contains(&3)));
    let only_b = [[false; 6], [true; 6]].concat();
    assert_eq!(on_3(&RebalancePlan::new(&mut cluster, &with_placer(&[]))?), only_b);

    let text = refusal(RebalancePlan::new(&mut cluster, &with_placer(&[2])));
    assert!(text.ends_with("for a-0 and 5 more: Broker 3 has no SSD."), "{text}");
    let skipping = PlanOptions { skips_stuck_partitions: true, ..with_placer(&[2]) };
    let plan = RebalancePlan::new(&mut cluster, &skipping)?;
    assert_eq!((on_3(&plan), plan.stuck_reasons), (only_b, vec![text]));
    Ok(())
}

#[test]
fn a_topic_that_needs_all_brokers_does_not_stop_a_continuous_replacement() -> anyhow::Result<()> {
    let topics = [("a", repeat(&[&[1, 2, 3]], 2)), ("b", repeat(&[&[1, 3]], 2))];
    let skipping = PlanOptions { skips_stuck_partitions: true, ..options(&[3], &[]) };
    let plan = RebalancePlan::new(&mut cluster_with(&[1, 2], &topics), &skipping)?;
    let on_3 = Vec::from_iter(plan.replicas.iter().map(|it| it.contains(&3)));
    assert_eq!((on_3, plan.stuck_reasons.len()), (vec![true, true, false, false], 1));
    Ok(())
}

/// Broker 3 is dead, and has a replica of the four partitions of `a`. The brokers 4 and 5 are
/// empty.
fn cluster_with_dead_broker() -> ClusterLayout {
    let topics = [("a", repeat(&[&[1, 3], &[2, 3]], 4)), ("b", repeat(&[&[1, 2], &[2, 1]], 8))];
    cluster_with(&[1, 2, 4, 5], &topics)
}

fn set_silent(cluster: &mut ClusterLayout, id: i32) {
    let rack = broker(cluster, id).rack.take();
    *broker(cluster, id) = Broker { rack, ..Default::default() };
    cluster.partitions.iter_mut().for_each(|it| it.locations.retain(|it| it.broker != id));
    cluster.eject(id, Ejection::NoResponse("timeout".into()));
}

/// The plan of `--continuous` after the moves of these partitions to these brokers have stalled.
fn continuous_plan(
    cluster: &mut ClusterLayout,
    dead: &[i32],
    (brokers, partitions): (&[i32], &[&str]),
) -> anyhow::Result<RebalancePlan> {
    let interval = Duration::ZERO;
    let replace_after = Duration::ZERO;
    let mut decider = Decider::new(DeciderConfig { interval, replace_after, down_brokers_max: 1 });
    let stalled = Stalled {
        description: String::new(),
        ejected_brokers: brokers.iter().copied().collect(),
        partitions: partitions.iter().map(ToString::to_string).collect(),
    };
    decider.on_stall(MonoTime::ZERO, &stalled);

    let options = PlanOptions { skips_stuck_partitions: true, ..options(dead, &[]) };
    plan_round(cluster, &options, &dead.iter().copied().collect(), &decider)
}

const NO_STALL: (&[i32], &[&str]) = (&[], &[]);

fn count_on(plan: &RebalancePlan, id: i32) -> usize {
    plan.replicas.iter().filter(|replicas| replicas.contains(&id)).count()
}

#[test]
fn a_repair_comes_before_other_moves_and_waits_for_none() -> anyhow::Result<()> {
    let mut cluster = cluster_with_dead_broker();
    start_move(&mut cluster.partitions[4], 2, 5);
    let plan = continuous_plan(&mut cluster, &[3], NO_STALL)?;
    assert_eq!((count_on(&plan, 3), plan.changed_partitions), (0, vec![0, 1, 2, 3]));
    assert_eq!((plan.moving_partitions, plan.background_partitions), (vec![], vec![4]));
    Ok(())
}

#[test]
fn a_repair_in_progress_is_awaited_so_that_its_stall_is_noticed() -> anyhow::Result<()> {
    let mut cluster = cluster_with_dead_broker();
    cluster.partitions[..4].iter_mut().for_each(|partition| start_move(partition, 3, 5));
    assert_eq!(continuous_plan(&mut cluster, &[3], NO_STALL)?.moving_partitions, [0, 1, 2, 3]);
    Ok(())
}

#[test]
fn a_repair_avoids_silent_and_stalled_brokers_and_names_them() -> anyhow::Result<()> {
    let mut cluster = cluster_with_dead_broker();
    set_silent(&mut cluster, 4);
    let plan = continuous_plan(&mut cluster, &[3], (&[5], &[]))?;
    assert_eq!([3, 4, 5].map(|id| count_on(&plan, id)), [0; 3]);

    let text = report::plan_text(&cluster, &plan, &options(&[3], &[]));
    assert!(text.contains("Broker 4 gets no replicas until it responds: timeout."), "{text}");
    assert!(text.contains("Broker 5 gets no replicas for now"), "{text}");
    assert!(!text.contains("this user may not"), "{text}");
    Ok(())
}

#[test]
fn partitions_that_have_stalled_or_have_a_silent_leader_come_last() -> anyhow::Result<()> {
    let mut cluster = cluster_with_dead_broker();
    set_silent(&mut cluster, 1);
    let plan = continuous_plan(&mut cluster, &[3], (&[], &["a-1"]))?;
    assert_eq!(plan.changed_partitions, [3, 0, 2, 1]);
    Ok(())
}

#[test]
fn a_repair_uses_another_rack_until_the_ejected_broker_works() -> anyhow::Result<()> {
    let with_racks = |replicas: Vec<Vec<i32>>| {
        let mut cluster = cluster_with(&[1, 2, 4], &[("a", replicas)]);
        set_racks(&mut cluster, "aab");
        cluster
    };
    let repair = continuous_plan(&mut with_racks(vec![vec![1, 3]]), &[3], (&[4], &[]))?;
    assert_eq!(repair.replicas, [[1, 2]]);
    assert_eq!(count_on(&continuous_plan(&mut with_racks(repair.replicas), &[], NO_STALL)?, 4), 1);
    Ok(())
}

#[test]
fn a_partition_that_only_an_ejected_broker_could_take_is_named() -> anyhow::Result<()> {
    let mut cluster =
        cluster_with(&[1, 2, 4], &[("a", vec![vec![1, 2, 3]]), ("b", vec![vec![1]; 4])]);
    let plan = continuous_plan(&mut cluster, &[3], (&[4], &[]))?;
    assert!(
        plan.stuck_reasons[0].contains("a-0. Broker 4 could take it, but does not respond or copy")
    );
    assert!(count_on(&plan, 2) > 1, "the other partitions are balanced");
    Ok(())
}

#[test]
fn a_new_broker_is_filled_beside_an_ejected_one_which_gains_no_leader() -> anyhow::Result<()> {
    let topics = [("a", repeat(&[&[1, 3]], 4)), ("b", repeat(&[&[1, 2]], 8))];
    let mut cluster = cluster_with(&[1, 2, 3, 4], &topics);
    set_silent(&mut cluster, 3);
    let plan = continuous_plan(&mut cluster, &[], NO_STALL)?;
    assert!(count_on(&plan, 4) >= 6 && plan.replicas.iter().all(|replicas| replicas[0] != 3));
    assert!(!report::plan_text(&cluster, &plan, &options(&[], &[])).contains("offline"));
    Ok(())
}
