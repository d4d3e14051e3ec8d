//! The labels, weights and marks of brokers, and the settings of the balancer.

use std::time::Duration;

use quorate_metadata::balancing::*;
use quorate_protocol::extensions::{BrokerLabels, WorkerRegistration};
use quorate_protocol::records::{PartitionRecord, RegisterBrokerRecord};
use quorate_types::NodeId;

use crate::common::*;

#[test]
fn each_key_accepts_only_its_own_values_at_its_own_level() {
    let longest_labels = format!("a={}", "b".repeat(4094));
    let too_long_labels = format!("{longest_labels}b");
    let one = Some(NodeId(1));
    let cases: [(_, _, &[&str], &[&str]); 11] = [
        (
            one,
            LABELS_CONFIG,
            &["", " a = b ,, c=d", &longest_labels],
            &["a", "=b", "a=", "a=b=c", "a=b\nc", "a=b,a=c", &too_long_labels],
        ),
        (one, WEIGHT_CONFIG, &["1", " 1000000 "], &["0", "1000001", "many"]),
        (one, MARK_CONFIG, &["drain", " demote "], &["", "stop"]),
        (
            one,
            REGISTERED_ADDRESS_CONFIG,
            &["host:1", &"a".repeat(1024)],
            &["", "0.0.0.0:1", &"a".repeat(1025)],
        ),
        (None, PAUSED_CONFIG, &["TRUE", "false"], &["1"]),
        (None, "quorate.balancer.interval.ms", &["10", "86400000"], &["9", "86400001"]),
        (None, "quorate.balancer.moves.max", &["1", "10000"], &["0", "10001"]),
        (
            None,
            "quorate.balancer.replace.after.ms",
            &["0", "1000", "86400000"],
            &["999", "86400001", "-1"],
        ),
        (None, "quorate.balancer.copy.timeout.ms", &["1000", "86400000"], &["0", "999"]),
        (None, "quorate.balancer.receiver.copies.max", &["1"], &["0"]),
        (None, "quorate.balancer.unknown", &[], &["1"]),
    ];

    for (level, key, valid, invalid) in cases {
        assert!(is_balancing_config(key));
        for value in valid {
            assert_eq!(check_config(level, key, value), Ok(()), "{key}={value}");
            assert!(check_config(level.xor(one), key, value).is_err(), "{key} at the other level");
        }
        for value in invalid {
            assert!(check_config(level, key, value).is_err(), "{key}={value}");
        }
    }

    assert!(!is_balancing_config("num.io.threads"));
    assert_eq!(check_config(None, "num.io.threads", "many"), Ok(()));
}

#[test]
fn valid_values_of_an_operator_override_the_registered_values() {
    assert!(registered_configs(BrokerLabels::default()).iter().all(|(_, value)| value.is_none()));
    let own = BrokerLabels {
        labels: Some("disk=ssd,zone=a".into()),
        weight: 7,
        address: "host:1".into(),
        ..Default::default()
    };
    let registered =
        image(registered_configs(own).map(|(key, value)| broker_config("1", key, &value.unwrap())));
    assert!(!registered.has_operator_settings(NodeId(1)));
    assert_eq!(registered.advertised_address(NodeId(1)), Some("host:1"));

    for (labels, weight, expected) in
        [("zone=b", "9", ("disk=ssd,zone=b", 9)), ("zone", "0", ("disk=ssd,zone=a", 7))]
    {
        let image = image_after(
            &registered,
            [broker_config("1", LABELS_CONFIG, labels), broker_config("1", WEIGHT_CONFIG, weight)],
        );
        let settings = image.broker_settings(NodeId(1));
        assert_eq!((&*format_labels(&settings.labels), settings.weight), expected);
        assert!(image.has_operator_settings(NodeId(1)));
    }
}

#[test]
fn a_node_without_an_address_of_its_own_is_shown_by_its_first_listener() {
    for (address, expected) in [("own:1", "own:1"), ("", "host:9092")] {
        let node = RegisterBrokerRecord {
            end_points: vec![listener("A", 9092), listener("B", 9093)],
            ..worker(1, WorkerRegistration { address: address.into(), ..Default::default() })
        };
        assert_eq!(image([node.into()]).display_address(NodeId(1)).unwrap(), expected);
    }
}

#[test]
fn a_mark_counts_only_under_the_exact_id_of_a_registered_broker() {
    let marks =
        ["1", "02", "3"].map(|id| broker_config(id, MARK_CONFIG, &BrokerMark::Drain.to_string()));
    let image = image_after(&image(marks), [broker(1, 1).into(), broker(2, 2).into()]);

    assert_eq!(Vec::from_iter(image.marked_brokers()), [(NodeId(1), BrokerMark::Drain)]);
    assert_eq!([1, 2].map(|id| image.broker_mark(NodeId(id))), [Some(BrokerMark::Drain), None]);
}

#[test]
fn a_demotion_ends_with_the_last_leader_and_a_drain_with_the_last_replica() {
    let moving = PartitionRecord { removing_replicas: vec![2], ..partition(1, 0, &[1, 2], 1) };
    let image = image([topic("a", 1), moving.into()]);

    for (id, moving, is_done) in
        [(1, 0, [false, false]), (2, 1, [true, false]), (3, 0, [true, true])]
    {
        let progress = image.drain_progress(NodeId(id));
        assert_eq!(progress.moving, moving);
        assert_eq!(
            [BrokerMark::Demote, BrokerMark::Drain].map(|mark| progress.is_done(mark)),
            is_done
        );
    }
}

#[test]
fn each_key_of_the_balancer_sets_its_own_field() {
    let values = [
        ("paused", "true"),
        ("interval.ms", "11"),
        ("fill.delay.ms", "12"),
        ("leader.return.delay.ms", "13"),
        ("moves.max", "1"),
        ("worker.moves.max", "2"),
        ("leader.moves.max", "3"),
        ("leader.return.enable", "true"),
    ];
    let records =
        values.map(|(name, value)| broker_config("", &format!("quorate.balancer.{name}"), value));
    let settings = image(records).balancer_settings();

    assert!(settings.is_paused && settings.returns_leaders);
    assert_eq!(
        [settings.interval, settings.fill_delay, settings.leader_return_delay],
        [11, 12, 13].map(Duration::from_millis)
    );
    assert_eq!(
        [settings.max_moves, settings.max_worker_moves, settings.max_leader_moves],
        [1, 2, 3]
    );
}
