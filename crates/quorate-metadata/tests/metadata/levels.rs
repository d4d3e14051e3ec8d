//! What depends on `metadata.version`, and on the level of a user's program.

use std::collections::BTreeMap;

use quorate_metadata::{
    Delta, Features, InvalidRecordKind, MetadataVersion, ProgramLevelError, ProgramLevels,
};
use quorate_protocol::records::*;
use quorate_types::VersionRange;

use crate::common::*;

/// The first version for which the condition holds.
fn first_version(condition: impl Fn(MetadataVersion) -> bool) -> String {
    let mut versions = (0..100).filter_map(MetadataVersion::from_level);
    versions.find(|version| condition(*version)).unwrap().to_string()
}

#[test]
fn each_capability_begins_at_the_same_version_as_in_kafka() {
    assert_eq!(first_version(MetadataVersion::has_scram), "3.5-IV2");
    assert_eq!(first_version(|version| !version.bumps_leader_epoch_on_shrink()), "3.6-IV0");
    assert_eq!(first_version(MetadataVersion::has_transactions), "3.6-IV1");
    assert_eq!(first_version(MetadataVersion::has_delegation_tokens), "3.6-IV2");
    assert_eq!(first_version(MetadataVersion::has_controller_registration), "3.7-IV0");
    assert_eq!(first_version(MetadataVersion::has_elr), "4.0-IV1");
    assert_eq!(first_version(MetadataVersion::has_network_acls), "4.4-IV1");
}

#[test]
fn each_version_of_a_record_begins_at_the_same_level_as_in_kafka() {
    let cases: [(MetadataRecord, &[_]); 3] = [
        (broker(1, 1).into(), &[(1, "3.3-IV3"), (2, "3.4-IV0"), (3, "3.7-IV2"), (4, "4.3-IV0")]),
        (partition(1, 0, &[1], 1).into(), &[(0, "3.3-IV3"), (1, "3.7-IV2"), (2, "4.0-IV1")]),
        (change(1, 0).into(), &[(0, "3.3-IV3"), (1, "3.7-IV2"), (2, "4.0-IV1")]),
    ];
    for (record, versions) in cases {
        for (version, first) in versions {
            assert_eq!(
                first_version(|level| level.versioned(record.clone()).version == *version),
                *first
            );
        }
    }
}

#[test]
fn a_delta_has_the_metadata_version_only_if_it_has_changed() {
    let [old, new] = [20, 25].map(|level| image([feature(MetadataVersion::FEATURE, level)]));
    assert!(old.features().has_metadata_version() && !image([]).features().has_metadata_version());
    assert_eq!(Delta::new(old.clone(), old.clone()).metadata_version(), None);

    let (before, after) = Delta::new(old, new).metadata_version().unwrap();
    assert_eq!((before.level(), after.level()), (20, 25));
}

#[test]
fn the_level_of_a_program_is_never_lowered() {
    let mut image = image([feature(Features::PROGRAM, 3), feature(Features::PROGRAM, 3)]);
    assert_eq!(
        apply(&mut image, feature(Features::PROGRAM, 2)),
        Err(InvalidRecordKind::ProgramLevelLowered)
    );
    assert_eq!(image.program_level(), 3);
}

fn controller_with(feature: &str) -> MetadataRecord {
    let feature = Feature {
        name: feature.into(),
        min_supported_version: 1,
        max_supported_version: 2,
        ..Default::default()
    };
    RegisterControllerRecord { controller_id: 9, features: vec![feature], ..Default::default() }
        .into()
}

#[test]
fn a_node_is_too_new_only_when_it_has_caught_up_and_the_first_level_is_decided() {
    let supported = ProgramLevels::new(2..=3);
    let too_new = Err(ProgramLevelError::NodeTooNew { level: 1, supported });

    for (records, has_manager, expected) in [
        (vec![], false, Ok(())),
        (vec![controller_with(Features::TABLES)], true, Ok(())),
        (vec![controller_with(Features::ELR)], false, too_new),
        (vec![feature(Features::TABLES, 1)], true, too_new),
        (vec![feature(Features::TABLES, 1), feature(Features::PROGRAM, 2)], true, Ok(())),
    ] {
        let image = image(records.clone());
        assert_eq!(image.has_manager(), has_manager, "{records:?}");
        assert_eq!(supported.check(&image, true), expected, "{records:?}");
        assert_eq!(supported.check(&image, false), Ok(()), "{records:?}");
    }
}

#[test]
fn a_node_lists_its_program_levels_unless_they_are_the_default() {
    for (max, listed, text) in [(1, 0, "level 1"), (2, 1, "levels 1-2")] {
        let mut features = BTreeMap::new();
        ProgramLevels::new(1..=max).add_to(&mut features);
        assert_eq!(features.len(), listed);
        assert_eq!(ProgramLevels::of(&features).to_string(), text);
    }
}

#[test]
fn an_unlisted_feature_has_level_zero_but_an_unlisted_program_has_level_one() {
    let unfenced = RegisterBrokerRecord { fenced: false, ..broker(1, 1) };
    let image = image([
        unfenced.into(),
        worker(2, Default::default()).into(),
        controller_with(Features::ELR),
    ]);
    let nodes = Vec::from_iter(image.node_features());
    assert_eq!(
        Vec::from_iter(nodes.iter().map(ToString::to_string)),
        ["controller 9", "broker 1", "fenced worker 2"]
    );

    assert_eq!(nodes[0].range(Features::ELR), VersionRange { min: 1, max: 2 });
    assert_eq!(nodes[1].range(Features::ELR), VersionRange { min: 0, max: 0 });
    assert_eq!(nodes[1].range(Features::PROGRAM), VersionRange { min: 1, max: 1 });
}
