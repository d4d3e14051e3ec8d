//! Remembers the last applied call of each client, so that a retry does not take effect again.
//!
//! A call that changes something stores its sequence number in a reserved table, in the same batch.
//! A client has one call in flight, so every number up to the stored one is a retry.
//!
//! | Part of an entry | Content |
//! |---|---|
//! | key | 16 bytes of a hash of the client's id. Whoever could read the id from the metadata could store a high number for it, and so make the client's next calls look applied. |
//! | value | the sequence number, and the offset of the entry, which orders the entries after a failover; both are big-endian `i64`s |
//!
//! An entry expires after [`RETENTION`]. A new leader begins that time again, so no clock has to be
//! right. A full table evicts its oldest entry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_engine::EarlyReturn;
use quorate_metadata::MetadataImage;
use quorate_protocol::extensions::ManagerCallId;
use quorate_protocol::records::TableEntryRecord;
use quorate_sasl::ScramHash;
use quorate_types::{MonoTime, Offset};

use crate::quorum_controller::Proposal;
use crate::records::version_0_record;

const TABLE: &str = "quorate:calls";

/// How long a client may retry a call. The controllers remember the call for four times as long.
pub const MAX_CALL_TIME: Duration = Duration::from_secs(15 * 60);

const RETENTION: Duration = MAX_CALL_TIME.saturating_mul(4);

/// Every node keeps the table in memory.
const MAX_CLIENTS: usize = 100_000;

/// The time between two searches for expired entries.
pub(crate) const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

type ClientKey = [u8; 16];

/// The ages of the entries, which only the active controller needs.
#[derive(Debug, Default)]
pub(crate) struct AppliedCalls {
    by_client: BTreeMap<ClientKey, (MonoTime, Offset)>,
    oldest_first: BTreeSet<((MonoTime, Offset), ClientKey)>,
}

impl AppliedCalls {
    pub(crate) fn from_image(image: &MetadataImage, now: MonoTime) -> AppliedCalls {
        let mut calls = AppliedCalls::default();
        for (key, value) in image.tables().entries(TABLE) {
            calls.update(&key.key, Some(&value.bytes), now);
        }
        calls
    }

    pub(crate) fn on_entry_appended(&mut self, record: &TableEntryRecord, now: MonoTime) {
        if record.table == TABLE {
            self.update(&record.key, record.value.as_deref(), now);
        }
    }

    fn update(&mut self, key: &[u8], value: Option<&[u8]>, now: MonoTime) {
        let Ok(client) = ClientKey::try_from(key) else { return };
        if let Some(age) = self.by_client.remove(&client) {
            self.oldest_first.remove(&(age, client));
        }

        if let Some((_, offset)) = value.and_then(decode_value) {
            self.by_client.insert(client, (now, offset));
            self.oldest_first.insert(((now, offset), client));
        }
    }
}

/// A call as the table knows it.
pub(super) struct Call {
    client: ClientKey,
    sequence: i64,
}

impl Call {
    pub(super) fn new(id: &ManagerCallId) -> Call {
        let hash = ScramHash::Sha256.hmac(id.client_id.as_bytes(), &[]);
        Call { client: std::array::from_fn(|index| hash[index]), sequence: id.sequence }
    }

    pub(super) fn is_applied(&self, image: &MetadataImage) -> bool {
        let stored = image.tables().get(TABLE, &self.client);
        let stored = stored.and_then(|entry| decode_value(&entry.bytes));
        stored.is_some_and(|(sequence, _)| self.sequence <= sequence)
    }

    /// Adds the entry to the call's own records, which may fill their batch.
    pub(super) fn store(&self, proposal: &mut Proposal<'_>) -> Result<(), EarlyReturn> {
        proposal.extend_batch(2);

        let calls = &proposal.soft_state().applied_calls;
        if calls.by_client.len() >= MAX_CLIENTS
            && !calls.by_client.contains_key(&self.client)
            && let Some(&(_, oldest)) = calls.oldest_first.first()
        {
            push_entry(proposal, oldest, None)?;
        }

        let value = [self.sequence, proposal.next_offset().0].map(i64::to_be_bytes).concat();
        push_entry(proposal, self.client, Some(value.into()))
    }
}

/// Removes as many expired entries as fit into a step. Returns whether more have expired.
pub(crate) fn expire_calls(proposal: &mut Proposal<'_>) -> Result<bool, EarlyReturn> {
    let now = proposal.now();
    let limit = proposal.remaining_budget().min(proposal.remaining_batch_records());

    let entries = proposal.soft_state().applied_calls.oldest_first.iter();
    let expired = entries.take_while(|((since, _), _)| now.since(*since) >= RETENTION);
    let expired: Vec<ClientKey> = expired.take(limit).map(|(_, client)| *client).collect();

    for client in &expired {
        push_entry(proposal, *client, None)?;
    }
    Ok(expired.len() == limit)
}

fn push_entry(
    proposal: &mut Proposal<'_>,
    client: ClientKey,
    value: Option<Bytes>,
) -> Result<(), EarlyReturn> {
    let key = Bytes::copy_from_slice(&client);
    let record = TableEntryRecord { table: TABLE.to_owned(), key, value, ..Default::default() };
    proposal.push(version_0_record(record))
}

fn decode_value(bytes: &[u8]) -> Option<(i64, Offset)> {
    let (sequence, rest) = bytes.split_first_chunk()?;
    Some((i64::from_be_bytes(*sequence), Offset(i64::from_be_bytes(*rest.first_chunk()?))))
}
