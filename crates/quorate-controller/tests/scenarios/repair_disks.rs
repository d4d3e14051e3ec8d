//! The repair with brokers that report their disks. Each test also checks that no disk overflows.

use std::time::{Duration, Instant};

use quorate_controller::{BalancerEvent, WaitReason};
use quorate_metadata::PartitionId;
use quorate_protocol::extensions::{DiskReport, Extension, ReplicaSize, TopicSizes};
use quorate_types::{ErrorCode, NodeId, TopicId};

use crate::cluster::{TestController, placed_topic};
use crate::reassignment::reassign_partition;
use crate::store::{GIB, MIB, Measuring, Store, UNTIL_DEAD};

const ON_FIRST_THREE: &[i32] = &[1, 2, 3];

/// Brokers in these racks, and a partition of `t` on the first three.
fn store_with(racks: &str, bytes: u64) -> Store {
    let mut store = Store::new(racks);
    store.create("t", &[ON_FIRST_THREE], bytes);
    store
}

fn reassign(store: &mut Store, replicas: &[i32]) {
    assert_eq!(reassign_partition(&mut store.cluster, "t", Some(replicas)), ErrorCode::None);
}

fn take_backs(store: &Store) -> usize {
    store
        .events
        .iter()
        .filter(|event| matches!(event, BalancerEvent::CopiesTakenBack { .. }))
        .count()
}

#[test]
fn a_death_among_nearly_full_disks_waits_for_room_until_a_broker_joins() {
    let mut store = Store::new("----");
    let replicas: [&[i32]; 4] = [&[1, 2, 3], &[2, 3, 4], &[3, 4, 1], &[4, 1, 2]];
    store.create("t", &replicas.repeat(8), 77 * GIB / 24);
    store.kill(1);
    store.run(UNTIL_DEAD + 120);

    // Each survivor has room for two of the 24 replicas.
    assert_eq!(store.counts(), [18, 26, 26, 26]);
    let repair = &store.status().repair;
    assert_eq!(repair.remaining_bytes, 18 * (77 * GIB / 24));
    assert_eq!(repair.blocked[&NodeId(1)].count, 18);
    assert!(repair.describe(false).join(" ").contains("quorate.balancer.disk.reserve.percent"));

    store.add_node('-', &[100 * GIB]);
    store.run_until(600, |store| store.count(1) == 0);
}

#[test]
fn a_receiver_without_room_is_passed_over_for_one_in_a_worse_rack() {
    // With 10 GiB more, broker 4 must keep 15 GiB free.
    for (percent, reserve, expected) in
        [(75, "10", "4 2 3"), (76, "10", "5 2 3"), (89, "0", "4 2 3")]
    {
        let mut store = store_with("abcab", 10 * GIB);
        store.set("disk.reserve.percent", reserve);
        store.storage(4).copy_rate = GIB;
        store.storage(5).copy_rate = GIB;
        store.fill(4, percent);
        store.run(4);

        store.drain(1);
        store.run(20);
        store.expect(expected);
    }
}

#[test]
fn a_broker_with_a_new_disk_keeps_the_room_for_its_own_replicas() {
    let mut store = Store::new("----");
    let replicas: [&[i32]; 4] = [&[1, 2, 3], &[2, 3, 4], &[3, 4, 1], &[4, 1, 2]];
    store.create("t", &replicas.repeat(8), 77 * GIB / 24);
    store.kill(2);
    store.run(12);
    store.kill(1);
    store.drain(1);

    store.storage(2).replace_disk();
    store.storage(2).copy_rate = 10 * MIB;
    store.start(2);
    store.run(1500);
    assert!(store.space(2).used_percent() <= 90, "{:?}", store.counts());
}

#[test]
fn a_paused_copy_stays_paused_across_a_restart_and_without_measurements() {
    let mut store = store_with("----", 15 * GIB);
    store.storage(4).copy_rate = GIB;
    store.fill(4, 80);
    reassign(&mut store, &[4, 2, 3]);
    store.run(30);
    let space = store.space(4);
    store.restart(4, Measuring::Works);
    assert_eq!(store.space(4), space);

    store.storage(4).measuring = Measuring::Fails;
    store.run(120);
    assert_eq!(store.space(4), space);

    store.set("disk.reserve.percent", "0");
    store.run(25);
    store.expect("4 2 3");
}

#[test]
fn the_size_of_a_partition_is_unknown_again_when_its_leader_is_silent() {
    let mut store = Store::new("----");
    store.create("t", &[ON_FIRST_THREE; 20], 0);
    (1..=3).for_each(|id| store.storage(id).measuring = Measuring::Fails);
    store.storage(4).copy_rate = 0;
    store.run(65);
    store.drain(1);
    store.run(10);
    assert_eq!(store.count(4), 2);
}

#[test]
fn the_last_known_size_keeps_a_partition_off_a_disk_when_its_leader_is_silent() {
    for (percent, expected) in [(70, "4 2 3"), (80, "1 2 3")] {
        let mut store = store_with("----", 15 * GIB);
        store.storage(4).copy_rate = GIB;
        store.fill(4, percent);
        store.run(4);
        (1..=3).for_each(|id| store.storage(id).measuring = Measuring::Fails);
        store.run(65);

        store.drain(1);
        store.run(60);
        store.expect(expected);
        assert_eq!(take_backs(&store), 0);
    }
}

#[test]
fn a_partition_with_one_replica_in_sync_needs_only_one_reserve() {
    let mut store = Store::new("----");
    store.create("t", &[&[1, 2][..]; 12], MIB);
    store.create("safer", &[ON_FIRST_THREE], MIB);
    (1..=4).for_each(|id| store.fill(id, 86));
    store.kill(1);
    store.run(UNTIL_DEAD + 5);
    assert_eq!((store.count(1), store.replicas("safer")), (1, "1 2 3".to_owned()));
}

#[test]
fn a_broker_pauses_a_manual_move_also_without_the_repair_and_without_a_controller() {
    for (delay, is_cut_off) in [("60000", false), ("0", false), ("60000", true)] {
        let mut store = store_with("----", 30 * GIB);
        store.set("replace.after.ms", delay);
        store.storage(4).copy_rate = GIB;
        store.fill(4, 80);
        reassign(&mut store, &[4, 2, 3]);
        store.run(1);
        store.is_controller_cut_off = is_cut_off;
        store.run(60);
        store.expect("+4 2 3 -1");
        assert!((90..=92).contains(&store.space(4).used_percent()));
        assert!(store.nodes[&4].warnings[0].contains("copies into it are paused"));

        if !is_cut_off {
            assert_eq!(store.status().disks[&NodeId(4)].paused_copies.len(), 1);
            store.storage(4).disk().other_bytes = 0;
            store.run(30);
            store.expect("4 2 3");
        }
    }
}

#[test]
fn a_copy_on_a_full_disk_is_taken_back_also_during_a_pause_and_for_an_unregistered_broker() {
    for is_registered in [true, false] {
        let mut store = store_with("----", 30 * GIB);
        store.create("growing", &[&[4]], 40 * GIB);
        store.kill(1);
        store.run(UNTIL_DEAD + 200);
        store.expect("+4 2 3 -1");
        store.set("paused", "true");
        if !is_registered {
            store.cluster.unregister_broker(1);
        }

        // The writes need the space that the copy has taken.
        for gibibytes in 41..=95 {
            store.resize("growing", gibibytes * GIB);
            store.storage(4).copy_rate = 0;
        }
        store.expect("1 2 3");
        assert_eq!(take_backs(&store), 1);
    }
}

#[test]
fn a_copy_that_is_in_sync_is_neither_paused_nor_taken_back() {
    let mut store = store_with("-----", GIB);
    store.storage(5).copy_rate = 0;
    reassign(&mut store, &[4, 5, 3]);
    store.drain(1);
    store.run(20);
    store.fill(4, 95);
    store.run(10);
    store.expect("+4 +5 3 -1 -2");
    assert!(store.cluster.partition("t", 0).is_in_isr(NodeId(4)));
}

#[test]
fn many_quick_copies_fill_no_disk_although_controllers_fail_over() {
    for fails_over in [false, true] {
        let mut store = Store::new("----");
        store.create("t", &[ON_FIRST_THREE; 20], 4 * GIB);
        store.storage(4).copy_rate = 100 * GIB;
        store.fill(4, 52);
        store.run(4);

        store.drain(1);
        for second in 0..60 {
            store.run(1);
            if fails_over && second % 5 == 0 {
                store.cluster.node.fail_over();
            }
        }
        assert_eq!((store.count(4), store.copy_count), (8, 8));
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_copy_that_was_taken_back_is_not_repeated_for_an_hour_if_its_leader_is_silent() {
    let mut store = Store::new("----");
    (1..=3).for_each(|id| store.restart(id, Measuring::Unsupported));
    store.storage(4).copy_rate = GIB;
    store.fill(4, 70);
    store.create("t", &[ON_FIRST_THREE], 30 * GIB);
    store.drain(1);
    store.run(3500);
    assert_eq!((store.copy_count, store.waiting(WaitReason::NoRoom)), (1, 1));

    store.run(200);
    assert_eq!(store.copy_count, 2);
}

#[test]
fn the_directory_with_the_least_room_counts_and_not_the_fullest() {
    let mut store = store_with("---", 4 * GIB);
    store.add_node('-', &[100 * GIB, 2 * GIB]);
    store.fill(4, 50);
    store.run(5);
    store.drain(1);
    store.run(120);
    assert_eq!((store.copy_count, store.waiting(WaitReason::NoRoom)), (0, 1));
}

#[test]
fn a_leader_whose_measurements_fail_is_awaited_only_for_a_minute() {
    for measuring in [Measuring::Fails, Measuring::Panics] {
        let mut store = store_with("----", MIB);
        store.storage(1).measuring = measuring;
        store.run(4);
        store.cluster.node.fail_over();
        store.drain(3);
        store.run(30);
        assert_eq!(store.waiting(WaitReason::NoReport), 1);

        store.run(35);
        store.expect("1 2 4");
        assert!(!store.status().disks.contains_key(&NodeId(1)));
        assert_eq!(store.cluster.partition("t", 0).leader, Some(NodeId(1)));
        assert_eq!(store.nodes[&1].warnings.len(), 1, "{:?}", store.nodes[&1].warnings);
    }
}

#[test]
fn a_broker_whose_first_measurement_fails_is_unfenced() {
    let mut store = store_with("---", MIB);
    store.restart(1, Measuring::Panics);
    assert_eq!(store.cluster.partition("t", 0).isr.len(), 3);
}

#[test]
fn new_partitions_avoid_full_and_dead_brokers_unless_they_are_needed() {
    let mut store = Store::new("----");
    store.fill(1, 91);
    store.kill(2);
    store.run(UNTIL_DEAD);

    store.cluster.create_topic(placed_topic("t", 8, 2));
    assert_eq!(store.counts(), [0, 0, 8, 8]);
    assert_eq!(store.cluster.create_topic(placed_topic("u", 8, 3)).error_code, ErrorCode::None);
}

#[test]
fn the_only_receiver_of_a_rack_may_pause_for_90_seconds() {
    let mut store = Store::new("abcab");
    store.create("t", &[ON_FIRST_THREE; 50], 100 * MIB);
    store.kill(1);
    store.run(UNTIL_DEAD);

    store.storage(4).copy_rate = 0;
    store.run(90);
    store.storage(4).copy_rate = 100 * MIB;
    store.run_until(120, |store| store.count(1) == 0);
    assert_eq!(store.partitions_sharing_racks(), 0);
}

#[test]
fn a_receiver_that_crawls_does_not_hold_up_the_other_partitions() {
    let mut store = Store::new("abcab");
    store.create("t", &[ON_FIRST_THREE; 12], GIB);
    store.storage(4).copy_rate = 20 * 1024;
    store.drain(1);
    store.run_until(400, |store| store.count(1) == 0);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_long_copy_survives_a_pause_near_its_end() {
    let mut store = store_with("-----", 3600 * MIB);
    store.storage(4).copy_rate = MIB;
    store.drain(1);
    store.run(3500);
    assert!(store.status().repair.remaining_bytes <= 110 * MIB);

    store.storage(4).copy_rate = 0;
    store.run(400);
    store.storage(4).copy_rate = MIB;
    store.run(110);
    store.expect("4 2 3");
    assert_eq!(store.copy_count, 1);
}

#[test]
fn a_copy_without_visible_progress_ends_although_two_receivers_never_fetch() {
    let mut store = store_with("------", 700 * MIB);
    (4..=5).for_each(|id| store.storage(id).copy_rate = 0);
    store.storage(6).copy_rate = MIB;
    store.storage(6).measuring = Measuring::HidesCopies;
    store.drain(1);
    store.run_until(300 + 600 + 720, |store| store.replicas("t") == "6 2 3");
}

#[test]
fn stalls_are_forgotten_after_a_timeout_without_any_copy() {
    for (pause, expected) in [(200, "5"), (310, "4")] {
        let mut store = store_with("-----", GIB);
        store.storage(4).copy_rate = 0;
        store.create("later", &[&[2, 3]], GIB);
        store.drain(1);
        store.run_until(330, |store| store.count(1) == 0);

        store.run(pause);
        store.drain(2);
        store.run(2);
        assert_eq!(store.replicas("later"), format!("+{expected} 3 -2"));
    }
}

#[test]
fn a_last_replica_waits_for_a_better_rack_but_not_for_a_less_loaded_broker() {
    let mut store = Store::new("abaab");
    store.create("t", &[&[1, 2][..]; 36], GIB);
    store.create("load", &[&[4][..]; 100], 0);
    store.kill(1);
    store.run(UNTIL_DEAD);
    assert_eq!(store.counts()[2..], [2, 102, 0]);

    store.run_until(200, |store| store.count(1) == 0);
    assert_eq!(store.partitions_sharing_racks(), 0);
}

#[test]
fn the_last_of_three_replicas_gives_up_a_reporting_receiver_after_a_minute() {
    for (measuring, expected) in [(Measuring::Works, 2), (Measuring::OnlyDisk, 1)] {
        let mut store = store_with("-----", GIB);
        store.create("other", &[&[4, 5]], 0);
        store.restart(4, measuring);
        (4..=5).for_each(|id| store.storage(id).copy_rate = 0);
        store.kill(2);
        store.kill(1);
        store.drain(1);
        store.run(80);
        assert_eq!(store.copy_count, expected);
    }
}

#[test]
fn small_copies_share_a_slot() {
    for (bytes, expected) in [(0, 256), (MIB, 32), (16 * MIB, 2)] {
        let mut store = Store::new("----");
        store.create("t", &[ON_FIRST_THREE; 300], bytes);
        store.storage(4).copy_rate = 0;
        store.drain(1);
        store.run(15);
        assert_eq!(store.count(4), expected);
    }
}

#[test]
fn an_offline_replica_is_replaced_after_the_delay() {
    for fails_directory in [true, false] {
        let mut store = Store::new("---");
        store.add_node('-', &[GIB, GIB]);
        store.run(5);
        store.create("t", &[&[1, 2, 4], &[1, 2, 4]], MIB);

        let partition = store.cluster.partition("t", 0);
        let id = PartitionId::new(store.cluster.image().topics().by_name("t").unwrap().id(), 0);
        let mut directories = store.nodes[&4].broker.as_ref().unwrap().replicas().directories();
        let directory =
            directories.find(|dir| Some(dir.id()) == partition.directory(NodeId(4))).unwrap();
        if fails_directory {
            directory.fail("a bad sector");
        } else {
            directory.fail_replica(id, "a bad checksum");
        }
        drop(directories);

        store.run(55);
        store.expect("1 2 4");
        store.run(15);
        store.expect("1 2 3");
        assert_eq!((store.count(4), store.status().repair.remaining_replicas), (1, 0));
    }
}

#[test]
fn a_replica_that_only_catches_up_slowly_stays() {
    let mut store = store_with("----", GIB);
    store.kill(1);
    store.run(12);
    store.resize("t", 50 * GIB);

    // The broker returns with a new disk.
    store.storage(1).replace_disk();
    store.start(1);
    store.run_until(600, |store| store.cluster.image().topics().are_all_in_sync());
    assert_eq!(store.copy_count, 0);
}

#[test]
fn a_broker_that_keeps_restarting_dies_unless_it_gets_in_sync() {
    for (copy_rate, expected) in [(0, "4 2 3"), (GIB, "1 2 3")] {
        let mut store = store_with("----", GIB);
        store.storage(1).copy_rate = copy_rate;
        for _ in 0..6 {
            store.kill(1);
            store.run(25);
            store.start(1);
            store.run(10);
        }
        store.expect(expected);
    }
}

#[test]
fn a_broker_that_has_run_for_the_delay_gets_a_new_clock() {
    let mut store = store_with("----", GIB);
    store.storage(1).copy_rate = 0;
    for _ in 0..3 {
        store.kill(1);
        store.run(55);
        store.start(1);
        store.run(70);
    }
    assert_eq!(store.copy_count, 0);
}

fn sizes(topic: TopicId, indexes: impl IntoIterator<Item = i32>, bytes: i64) -> TopicSizes {
    let size = |index| ReplicaSize { index, bytes, is_paused: bytes < 0, ..Default::default() };
    TopicSizes {
        topic_id: topic.0,
        partitions: indexes.into_iter().map(size).collect(),
        ..Default::default()
    }
}

fn send_report(cluster: &mut TestController, broker: i32, report: &DiskReport) {
    let mut request = cluster.heartbeat_request(broker);
    report.add_to(&mut request.unknown_tags);
    assert_eq!(cluster.send_heartbeat(request).error_code, ErrorCode::None);
}

#[test]
fn absurd_reports_and_reports_about_the_partitions_of_others_do_no_harm() {
    let mut store = store_with("-----", MIB);
    store.create("own", &[&[5, 1], &[5, 1]], MIB);
    store.kill(5);
    store.cluster.refresh_broker_epochs();
    let topic = |name| store.cluster.image().topics().by_name(name).unwrap().id();
    let topics = [topic("t"), topic("own"), TopicId::default()];
    store.drain(1);

    let numbers = [i64::MIN, -1, 0, 1, i64::MAX];
    for (total_bytes, bytes) in
        numbers.into_iter().flat_map(|total| numbers.map(|bytes| (total, bytes)))
    {
        let named =
            Vec::from(topics.map(|topic| sizes(topic, [i32::MIN, -1, 0, 1, i32::MAX], bytes)));
        for age_ms in [i32::MIN, i32::MAX, 0] {
            let (copies, led) = (named.clone(), named.clone());
            let report = DiskReport {
                total_bytes,
                free_bytes: bytes,
                metadata_end: bytes,
                age_ms,
                copies,
                led,
                ..Default::default()
            };
            send_report(&mut store.cluster, 5, &report);
        }
        store.run(1);
    }
    store.expect("4 2 3");
    assert!(store.cluster.node.errors().is_empty());
}

/// Returns the seconds that the repair of a broker's empty replicas takes.
fn repair_empty_replicas(replicas: i32, has_empty_broker: bool) -> u64 {
    let mut store = Store::new("------");
    for index in 0..replicas / 500 {
        store.cluster.create_topic(placed_topic(&format!("t{index}"), 1000, 3));
    }
    if has_empty_broker {
        store.add_node('-', &[100 * GIB]);
    }
    store.run(5);

    store.kill(1);
    store.run_until(UNTIL_DEAD, |store| store.cluster.image().is_dead(NodeId(1)));
    store.run_until(180, |store| store.count(1) == 0)
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_thousand_empty_replicas_are_restored_within_seconds() {
    for has_empty_broker in [false, true] {
        assert!(repair_empty_replicas(1000, has_empty_broker) <= 6);
    }
}

/// `cargo test --release -p quorate-controller --test scenarios -- --ignored --nocapture thirty`
#[test]
#[ignore = "it needs a release build"]
fn thirty_thousand_empty_replicas_are_restored_within_three_minutes() {
    for has_empty_broker in [false, true] {
        let seconds = repair_empty_replicas(30_000, has_empty_broker);
        println!("with an empty broker: {has_empty_broker}; {seconds} s");
    }
}

/// `cargo test --release -p quorate-controller --test scenarios -- --ignored --nocapture million`
#[test]
#[ignore = "it measures time, in a release build"]
#[allow(clippy::disallowed_methods)] // It measures time.
fn the_reports_about_a_million_partitions_cost_little() {
    let mut cluster =
        TestController::with_config(|config| config.replace_after = Some(Duration::from_secs(60)));
    cluster.start_brokers(999);
    for index in 0..1000 {
        cluster.create_topic(placed_topic(&format!("t{index}"), 1000, 3));
    }

    // A broker sends a hundred sizes every two seconds, and leads one partition of each topic.
    let image = cluster.image().clone();
    let mut round = |round: usize, size_count: usize| {
        let mut time = Duration::ZERO;
        let mut longest = Duration::ZERO;
        for broker in 1..=999 {
            let led = image.topics().leaders_on(NodeId(broker)).skip(round * 100).take(size_count);
            let led = led.map(|(id, _)| sizes(id.topic, [id.index], 1 << 30)).collect();
            let report =
                DiskReport { total_bytes: 1 << 40, free_bytes: 1 << 39, led, ..Default::default() };
            let mut request = cluster.heartbeat_request(broker);
            if size_count > 0 {
                report.add_to(&mut request.unknown_tags);
            }

            let step = Instant::now();
            cluster.send_heartbeat(request);
            cluster.advance_time(2);
            time += step.elapsed();
            longest = longest.max(step.elapsed());
        }
        assert!(longest <= Duration::from_millis(250));
        time.as_secs_f64() / 2.0
    };

    let mut median = |size_count| {
        let mut shares: Vec<f64> = (0..9).map(|index| round(index, size_count)).collect();
        shares.sort_by(f64::total_cmp);
        shares[4]
    };
    let (without, with) = (median(0), median(100));
    println!("the heartbeats take {without:.3} of a core without reports, and {with:.3} with them");
    assert!(with - without <= 0.1);
}
