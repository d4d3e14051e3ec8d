//! The controller fills new brokers, restores racks and relieves full brokers.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_controller::{ControllerConfig, Plugins};
use quorate_metadata::balancing::{LABELS_CONFIG, REBALANCE_CONFIG, WEIGHT_CONFIG};
use quorate_placement::LabelPlacer;
use quorate_placement::balancer::MoveReason;
use quorate_protocol::extensions::{DiskReport, Extension, ReplicaSize, TopicSizes};
use quorate_types::{ErrorCode, NodeId, Rng, Uuid};

use crate::cluster::{TestController, placed_topic, topic_config};
use crate::marks::set_broker_config;
use crate::reassignment::reassign_partition;
use crate::repair::WithRules;
use crate::store::{GIB, MIB, Measuring, Store, UNTIL_DEAD};

/// Brokers in these racks, and the topic `t` with 120 partitions of three replicas.
fn loaded_store(racks: &str) -> Store {
    let mut store = rebalancing_store(racks);
    store.cluster.create_topic(placed_topic("t", 120, 3));
    store.resize("t", 20 * MIB);
    store
}

fn rebalancing_store(racks: &str) -> Store {
    let mut store = Store::new(racks);
    store.set("rebalance.enable", "true");
    store
}

fn join(store: &mut Store, rack: char) -> i32 {
    store.add_node(rack, &[100 * GIB])
}

fn configure(store: &mut Store, id: i32, key: &str, value: &str) {
    let error = set_broker_config(&mut store.cluster, &id.to_string(), key, Some(value));
    assert_eq!(error, ErrorCode::None);
}

fn notes(store: &Store) -> String {
    store.status().repair.describe(true).join(" ")
}

#[test]
fn the_configured_setting_is_stored_and_needs_the_repair() {
    let configure = |config: &mut ControllerConfig| config.rebalance = true;
    let mut cluster = TestController::with_config(configure);
    cluster.advance_time(2000);
    assert_eq!(cluster.image().configs().cluster_config(REBALANCE_CONFIG), Some("true"));
    assert!(!cluster.image().balancer_settings().is_rebalancing());
}

#[test]
fn nothing_moves_while_it_is_off_or_paused_or_without_the_repair() {
    for (key, value) in
        [("rebalance.enable", "false"), ("paused", "true"), ("replace.after.ms", "0")]
    {
        let mut store = loaded_store("---");
        store.set(key, value);
        store.fill(1, 95);
        join(&mut store, '-');
        store.run(100);
        assert_eq!(store.copy_count, 0, "{key}");
    }
}

#[test]
fn a_new_broker_is_filled_after_the_delay_until_it_is_within_a_tenth() {
    let mut store = loaded_store("---");
    join(&mut store, '-');
    store.run(55);
    assert_eq!(store.copy_count, 0);

    store.run(12);
    assert!(notes(&store).contains("are moving to balance the brokers"), "{}", notes(&store));
    store.run_until_at_rest();
    assert_eq!((store.counts(), store.copy_count), (vec![92, 92, 92, 84], 84));
}

#[test]
fn growing_from_3_to_24_brokers_takes_nearly_the_fewest_copies() {
    let mut store = loaded_store("---");
    for _ in 0..21 {
        join(&mut store, '-');
    }
    store.run_until_at_rest();

    // The new brokers need 15 replicas each.
    assert!(store.counts().iter().all(|count| (14..=16).contains(count)), "{:?}", store.counts());
    assert!(store.copy_count <= 21 * 15 + 10, "{}", store.copy_count);
}

#[test]
fn many_brokers_with_the_same_labels_are_all_filled() {
    let mut store = loaded_store("abc");
    for rack in "abc".repeat(13).chars() {
        join(&mut store, rack);
    }
    store.run_until_at_rest();
    assert!(store.counts().iter().all(|count| (8..=9).contains(count)), "{:?}", store.counts());
    assert_eq!(store.partitions_sharing_racks(), 0);
}

#[test]
fn the_counts_follow_the_weights() {
    let mut store = loaded_store("-----");
    configure(&mut store, 5, WEIGHT_CONFIG, "50");
    store.run_until_at_rest();
    assert!((40..=44).contains(&store.count(5)), "{:?}", store.counts());
}

#[test]
fn a_new_broker_gets_its_share_of_each_topic() {
    let mut store = rebalancing_store("---");
    let topics = ["a", "b", "c", "d"];
    for topic in topics {
        store.cluster.create_topic(placed_topic(topic, 30, 3));
        store.resize(topic, 20 * MIB);
    }
    join(&mut store, '-');
    store.run_until_at_rest();

    for topic in topics {
        let partitions = store.cluster.image().topics().by_name(topic).unwrap().partitions();
        let share = partitions.filter(|(_, partition)| partition.has_replica(NodeId(4))).count();
        assert!((17..=25).contains(&share), "{share} of {topic}");
    }
}

#[test]
fn only_a_broker_that_reports_and_keeps_three_reserves_free_receives() {
    let mut store = loaded_store("---");
    let [silent, small] = [join(&mut store, '-'), store.add_node('-', &[1000 * MIB])];
    store.storage(silent).measuring = Measuring::Unsupported;
    store.run_until_at_rest();
    assert_eq!([silent, small].map(|id| store.count(id)), [0, 35]);
}

#[test]
fn a_partition_with_fewer_replicas_than_its_minimum_isr_moves_but_one_out_of_sync_stays() {
    let mut store = rebalancing_store("--");
    store.cluster.create_topic_with_configs(
        "single",
        &[&[1][..]; 8],
        &[("min.insync.replicas", "2")],
    );
    store.create("lagging", &[&[1, 2][..]; 8], MIB);
    store.storage(2).copy_rate = 0;
    store.kill(2);
    store.run(12);
    store.start(2);

    join(&mut store, '-');
    store.run_until_at_rest();
    let mut lagging = store.cluster.image().topics().by_name("lagging").unwrap().partitions();
    assert!(lagging.all(|(_, partition)| !partition.has_replica(NodeId(3))));
    assert_eq!(store.counts(), [8, 8, 8]);
}

#[test]
fn a_stranded_replica_does_not_keep_new_brokers_empty() {
    let mut store = loaded_store("----");
    store.create("stranded", &[&[4]], MIB);
    store.kill(4);
    store.run(UNTIL_DEAD);
    store.run_until_at_rest();

    join(&mut store, '-');
    store.run_until_at_rest();
    assert_eq!(store.counts()[3..], [1, 84]);
}

#[test]
fn a_move_has_no_timeout_but_is_named_and_a_drain_of_its_receiver_ends_it() {
    for is_drained in [false, true] {
        let mut store = rebalancing_store("-");
        store.create("t", &[&[1], &[1]], 400 * MIB);
        join(&mut store, '-');
        store.storage(2).copy_rate = MIB;
        store.storage(2).measuring = Measuring::HidesCopies;
        store.run(60 + 320);
        let text = notes(&store);
        assert!(
            text.contains("to broker 2") && text.contains("`quorate brokers drain 2`"),
            "{text}"
        );

        if is_drained {
            store.drain(2);
        }
        store.run_until_at_rest();
        assert_eq!((store.count(2), store.copy_count), (usize::from(!is_drained), 1));
        assert_eq!(store.status().repair.rebalancing, Default::default());
    }
}

#[test]
fn the_broker_of_a_rack_gets_its_replicas_back_although_a_better_one_keeps_restarting() {
    let mut store = loaded_store("abcab");
    store.kill(3);
    store.run(UNTIL_DEAD);
    store.run_until_at_rest();
    assert_eq!(store.partitions_sharing_racks(), 120);

    store.start(3);
    let flapping = join(&mut store, 'c');
    for _ in 0..6 {
        store.run(30);
        store.kill(flapping);
        store.run(12);
        store.start(flapping);
    }
    assert_eq!((store.partitions_sharing_racks(), store.count(flapping)), (0, 0));
    assert_eq!(store.status().started_moves[MoveReason::Rule.name()], 120);
}

#[test]
fn a_violation_is_removed_and_the_balance_adds_none() {
    let mut store = rebalancing_store("-----");
    (1..=4).for_each(|id| configure(&mut store, id, LABELS_CONFIG, "disk=ssd"));
    store.cluster.create_topic_with_configs(
        "t",
        &[&[1, 2, 3][..]; 12],
        &[(LabelPlacer::POOL_CONFIG, "disk=ssd")],
    );
    configure(&mut store, 1, LABELS_CONFIG, "disk=hdd");
    store.run_until_at_rest();
    assert_eq!((store.counts(), store.copy_count), (vec![0, 12, 12, 12, 0], 12));
}

#[test]
fn no_broker_is_filled_beside_a_drain() {
    let mut store = loaded_store("---");
    for old in 1..=3 {
        join(&mut store, '-');
        store.run(5);
        store.storage(old + 3).copy_rate = 20 * MIB;
        store.drain(old);
        store.run_until(200, |store| store.count(old) == 0);
    }
    store.run_until_at_rest();
    assert_eq!(store.copy_count, 360);
}

#[test]
fn short_lived_topics_cause_few_moves() {
    let mut store = loaded_store("------");
    store.run(60);
    for _ in 0..100 {
        store.cluster.create_topic(placed_topic("brief", 1, 3));
        store.run(5);
        store.cluster.delete_topics(&[(Some("brief"), Uuid::ZERO)]);
    }
    assert_eq!(store.copy_count, 0);
}

#[test]
fn sizes_that_swing_by_a_fifth_come_to_rest() {
    let mut store = rebalancing_store("--");
    store.create("t", &[&[1], &[2]].map(|replicas| &replicas[..]).repeat(20), 2 * GIB);
    let small = store.add_node('-', &[20 * GIB]);
    store.storage(small).copy_rate = GIB;

    let mut counts = Vec::new();
    for bytes in [2 * GIB, 2 * GIB * 6 / 5].repeat(4) {
        store.resize("t", bytes);
        store.run(90);
        counts.push(store.copy_count);
    }
    assert_eq!(counts, [7; 8]);
}

/// Broker 1 has 20 replicas of 2 GiB, and the other brokers have as many empty ones.
fn store_with_large_replicas(brokers: &str) -> Store {
    let mut store = rebalancing_store(brokers);
    store.create("t", &[&[1][..]; 20], 2 * GIB);
    for id in 2..=brokers.len() as i32 {
        store.create(&format!("empty{id}"), &[&[id][..]; 20], 0);
        store.storage(id).copy_rate = 100 * GIB;
    }
    store
}

#[test]
fn a_full_broker_gives_up_only_what_it_must() {
    let mut store = store_with_large_replicas("---");
    store.fill(1, 97);
    store.run(30);
    assert_eq!((store.copy_count, store.space(1).used_percent()), (4, 89));
    assert_eq!(store.status().started_moves[MoveReason::FullDisk.name()], 4);
}

#[test]
fn a_full_broker_waits_for_space_that_is_freed_late_but_not_for_ever() {
    for (free_delay, expected) in [(300, [1, 1]), (1_000_000, [1, 2])] {
        let mut store = store_with_large_replicas("---");
        store.storage(1).free_delay = free_delay;
        store.fill(1, 91);
        let counts = [590, 60].map(|seconds| {
            store.run(seconds);
            store.copy_count
        });
        assert_eq!(counts, expected);
    }
}

#[test]
fn removed_replicas_do_not_count_as_free_once_growing_partitions_have_taken_their_space() {
    let mut store = store_with_large_replicas("---");
    store.fill(1, 91);
    for mebibytes in (2048..3072).step_by(8) {
        store.resize("t", mebibytes * MIB);
        assert!(store.space(1).used_percent() <= 92, "{mebibytes}");
    }
}

#[test]
fn a_full_broker_keeps_its_replicas_if_they_are_tiny_or_it_has_several_directories() {
    let mut store = store_with_large_replicas("---");
    store.resize("t", 100 * MIB);
    store.fill(1, 97);
    let several = store.add_node('-', &[10 * GIB, 100 * GIB]);
    store.run(5);
    store.create("u", &[&[several][..]; 20], 950 * MIB);
    store.run(30);
    assert!(store.status().disks[&NodeId(several)].is_full);
    assert_eq!(store.copy_count, 0);
}

#[test]
fn a_stalled_copy_from_a_full_broker_goes_to_another_receiver_and_not_back() {
    let mut store = store_with_large_replicas("---");
    store.storage(2).copy_rate = 0;
    store.fill(1, 91);
    store.run(330);
    assert_eq!((store.copy_count, store.space(1).used_percent()), (2, 89));
}

#[test]
fn an_operators_move_onto_a_full_broker_is_taken_back() {
    let mut store = store_with_large_replicas("--");
    store.storage(2).copy_rate = GIB / 2;
    store.fill(2, 89);
    assert_eq!(reassign_partition(&mut store.cluster, "t", Some(&[2])), ErrorCode::None);
    store.run(15);
    store.expect("1");
}

#[test]
fn a_broker_that_only_a_copy_has_filled_keeps_its_own_replicas() {
    let mut store = store_with_large_replicas("---");
    store.create("own", &[&[2][..]; 10], 8 * GIB);
    store.resize("t", 4 * GIB);
    store.set("replace.after.ms", "3600000");
    store.storage(2).copy_rate = GIB / 2;
    store.fill(2, 89);
    store.run(5);
    assert_eq!(reassign_partition(&mut store.cluster, "t", Some(&[2])), ErrorCode::None);
    store.run(30);
    assert_eq!((store.counts(), store.replicas("own").contains('3')), (vec![20, 30, 20], false));
}

#[test]
fn a_relief_without_another_receiver_ends_when_its_receiver_dies() {
    let mut store = rebalancing_store("--");
    store.create("t", &[&[1]], 20 * GIB);
    store.storage(2).copy_rate = 0;
    store.fill(1, 95);
    store.run(10);
    assert!(store.cluster.partition("t", 0).is_reassigning());

    store.kill(2);
    store.run(UNTIL_DEAD + 10);
    store.expect("1");
}

#[test]
fn a_partition_of_unknown_size_stays() {
    let mut store = rebalancing_store("-");
    store.storage(1).measuring = Measuring::Unsupported;
    store.kill(1);
    store.start(1);
    store.create("t", &[&[1][..]; 3], 20 * GIB);
    let small = store.add_node('-', &[10 * GIB]);
    store.storage(small).copy_rate = GIB / 4;

    store.run(600);
    assert_eq!(store.copy_count, 0);
}

#[test]
fn a_light_broker_does_not_keep_its_group_from_being_filled() {
    let mut store = rebalancing_store(&"-".repeat(40));
    store.cluster.create_topic(placed_topic("t", 120, 3));
    store.resize("t", MIB);
    let light = join(&mut store, '-');
    store.run(5);
    configure(&mut store, light, WEIGHT_CONFIG, "1");
    let new = join(&mut store, '-');
    store.run_until_at_rest();
    assert_eq!((store.count(light), store.count(new)), (0, 8));
}

#[test]
fn a_panic_of_the_placer_is_reported_and_stops_only_its_topic() {
    let mut store =
        Store::with_plugins(Plugins::default().with_placer(WithRules(|topic, replicas| {
            assert!(
                topic.name() != "broken" || replicas.iter().all(|broker| broker.id.0 == 1),
                "a bug"
            );
            Some(true)
        })));
    store.set("rebalance.enable", "true");
    join(&mut store, '-');
    store.run(5);
    store.create("broken", &[&[1][..]; 10], MIB);
    store.create("t", &[&[1][..]; 4], MIB);
    join(&mut store, '-');
    store.run_until_at_rest();

    assert_eq!(store.counts(), [10, 4]);
    assert!(notes(&store).contains("for broken, it panicked"), "{}", notes(&store));
}

#[test]
fn random_histories_come_to_rest_spread_over_the_racks() {
    check_random_histories(1..=1);
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_random_histories_come_to_rest_spread_over_the_racks_with_more_seeds() {
    check_random_histories(2..=4);
}

fn check_random_histories(seeds: std::ops::RangeInclusive<u64>) {
    for seed in seeds {
        let mut rng = Rng::new(seed);
        let mut store = loaded_store("abc");
        let mut stopped = BTreeSet::new();
        for _ in 0..10 {
            let id = 1 + rng.index(store.nodes.len()) as i32;
            match rng.index(5) {
                0 | 1 => {
                    store.add_node(['a', 'b', 'c'][rng.index(3)], &[(10 + rng.below(90)) * GIB]);
                }
                2 if stopped.is_empty() => {
                    stopped.insert(id);
                    store.kill(id);
                }
                2 => stopped.pop_first().into_iter().for_each(|id| store.start(id)),
                3 => store.cluster.node.fail_over(),
                _ => store.resize("t", (10 + rng.below(40)) * MIB),
            }
            store.run(rng.below(120));
        }

        stopped.into_iter().for_each(|id| store.start(id));
        store.run_until_at_rest();
        assert_eq!(store.partitions_sharing_racks(), 0, "seed {seed}");
    }
}

/// The sizes of the partitions that a broker leads, which are all empty.
fn led_sizes(cluster: &TestController, broker: NodeId) -> Vec<TopicSizes> {
    let replicas = cluster.image().topics().replicas_on(broker);
    let led = replicas.filter(|(_, partition)| partition.leader == Some(broker));
    led.map(|(id, _)| TopicSizes {
        topic_id: id.topic.0,
        partitions: vec![ReplicaSize { index: id.index, ..Default::default() }],
        ..Default::default()
    })
    .collect()
}

/// Sends heartbeats of each broker. A report is limited in size, so the sizes need several.
fn report_disks(cluster: &mut TestController, brokers: i32, has_sizes: bool) {
    for broker in 1..=brokers {
        let led = if has_sizes { led_sizes(cluster, NodeId(broker)) } else { Vec::new() };
        for led in led.chunks(200).chain([&[][..]]) {
            let report = DiskReport {
                total_bytes: 1 << 40,
                free_bytes: 1 << 39,
                metadata_end: cluster.node.end().0,
                led: led.to_vec(),
                ..Default::default()
            };
            let mut request = cluster.heartbeat_request(broker);
            report.add_to(&mut request.unknown_tags);
            cluster.send_heartbeat(request);
        }
    }
}

/// `cargo test --release -p quorate-controller --test scenarios -- --ignored --nocapture million`
#[test]
#[ignore = "it measures time, in a release build"]
#[allow(clippy::disallowed_methods)] // It measures time.
fn one_wrong_partition_among_a_million_is_found_at_little_cost() {
    for (racks, spread) in
        [(&["a", "b", "c"][..], ""), (&["a", "b", "c"], "rack"), (&["a", "b"], "rack:2")]
    {
        let mut cluster = TestController::with_config(|config| {
            config.broker_session_timeout = Duration::from_secs(1_000_000);
            config.replace_after = Some(Duration::from_secs(1));
            config.rebalance = true;
        });
        for (id, rack) in (1..=300).zip(racks.iter().cycle()) {
            let mut request = cluster.registration_request(id);
            request.rack = Some((*rack).to_owned());
            cluster.send_registration(&request);
            cluster.unfence_broker(id);
        }
        for index in 0..1000 {
            let mut topic = placed_topic(&format!("t{index}"), 1000, 3);
            topic.configs = vec![topic_config(LabelPlacer::SPREAD_CONFIG, Some(spread))];
            assert_eq!(cluster.create_topic(topic).error_code, ErrorCode::None);
        }

        // All its replicas are in the first rack. The test cancels its move, and so measures a
        // whole round of the sample.
        cluster.create_assigned_topic("wrong", &[&[1, 7, 13]]);

        let began = cluster.node.now();
        let mut busy = Duration::ZERO;
        let mut longest_step = Duration::ZERO;
        let mut found_at = vec![began];
        for tick in 0.. {
            if tick % 2000 == 0 {
                report_disks(&mut cluster, 300, tick == 2000);
            }
            if tick % 30_000 == 0 {
                let elapsed = cluster.node.now().since(began);
                println!(
                    "{elapsed:.0?}: found {} time(s), busy for {busy:.1?}",
                    found_at.len() - 1
                );
                assert!(elapsed < Duration::from_secs(4 * 3600));
            }

            let step = Instant::now();
            cluster.advance_time(10);
            longest_step = longest_step.max(step.elapsed());
            busy += step.elapsed();

            // The time of a plan passes in the controller too.
            for job in std::mem::take(cluster.node.hold_jobs()) {
                let plan = Instant::now();
                job.run();
                busy += plan.elapsed();
                cluster.node.stall(plan.elapsed());
            }

            if cluster.partition("wrong", 0).is_reassigning() {
                found_at.push(cluster.node.now());
                assert_eq!(reassign_partition(&mut cluster, "wrong", None), ErrorCode::None);
            }
            if found_at.len() == 3 {
                break;
            }
        }

        let share = busy.as_secs_f64() / cluster.node.now().since(began).as_secs_f64();
        let round = found_at[2].since(found_at[1]);
        println!(
            "{} racks, spread {spread:?}: {share:.3} of a core, a round of {round:?}, the longest step {longest_step:?}",
            racks.len()
        );
        assert!(longest_step <= Duration::from_millis(250));
        assert!(racks.len() == 2 || (share <= 0.05 && round <= Duration::from_secs(600)));
    }
}
