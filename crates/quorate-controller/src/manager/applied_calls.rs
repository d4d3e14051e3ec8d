//! Remembers the last call of each client, so that a call takes effect once, and never after its
//! client was told otherwise.
//!
//! A client has one call in flight. The call's entry is stored in a reserved table:
//!
//! 1. **A call that changes something is *applied*,** and its entry is in the same batch. Hashes of
//!    the request and the response tell a retry from another request, and the first response from
//!    another one.
//! 2. **A call without a change is *cancelled* if it has unanswered attempts.** Otherwise such an
//!    attempt could arrive after the client has got "insufficient funds", and then take the money.
//!
//! | Part of an entry | Content |
//! |---|---|
//! | key | 16 bytes of a hash of the client's id. Whoever could read the id from the metadata could store a high number for it, and so block the client's next calls. |
//! | value | a sequence number, and the offset of the entry, which orders the entries after a failover; both are big-endian `i64`s |
//! | … of an applied call | then the two hashes, of 16 bytes each; version 0.2 wrote none |
//! | … of a cancelled call | then the number of unanswered attempts, as an `i32`. The sequence number is one less than the call's, so that version 0.2 does not take the call for applied. |
//!
//! An entry expires after [`RETENTION`]. A new leader begins that time again, so no clock has to be
//! right. A full table evicts its oldest entry.

use std::cmp::Ordering;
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

type Hash = [u8; 16];
type ClientKey = Hash;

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

        if let Some((_, offset, _)) = value.and_then(decode_value) {
            self.by_client.insert(client, (now, offset));
            self.oldest_first.insert(((now, offset), client));
        }
    }
}

/// What the table says about an attempt of a call.
pub(super) enum CallState {
    /// The call has had no effect so far, and this attempt may have one.
    Open,
    /// The call has taken effect.
    Applied { response: Option<Hash> },
    /// A later attempt or another call has used the id.
    Superseded,
}

/// An attempt of a call.
pub(super) struct Call<'a> {
    id: &'a ManagerCallId,
    request: &'a [u8],
    client: ClientKey,
}

impl<'a> Call<'a> {
    pub(super) fn new(id: &'a ManagerCallId, request: &'a [u8]) -> Call<'a> {
        Call { id, request, client: hash(id, &[]) }
    }

    pub(super) fn has_unanswered_attempts(&self) -> bool {
        self.id.unanswered_attempts > 0
    }

    pub(super) fn state(&self, image: &MetadataImage) -> CallState {
        let stored = image.tables().get(TABLE, &self.client);
        let Some((sequence, _, rest)) = stored.and_then(|entry| decode_value(&entry.bytes)) else {
            return CallState::Open;
        };

        if let Ok(unanswered) = rest.try_into().map(i32::from_be_bytes) {
            let cancelled_below = (sequence.saturating_add(1), unanswered);
            let is_cancelled = (self.id.sequence, self.id.unanswered_attempts) < cancelled_below;
            return if is_cancelled { CallState::Superseded } else { CallState::Open };
        }

        match (self.id.sequence.cmp(&sequence), rest.as_chunks().0) {
            (Ordering::Greater, _) => CallState::Open,
            (Ordering::Equal, []) => CallState::Applied { response: None },
            (Ordering::Equal, [request, response, ..]) if *request == self.hash(self.request) => {
                CallState::Applied { response: Some(*response) }
            }
            _ => CallState::Superseded,
        }
    }

    /// The hash is keyed, so that readers of the metadata cannot test guesses of the payload.
    pub(super) fn hash(&self, payload: &[u8]) -> Hash {
        hash(self.id, &[&self.id.sequence.to_be_bytes(), payload])
    }

    /// Adds the entry of an applied call to the call's own records, which may fill their batch.
    pub(super) fn store_applied(
        &self,
        proposal: &mut Proposal<'_>,
        response: &[u8],
    ) -> Result<(), EarlyReturn> {
        let hashes = [self.hash(self.request), self.hash(response)];
        self.store(proposal, self.id.sequence, hashes.as_flattened())
    }

    /// Makes sure that the unanswered attempts before this one have no effect.
    pub(super) fn store_cancelled(&self, proposal: &mut Proposal<'_>) -> Result<(), EarlyReturn> {
        let unanswered = self.id.unanswered_attempts.to_be_bytes();
        self.store(proposal, self.id.sequence.saturating_sub(1), &unanswered)
    }

    fn store(
        &self,
        proposal: &mut Proposal<'_>,
        sequence: i64,
        rest: &[u8],
    ) -> Result<(), EarlyReturn> {
        proposal.extend_batch(2);

        let calls = &proposal.soft_state().applied_calls;
        if calls.by_client.len() >= MAX_CLIENTS
            && !calls.by_client.contains_key(&self.client)
            && let Some(&(_, oldest)) = calls.oldest_first.first()
        {
            push_entry(proposal, oldest, None)?;
        }

        let numbers = [sequence, proposal.next_offset().0].map(i64::to_be_bytes);
        push_entry(proposal, self.client, Some([numbers.as_flattened(), rest].concat().into()))
    }
}

fn hash(id: &ManagerCallId, parts: &[&[u8]]) -> Hash {
    let hash = ScramHash::Sha256.hmac(id.client_id.as_bytes(), parts);
    std::array::from_fn(|index| hash[index])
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

/// The sequence number, the offset, and the rest of an entry.
fn decode_value(bytes: &[u8]) -> Option<(i64, Offset, &[u8])> {
    let (sequence, rest) = bytes.split_first_chunk()?;
    let (offset, rest) = rest.split_first_chunk()?;
    Some((i64::from_be_bytes(*sequence), Offset(i64::from_be_bytes(*offset)), rest))
}
