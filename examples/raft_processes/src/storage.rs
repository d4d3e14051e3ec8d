//! Raft's durable state in redb. A transaction collects the changes, and `sync` commits it.
//!
//! A node that forgets or alters a batch can make the quorum lose committed records, so damage must
//! be an error. By default, redb returns damaged bytes or undoes a damaged commit. So this storage
//! checks the whole file when it opens it, commits twice, and gives each batch a checksum. The
//! election state and the snapshot have checksums of their own.

use std::fs::File;
use std::ops::Bound::Unbounded;
use std::path::{self, Path};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quorate_raft::{RaftBatch, RaftStorage};
use quorate_types::Offset;
use redb::backends::{FileBackend, InMemoryBackend};
use redb::{Builder, Database, ReadableTable, StorageBackend, TableDefinition, WriteTransaction};

use crate::encoding::{decode, encode};

const LOG: TableDefinition<i64, &[u8]> = TableDefinition::new("log");
const VALUES: TableDefinition<&str, &[u8]> = TableDefinition::new("values");

/// The first byte of a CBOR tag with a number of four bytes. That number is the batch's checksum.
const CHECKSUM_TAG: u8 = 0xda;

/// Collects all writes in one transaction, which `sync` commits.
pub struct RedbStorage {
    // Fields are dropped in this order, and the database waits for its transaction.
    transaction: Option<WriteTransaction>,
    database: Database,
}

impl RedbStorage {
    /// Opens the database, or creates an empty one.
    pub fn open(file: &Path) -> Result<RedbStorage> {
        let database =
            builder().create(file).with_context(|| format!("cannot open {}", file.display()))?;

        // A power failure could otherwise remove a new file, with the votes in it.
        if cfg!(unix)
            && let Some(directory) = path::absolute(file)?.parent()
        {
            File::open(directory)?.sync_all()?;
        }
        Ok(RedbStorage { transaction: Some(database.begin_write()?), database })
    }

    /// Opens a copy of the database in memory. redb would write to the file itself, also to repair
    /// it after a crash, and a surviving disk may be read-only.
    pub fn open_copy(file: &Path) -> Result<RedbStorage> {
        let open = || -> Result<RedbStorage> {
            // redb 5 locks a range of bytes, and redb 4 the file. Neither sees the other's lock.
            let source = File::open(file)?;
            source.try_lock_shared().context("its node is still running")?;
            let source = FileBackend::new(source);
            let is_unused = source.try_lock_shared_range(Unbounded, Unbounded)?;
            ensure!(is_unused, "its node is still running");

            let mut bytes = vec![0; source.len()?.try_into()?];
            source.read(0, &mut bytes)?;

            let copy = InMemoryBackend::new();
            copy.set_len(bytes.len() as u64)?;
            copy.write(0, &bytes)?;
            let database = builder().create_with_backend(copy)?;
            Ok(RedbStorage { transaction: Some(database.begin_write()?), database })
        };
        open().with_context(|| format!("cannot read {}", file.display()))
    }

    fn get(&self, key: &str) -> Result<Option<Vec<u8>>> {
        let values = self.transaction()?.open_table(VALUES)?;
        Ok(values.get(key)?.map(|bytes| bytes.value().to_vec()))
    }

    fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
        self.transaction()?.open_table(VALUES)?.insert(key, value)?;
        Ok(())
    }

    fn transaction(&self) -> Result<&WriteTransaction> {
        self.transaction.as_ref().context("an earlier commit has failed")
    }
}

impl RaftStorage for RedbStorage {
    type Payload = Bytes;
    type Error = anyhow::Error;

    fn read_election(&mut self) -> Result<Option<Vec<u8>>> {
        self.get("election")
    }

    fn save_election(&mut self, election: &[u8]) -> Result<()> {
        self.put("election", election)
    }

    fn read_snapshot(&mut self) -> Result<Option<Vec<u8>>> {
        self.get("snapshot")
    }

    fn save_snapshot(&mut self, snapshot: &[u8]) -> Result<()> {
        self.put("snapshot", snapshot)
    }

    fn read_batch(&mut self, from: Offset) -> Result<Option<RaftBatch<Bytes>>> {
        let log = self.transaction()?.open_table(LOG)?;
        let Some((base, bytes)) = log.range(from.0..)?.next().transpose()? else {
            return Ok(None);
        };
        let batch = decode_batch(bytes.value());
        batch.map(Some).with_context(|| format!("the batch at offset {} is damaged", base.value()))
    }

    fn append(&mut self, batches: &[RaftBatch<Bytes>]) -> Result<()> {
        let mut log = self.transaction()?.open_table(LOG)?;
        for batch in batches {
            log.insert(batch.base.0, &*encode_batch(batch)?)?;
        }
        Ok(())
    }

    fn truncate(&mut self, end: Offset) -> Result<()> {
        Ok(self.transaction()?.open_table(LOG)?.retain_in(end.0.., |_, _| false)?)
    }

    fn delete_before(&mut self, start: Offset) -> Result<()> {
        Ok(self.transaction()?.open_table(LOG)?.retain_in(..start.0, |_, _| false)?)
    }

    fn sync(&mut self) -> Result<()> {
        self.transaction.take().context("an earlier commit has failed")?.commit()?;

        // After a crash, redb takes damage in its latest commit for a torn write, and returns to
        // the commit before. With this empty commit, both have the synced data. redb's two-phase
        // commit costs the same two syncs, but one flipped bit in the header still undoes it.
        self.database.begin_write()?.commit()?;
        tracing::debug!("synced");
        self.transaction = Some(self.database.begin_write()?);
        Ok(())
    }
}

fn builder() -> Builder {
    let mut builder = Database::builder();
    builder.set_check_integrity_on_open(true);
    builder
}

/// redb verifies no page that it reads while the node runs, so a batch needs a checksum.
fn encode_batch(batch: &RaftBatch<Bytes>) -> Result<Vec<u8>> {
    let bytes = encode(batch)?;
    Ok([&[CHECKSUM_TAG][..], &crc32c::crc32c(&bytes).to_be_bytes(), &bytes].concat())
}

/// Earlier versions of this storage wrote no tag. Decoders skip tags, so those versions can still
/// read the log after a rollback.
fn decode_batch(bytes: &[u8]) -> Result<RaftBatch<Bytes>> {
    if let [CHECKSUM_TAG, tagged @ ..] = bytes {
        let (checksum, batch) = tagged.split_first_chunk().context("it is too short")?;
        ensure!(crc32c::crc32c(batch).to_be_bytes() == *checksum, "its checksum does not match");
    }
    decode(bytes)
}
