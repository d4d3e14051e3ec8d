//! Users' tables: the rules of their record, and their types.

use std::collections::BTreeMap;

use quorate_metadata::{
    Change, Delta, Features, ImageSection, InvalidRecordKind, MetadataImage, Table, TableError,
};

use crate::common::*;

const SIZES: Table<String, u32> = Table::new("sizes");

fn image_with_tables() -> MetadataImage {
    image([feature(Features::TABLES, 1), topic("a", 1), topic("b", 2)])
}

fn size(n: Option<u8>, key: &str, value: u32) -> quorate_protocol::records::MetadataRecord {
    SIZES.put_record(n.map(id), key, &value).unwrap().into()
}

#[test]
fn an_entry_needs_the_feature_which_cannot_be_lowered() {
    let refused = apply(&mut MetadataImage::default(), size(None, "k", 1));
    assert_eq!(refused, Err(InvalidRecordKind::TablesNotFinalized));

    let mut image = image_with_tables();
    let refused = apply(&mut image, feature(Features::TABLES, 0));
    assert_eq!(refused, Err(InvalidRecordKind::TablesLowered));
    assert_eq!(image, image_with_tables());
}

#[test]
fn an_entry_of_an_unknown_topic_changes_nothing() {
    let before = image_after(&image_with_tables(), [size(Some(1), "k", 1)]);
    let mut image = before.clone();
    let refused = apply(&mut image, size(Some(3), "k", 2));
    assert_eq!(refused, Err(InvalidRecordKind::UnknownTopic(id(3))));
    assert_eq!(image, before);
}

#[test]
fn a_deleted_topic_takes_only_its_own_entries_with_it() {
    let entries = [
        size(Some(1), "own", 1),
        size(Some(2), "other", 2),
        size(Some(1), "moved", 3),
        size(Some(2), "moved", 3),
        size(Some(1), "released", 4),
        size(None, "released", 4),
    ];
    let before = image_after(&image_with_tables(), entries);
    let after = image_after(&before, [remove_topic(1), topic("a", 3)]);

    let changes: Vec<_> = Delta::new(before, after).table(SIZES).collect();
    assert_eq!(changes, [Ok(Change { key: "own".to_owned(), before: Some(1), after: None })]);
}

#[test]
fn a_delta_shows_only_entries_that_differ() {
    let before = image_after(&image_with_tables(), [size(None, "k", 1)]);
    let missing = SIZES.remove_record("missing").unwrap().into();
    let same = image_after(&before, [size(None, "k", 1), missing]);
    assert!(Delta::new(before.clone(), same).is_empty());

    let after = image_after(&before, [table_entry("sizes2", 0, "\"k\"", Some("2"))]);
    let delta = Delta::new(before, after);
    assert_eq!(delta.sections().collect::<Vec<_>>(), [ImageSection::Tables]);
    assert_eq!((delta.tables().count(), delta.table(SIZES).count()), (1, 0));
}

#[test]
fn an_entry_of_another_type_is_an_error_and_can_be_removed() {
    let entries = [table_entry("sizes", 0, "\"a\"", Some("\"large\"")), size(None, "b", 2)];
    let image = image_after(&image_with_tables(), entries);

    let error = SIZES.get(&image, "a").unwrap_err();
    assert!(error.to_string().starts_with("entry \"a\" of table sizes cannot be decoded: "));
    let all: Vec<_> = SIZES.iter(&image).collect();
    assert_eq!(all, [Err(error.clone()), Ok(("b".to_owned(), 2))]);
    let delta = Delta::new(image_with_tables(), image.clone());
    assert_eq!(delta.table(SIZES).map(Result::err).collect::<Vec<_>>(), [Some(error), None]);

    let image = image_after(&image, [SIZES.remove_record("a").unwrap().into()]);
    assert_eq!(SIZES.get(&image, "a"), Ok(None));
}

#[test]
fn an_entry_that_is_too_large_or_could_not_be_read_is_not_written() {
    let is_refused = |result| matches!(result, Err(TableError::Unwritable { .. }));

    // Each has two quotes in addition.
    let texts: Table<String, String> = Table::new("texts");
    let key = "k".repeat(4094);
    let value = "v".repeat(1024 * 1024 - 2);
    assert!(texts.put_record(None, &key, &value).is_ok());
    assert!(is_refused(texts.put_record(None, &format!("{key}k"), &value)));
    assert!(is_refused(texts.put_record(None, &key, &format!("{value}v"))));

    assert!(is_refused(Table::<u8, f64>::new("loads").put_record(None, &1, &f64::NAN)));
    let pairs = BTreeMap::from([((1, 2), 3)]);
    let table: Table<u8, BTreeMap<(u8, u8), u8>> = Table::new("pairs");
    assert!(is_refused(table.put_record(None, &1, &pairs)));
}

#[test]
fn keys_and_values_are_stored_as_json() {
    let loads: Table<(String, u8), f64> = Table::new("loads");
    let key = ("books".to_owned(), 7);
    let load = 0.1 + 0.2;
    let record = loads.put_record(None, &key, &load).unwrap();
    assert_eq!(record.key, r#"["books",7]"#);

    let image = reload_from_snapshot(&image_after(&image_with_tables(), [record.into()])).unwrap();
    assert_eq!(loads.get(&image, &key), Ok(Some(load)));
}
