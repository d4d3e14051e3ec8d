//! Brokers whose storage cannot be measured, hangs, loses its disk or runs out of space. Each test
//! also checks that no disk overflows.

use quorate_broker::BrokerInput;
use quorate_controller::WaitReason;
use quorate_metadata::balancing::OUT_OF_SPACE_CONFIG;
use quorate_types::{ErrorCode, NodeId};

use crate::marks::set_broker_config;
use crate::reassignment::reassign_partition;
use crate::store::{GIB, MIB, Measuring, Store, UNTIL_DEAD};

const ON_FIRST_THREE: &[i32] = &[1, 2, 3];

/// Four brokers at 77 %.
fn nearly_full_store() -> Store {
    let mut store = Store::new("----");
    let replicas: [&[i32]; 4] = [&[1, 2, 3], &[2, 3, 4], &[3, 4, 1], &[4, 1, 2]];
    store.create("t", &replicas.repeat(8), 77 * GIB / 24);
    store
}

fn leader(store: &Store, topic: &str) -> Option<i32> {
    store.cluster.partition(topic, 0).leader.map(|leader| leader.0)
}

#[test]
fn one_slow_measurement_gives_a_receiver_no_more_room() {
    let mut store = nearly_full_store();
    (1..=4).for_each(|id| store.storage(id).copy_rate = GIB);
    store.kill(1);
    store.run(10);
    (2..=3).for_each(|id| store.storage(id).stall = 4);
    store.run(UNTIL_DEAD + 200);
    assert_eq!(store.counts(), [18, 26, 26, 26]);
}

#[test]
fn a_broker_that_cannot_measure_receives_only_without_a_reserve() {
    for measuring in [Measuring::Unsupported, Measuring::Fails] {
        let mut store = Store::new("----");
        store.create("t", &[ON_FIRST_THREE], GIB);
        store.restart(4, measuring);
        store.drain(1);
        store.run(70);
        assert_eq!((store.copy_count, store.waiting(WaitReason::NoMeasurement)), (0, 1));
        assert_eq!(store.status().silent_brokers, [NodeId(4)]);
        assert!(store.status().repair.blocked[&NodeId(1)].example.contains("broker 4"));

        store.set("disk.reserve.percent", "0");
        store.run(20);
        store.expect("4 2 3");
    }
}

#[test]
fn the_best_receiver_is_awaited_while_it_restarts_or_briefly_cannot_measure() {
    for is_restarted in [true, false] {
        let mut store = Store::new("abcab");
        store.create("t", &[ON_FIRST_THREE; 6], MIB);
        if is_restarted {
            store.kill(4);
            store.run(12);
            store.storage(4).stall = 20;
            store.start(4);
        } else {
            store.storage(4).measuring = Measuring::Fails;
        }
        store.run(4);
        store.drain(1);
        store.run(10);
        assert_eq!(store.copy_count, 0);

        store.storage(4).measuring = Measuring::Works;
        store.run_until(60, |store| store.count(1) == 0);
        assert_eq!(store.partitions_sharing_racks(), 0);
    }
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_copy_of_unknown_size_fills_a_disk_only_once_in_an_hour() {
    let mut store = Store::new("----");
    (1..=4).for_each(|id| store.restart(id, Measuring::OnlyDisk));
    store.storage(4).copy_rate = GIB;
    store.fill(4, 70);
    store.create("t", &[ON_FIRST_THREE], 30 * GIB);
    store.drain(1);
    store.run(3500);
    assert_eq!((store.copy_count, store.waiting(WaitReason::NoRoom)), (1, 1));

    store.storage(4).disk().other_bytes = 0;
    store.run(200);
    store.expect("4 2 3");
}

#[test]
fn a_wiped_broker_keeps_the_room_for_replicas_that_have_no_leader() {
    for fails_over in [false, true] {
        let mut store = Store::new("-----");
        (1..=5).for_each(|id| store.storage(id).copy_rate = GIB);
        store.create("shared", &[&[1, 2][..]; 3], 25 * GIB);
        store.create("t", &[&[3, 4]], 30 * GIB);
        store.fill(5, 80);
        store.set("replace.after.ms", "3600000");
        for id in [2, 1] {
            store.kill(id);
            store.run(12);
        }
        store.drain(3);
        if fails_over {
            store.cluster.node.fail_over();
        }
        store.fill(1, 88);

        store.storage(2).replace_disk();
        store.start(2);
        store.run(100);
        store.start(1);
        store.run(200);
        assert!(store.space(2).used_percent() <= 85, "{:?}", store.counts());
    }
}

#[test]
fn a_copy_that_raises_the_factor_is_paused_but_not_taken_back() {
    let mut store = Store::new("---");
    store.set("rebalance.enable", "true");
    store.create("t", &[&[1, 2]], 2 * GIB);
    assert_eq!(reassign_partition(&mut store.cluster, "t", Some(ON_FIRST_THREE)), ErrorCode::None);
    store.fill(3, 92);
    store.run(20);
    store.expect("1 2 +3");

    store.storage(3).disk().other_bytes = 0;
    store.run(30);
    store.expect("1 2 3");
}

#[test]
fn a_receiver_that_reports_no_growth_is_given_up_after_five_minutes_whatever_the_delay() {
    let mut store = Store::new("----");
    store.set("replace.after.ms", "1800000");
    store.create("t", &[ON_FIRST_THREE; 120], 0);
    store.create("load", &[&[4][..]; 200], 0);
    let new = store.add_node('-', &[100 * GIB]);
    store.storage(new).copy_rate = 0;
    store.run(5);
    store.drain(1);
    store.run(290);
    assert_eq!((store.count(1), store.count(new)), (120, 120));
    store.run_until(30, |store| store.count(1) == 0);
}

#[test]
fn a_large_copy_may_begin_slowly() {
    let mut store = Store::new("abcab");
    store.create("t", &[ON_FIRST_THREE; 2], 10 * GIB);
    store.storage(4).copy_rate = 0;
    store.drain(1);
    store.run(200);
    store.storage(4).copy_rate = GIB;
    store.run(20);
    assert_eq!((store.count(4), store.copy_count), (2, 2));
}

#[test]
fn a_broker_whose_measurement_hangs_is_fenced_once_a_role_waits_and_until_the_call_returns() {
    let mut store = Store::new("---");
    store.create("t", &[ON_FIRST_THREE], MIB);
    store.storage(1).stall = 70;
    store.run(28);
    assert!(!store.is_fenced(1) && store.nodes[&1].warnings.is_empty());

    store.run(20);
    assert_eq!((store.is_fenced(1), leader(&store, "t")), (false, Some(1)));
    assert_eq!(store.status().hung_brokers, [NodeId(1)]);
    assert!(store.nodes[&1].warnings[0].contains("has not returned from `measure`"));

    store.create("new", &[ON_FIRST_THREE], MIB);
    store.run(3);
    assert_eq!((store.is_fenced(1), leader(&store, "t")), (true, Some(2)));

    store.run(28);
    assert!(store.cluster.image().topics().are_all_in_sync());
    assert_eq!(store.status().hung_brokers, []);
}

#[test]
fn a_topic_that_hangs_all_storages_fences_no_broker() {
    let mut store = Store::new("---");
    store.create("older", &[ON_FIRST_THREE; 24], MIB);
    (1..=3).for_each(|id| store.storage(id).hangs_in_assign = true);
    store.create("t", &[ON_FIRST_THREE], MIB);
    store.run(10 * UNTIL_DEAD);
    assert_eq!((1..=3).filter(|id| store.is_fenced(*id)).count(), 0);
    assert_eq!(store.status().hung_brokers.len(), 3);
}

#[test]
fn a_hung_broker_that_cannot_be_fenced_is_not_elected_and_holds_up_no_shutdown() {
    let mut store = Store::new("---");
    store.create("t", &[ON_FIRST_THREE], MIB);
    store.create("single", &[&[2]], MIB);
    store.storage(2).stall = 1000;
    store.run(35);

    let now = store.cluster.node.now();
    let first = store.nodes.get_mut(&1).unwrap().broker.as_mut().unwrap();
    first.handle(now, BrokerInput::BeginControlledShutdown);
    store.run(5);
    assert_eq!((store.is_fenced(1), store.is_fenced(2)), (true, false));
    assert_eq!((leader(&store, "t"), leader(&store, "single")), (Some(3), Some(2)));
}

#[test]
fn a_leader_that_is_out_of_space_hands_over_to_a_replica_that_has_room() {
    let mut store = Store::new("---");
    store.set("replace.after.ms", "0");
    store.set("disk.reserve.percent", "0");
    store.set("paused", "true");
    store.create("moving", &[&[1, 3]], MIB);
    store.create("t", &[ON_FIRST_THREE], MIB);
    store.storage(2).copy_rate = 0;
    reassign_partition(&mut store.cluster, "moving", Some(&[2, 3]));
    for id in [2, 1] {
        store.storage(id).disk().other_bytes = 99 * GIB;
        store.run(2);
    }
    assert_eq!(["t", "moving"].map(|topic| leader(&store, topic)), [Some(3); 2]);
    let error = set_broker_config(&mut store.cluster, "1", OUT_OF_SPACE_CONFIG, None);
    assert_eq!(error, ErrorCode::InvalidConfig);

    // The periodic election of preferred leaders runs meanwhile.
    store.storage(2).disk().other_bytes = 0;
    store.run(320);
    assert_eq!(leader(&store, "t"), Some(3));
    assert!(store.cluster.image().brokers_out_of_space().eq([NodeId(1)]));
}
