//! The order of the sources of the durability settings, and their odd values.

use std::collections::BTreeMap;

use quorate_metadata::__private::Durability;
use quorate_metadata::{ConfigKind, MetadataImage};
use quorate_protocol::records::ConfigRecord;
use quorate_types::NodeId;

use crate::common::*;

/// The values of the topic `t`, of broker 1, of the cluster and of the file. `-` is no value.
fn settings(key: &str, values: [&str; 4]) -> (MetadataImage, BTreeMap<String, String>) {
    let resources = [(ConfigKind::TOPIC, "t"), (ConfigKind::BROKER, "1"), (ConfigKind::BROKER, "")];
    let stored = resources.into_iter().zip(values).filter(|(_, value)| *value != "-");
    let records = stored.map(|((kind, name), value)| {
        let value = Some(value.to_owned());
        ConfigRecord {
            resource_type: kind.0,
            resource_name: name.into(),
            name: key.into(),
            value,
            ..Default::default()
        }
        .into()
    });
    let file = (values[3] != "-").then(|| (key.to_owned(), values[3].to_owned()));
    (image([topic("t", 1)].into_iter().chain(records)), file.into_iter().collect())
}

#[test]
fn the_first_valid_minimum_isr_counts() {
    for (values, on_node, stored) in [
        (["5", "4", "3", "2"], Some(5), Some(5)),
        (["-", "4", "3", "2"], Some(4), Some(3)),
        (["-", "-", "3", "2"], Some(3), Some(3)),
        (["-", "-", "-", " 2 "], Some(2), None),
        (["0", "two", "+3", "2"], Some(3), Some(3)),
        // Java reads the digits of every script.
        (["٢", "-", "1", "-"], Some(2), Some(2)),
        (["-"; 4], None, None),
    ] {
        let (image, file) = settings("min.insync.replicas", values);
        let plain = Durability::new(&image);
        let of_node = plain.of_node(NodeId(1)).with_static_configs(&file);
        assert_eq!(
            [of_node, plain].map(|view| view.min_isr(Some("t"))),
            [on_node, stored],
            "{values:?}"
        );
    }
}

#[test]
fn only_an_exact_true_allows_unclean_elections() {
    for (values, expected) in [
        (["TRUE", "-", "false", "-"], true),
        (["true ", "-", "true", "-"], false),
        (["yes", "-", "true", "-"], true),
        (["-", "false", "true", "true"], false),
        (["-", "-", "-", "true"], true),
        (["-"; 4], false),
    ] {
        let (image, file) = settings("unclean.leader.election.enable", values);
        let of_node = Durability::new(&image).of_node(NodeId(1)).with_static_configs(&file);
        assert_eq!(of_node.allows_unclean_election("t"), expected, "{values:?}");
    }
}
