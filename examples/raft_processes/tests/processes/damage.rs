//! A changed byte in the storage's file never changes or removes a synced batch silently.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use bytes::Bytes;
use quorate_raft::{RaftBatch, RaftStorage};
use quorate_types::{Epoch, Offset};
use raft_processes::encoding::decode;
use raft_processes::storage::RedbStorage;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use tempfile::TempDir;

const LAST_PAYLOAD: &[u8] = b"the last synced batch";

fn batches() -> [RaftBatch<Bytes>; 2] {
    [(0, &b"an earlier batch"[..]), (1, LAST_PAYLOAD)]
        .map(|(base, payload)| RaftBatch::data(Offset(base), 1, Epoch(1), payload.into()))
}

/// A storage that has synced each of the batches, and its file.
fn write_batches(directory: &TempDir) -> Result<(RedbStorage, PathBuf)> {
    let file = directory.path().join("raft.redb");
    let mut storage = RedbStorage::open(&file)?;
    for batch in batches() {
        storage.append(&[batch])?;
        storage.sync()?;
    }
    Ok((storage, file))
}

fn read_last_batch(storage: Result<RedbStorage>) -> Result<Option<RaftBatch<Bytes>>> {
    storage?.read_batch(Offset(1))
}

/// Writes `bytes` into the file, with one changed byte in each copy of the last payload.
fn damage_last_payload(file: &Path, mut bytes: Vec<u8>) -> Result<()> {
    while let Some(at) = bytes.windows(LAST_PAYLOAD.len()).position(|part| part == LAST_PAYLOAD) {
        bytes[at] ^= 1;
    }
    Ok(fs::write(file, bytes)?)
}

#[test]
fn a_batch_that_was_damaged_after_a_stop_or_a_kill_is_an_error() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (storage, file) = write_batches(&directory)?;
    let killed = fs::read(&file)?;
    drop(storage);

    let mut results = Vec::new();
    for bytes in [fs::read(&file)?, killed] {
        damage_last_payload(&file, bytes)?;
        results.push(read_last_batch(RedbStorage::open_copy(&file)));
        results.push(read_last_batch(RedbStorage::open(&file)));
    }
    assert!(results.iter().all(Result::is_err), "{results:?}");
    Ok(())
}

#[test]
fn a_batch_that_is_damaged_while_the_node_runs_is_an_error() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (storage, file) = write_batches(&directory)?;
    drop(storage);

    let storage = RedbStorage::open(&file);
    damage_last_payload(&file, fs::read(&file)?)?;
    let error = read_last_batch(storage).unwrap_err();
    assert!(error.to_string().contains("batch at offset 1 is damaged"), "{error}");
    Ok(())
}

/// One bit after the magic number selects the latest of redb's two commits, and has no checksum.
#[test]
fn damage_in_the_header_does_not_undo_the_last_sync() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (storage, file) = write_batches(&directory)?;
    let killed = fs::read(&file)?;
    drop(storage);

    let flags = (0..8).map(|bit| (9, 1 << bit));
    let commit_slots = (64..320).step_by(16).map(|position| (position, 1));
    for (position, mask) in flags.chain(commit_slots) {
        let mut bytes = killed.clone();
        bytes[position] ^= mask;
        fs::write(&file, bytes)?;
        if let Ok(found) = read_last_batch(RedbStorage::open_copy(&file)) {
            assert_eq!(found.as_ref(), batches().last(), "byte {position}, mask {mask}");
        }
    }
    Ok(())
}

#[test]
fn a_file_of_version_0_3_opens_with_its_checksums() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("raft.redb");
    fs::write(&file, include_bytes!("../formats/0.3/raft.redb"))?;

    let mut storage = RedbStorage::open(&file)?;
    assert_eq!(storage.read_election()?.as_deref(), Some(&b"election"[..]));
    assert_eq!(storage.read_snapshot()?.as_deref(), Some(&b"snapshot"[..]));
    for batch in batches() {
        assert_eq!(storage.read_batch(batch.base)?, Some(batch));
    }
    Ok(())
}

#[test]
fn a_file_of_version_0_2_opens_and_stays_readable_for_that_version() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("raft.redb");
    fs::write(&file, include_bytes!("../formats/0.2/raft.redb"))?;

    let mut storage = RedbStorage::open(&file)?;
    assert_eq!(storage.read_election()?.as_deref(), Some(&b"election"[..]));
    assert_eq!(storage.read_snapshot()?.as_deref(), Some(&b"snapshot"[..]));
    let new = RaftBatch::data(Offset(2), 1, Epoch(2), Bytes::from("new"));
    storage.append(std::slice::from_ref(&new))?;
    storage.sync()?;
    for batch in batches().iter().chain([&new]) {
        assert_eq!(storage.read_batch(batch.base)?.as_ref(), Some(batch));
    }
    drop(storage);

    // Version 0.2 decodes the whole value.
    let database = Database::open(&file)?;
    let log = database.begin_read()?.open_table(TableDefinition::<i64, &[u8]>::new("log"))?;
    assert_eq!(decode::<RaftBatch<Bytes>>(log.get(2)?.unwrap().value())?, new);
    Ok(())
}
