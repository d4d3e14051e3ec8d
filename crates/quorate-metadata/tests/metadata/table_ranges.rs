//! Ranges and prefixes of a table's keys select what they select in a `BTreeMap`.

use std::collections::BTreeSet;
use std::ops::{Bound, RangeBounds};

use proptest::prelude::*;
use quorate_metadata::{Features, MetadataImage, MetadataVersion, Table};

use crate::common::{feature, image};

const NAMES: Table<String, u8> = Table::new("b");

/// Most characters lie around the quote and the backslash, or need an escape in JSON.
const KEY: &str = r##"[\x01\n !"#1A\[\\\]aé]{0,3}"##;

/// The keys, between two other tables with the same keys.
fn image_with(keys: &BTreeSet<String>) -> MetadataImage {
    let tables = [Table::new("a"), NAMES, Table::new("b2")];
    let entries = tables.iter().flat_map(|table| keys.iter().map(move |key| (table, key)));
    let records = entries.map(|(table, key)| table.put_record(None, key, &0).unwrap().into());
    let version = feature(MetadataVersion::FEATURE, MetadataVersion::LATEST.level());
    image([version, feature(Features::TABLES, 1)].into_iter().chain(records))
}

fn sorted_keys<E: std::fmt::Debug>(
    entries: impl Iterator<Item = Result<(String, u8), E>>,
) -> Vec<String> {
    let mut keys = Vec::from_iter(entries.map(|entry| entry.unwrap().0));
    keys.sort();
    keys
}

fn bound() -> impl Strategy<Value = Bound<String>> {
    prop_oneof![
        KEY.prop_map(Bound::Included),
        KEY.prop_map(Bound::Excluded),
        Just(Bound::Unbounded)
    ]
}

proptest! {
    #[test]
    fn a_range_has_each_of_its_keys_once(keys in prop::collection::btree_set(KEY, 0..200), start in bound(), end in bound()) {
        let range = (start.as_ref().map(String::as_str), end.as_ref().map(String::as_str));
        let expected = Vec::from_iter(keys.iter().filter(|key| RangeBounds::<str>::contains(&range, key.as_str())).cloned());
        prop_assert_eq!(sorted_keys(NAMES.range(&image_with(&keys), range)), expected);
    }

    #[test]
    fn a_prefix_has_each_of_its_keys_once(keys in prop::collection::btree_set(KEY, 0..200), prefix in KEY) {
        let expected = Vec::from_iter(keys.iter().filter(|key| key.starts_with(&prefix)).cloned());
        prop_assert_eq!(sorted_keys(NAMES.with_prefix(&image_with(&keys), &prefix)), expected);
    }

    #[test]
    fn plain_keys_come_in_their_order(keys in prop::collection::btree_set("[1/Aaé]{0,3}", 0..50), end in "[1/Aaé]{0,3}") {
        let image = image_with(&keys);
        let found = Vec::from_iter(NAMES.range(&image, ..end.as_str()).map(|entry| entry.unwrap().0));
        prop_assert_eq!(found, Vec::from_iter(keys.range(..end.clone()).cloned()));
    }
}
