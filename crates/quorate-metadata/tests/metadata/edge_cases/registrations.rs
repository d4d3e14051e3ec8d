//! The registrations of brokers and controllers.

use quorate_metadata::{Delta, MetadataImage, MetadataVersion};
use quorate_protocol::records::*;
use quorate_types::{DirectoryId, NodeId};

use crate::common::*;

fn broker_change() -> BrokerRegistrationChangeRecord {
    BrokerRegistrationChangeRecord { broker_id: 1, broker_epoch: 1, ..Default::default() }
}

#[test]
fn each_field_of_a_registration_is_in_the_delta_and_in_a_snapshot() {
    let before = image([feature(MetadataVersion::FEATURE, 30), broker(1, 1).into()]);
    for record in [
        broker(1, 2),
        worker(1, Default::default()),
        RegisterBrokerRecord { incarnation_id: id(1).0, ..broker(1, 1) },
        RegisterBrokerRecord { end_points: vec![listener("A", 1)], ..broker(1, 1) },
        RegisterBrokerRecord { features: vec![Default::default()], ..broker(1, 1) },
        RegisterBrokerRecord { rack: Some("a".into()), ..broker(1, 1) },
        RegisterBrokerRecord { is_migrating_zk_broker: true, ..broker(1, 1) },
        RegisterBrokerRecord { log_dirs: vec![id(1).0], ..broker(1, 1) },
        RegisterBrokerRecord { cordoned_log_dirs: Some(vec![id(1).0]), ..broker(1, 1) },
    ] {
        let after = image_after(&before, [record.clone().into()]);
        assert_eq!(reload_from_snapshot(&after).unwrap(), after);
        assert_eq!(Delta::new(before.clone(), after).brokers().count(), 1, "{record:?}");
    }
}

#[test]
fn a_broker_is_active_from_its_unfencing_until_its_controlled_shutdown() {
    let is_active = |image: &MetadataImage| image.broker(NodeId(1)).unwrap().is_active();
    let mut image = image([broker(1, 1).into()]);
    assert!(!is_active(&image));

    apply(&mut image, BrokerRegistrationChangeRecord { fenced: -1, ..broker_change() }).unwrap();
    assert!(is_active(&image));

    apply(
        &mut image,
        BrokerRegistrationChangeRecord { in_controlled_shutdown: 1, ..broker_change() },
    )
    .unwrap();
    assert!(!is_active(&image));
}

#[test]
fn a_broker_gets_replicas_while_it_has_an_online_directory_that_is_not_cordoned() {
    let [first, second] = [id(1).0, id(2).0];
    let mut image = image([broker(1, 1).into()]);

    // A broker without directories is older than KIP-858.
    for (log_dirs, cordoned, is_first_online, is_placeable) in [
        (vec![], vec![], true, true),
        (vec![first, second], vec![second, first], true, false),
        (vec![first, second], vec![second], true, true),
        (vec![second], vec![second], false, false),
    ] {
        let cordoned_log_dirs = Some(cordoned.clone());
        apply(
            &mut image,
            BrokerRegistrationChangeRecord { log_dirs, cordoned_log_dirs, ..broker_change() },
        )
        .unwrap();

        let broker = image.broker(NodeId(1)).unwrap();
        assert_eq!(broker.is_placeable(), is_placeable, "{broker:?}");
        assert_eq!(broker.has_online_dir(DirectoryId(first)), is_first_online, "{broker:?}");
        assert!(broker.has_online_dir(DirectoryId::UNASSIGNED));
        assert!(!broker.has_online_dir(DirectoryId::LOST));
        assert!(broker.has_same_cordoned_dirs(&cordoned));
        assert!(!broker.has_same_cordoned_dirs(&[first]));
    }
}

#[test]
fn endpoints_are_found_by_the_name_of_their_listener() {
    let end_points = vec![listener("A", 1), listener("B", 2)];
    let after = image([
        RegisterBrokerRecord { end_points: end_points.clone(), ..broker(1, 1) }.into(),
        RegisterControllerRecord { controller_id: 9, end_points, ..Default::default() }.into(),
    ]);

    assert_eq!(after.broker(NodeId(1)).unwrap().endpoint("B").unwrap().port, 2);
    assert_eq!(after.controller(NodeId(9)).unwrap().endpoint("B").unwrap().port, 2);
    assert!(Delta::new(image([]), after).controllers().map(|change| change.key).eq([NodeId(9)]));
}
