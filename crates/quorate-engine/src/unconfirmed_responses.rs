//! Responses that wait until this node is known to have led when their command arrived.
//!
//! A leader that has been replaced may not know that yet. It cannot commit records, but it could
//! respond to a command that needs none, such as the deletion of an entry that only its successor
//! has. Either of these events confirms a response (Raft, section 8):
//!
//! - This leader commits a record that it appended after the command arrived. So a command with
//!   records never waits here.
//! - A majority confirms a linearizable read that began after the command arrived.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_types::{MonoTime, Offset};

use crate::output::{CommandError, CommandId};

/// A leader that receives fetches but cannot connect to the voters confirms no read, and does not
/// resign either. Its responses fail after this time, because every command is promised a response.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The memory that is assumed for a response besides its own size.
const RESPONSE_OVERHEAD_BYTES: usize = 256;

/// The events that can confirm one response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NeededConfirmation {
    /// The end of the log at some time after the command arrived.
    pub log_end: Offset,
    pub read: Option<u64>,
}

#[derive(Debug)]
struct UnconfirmedResponse<R> {
    id: CommandId,
    response: R,
    bytes: usize,
    needed: NeededConfirmation,
    expires_at: MonoTime,
}

/// The responses of one leadership that lack only their confirmation, oldest first.
#[derive(Debug)]
pub(crate) struct UnconfirmedResponses<R> {
    responses: VecDeque<UnconfirmedResponse<R>>,
    bytes: usize,
    last_read: Option<u64>,
    confirmed_read: Option<u64>,
}

impl<R> UnconfirmedResponses<R> {
    pub fn new() -> UnconfirmedResponses<R> {
        UnconfirmedResponses {
            responses: VecDeque::new(),
            bytes: 0,
            last_read: None,
            confirmed_read: None,
        }
    }

    /// Returns `false` if the log has used this number before. The confirmation of the earlier read
    /// must not count for the new read.
    pub fn on_read_started(&mut self, read: u64) -> bool {
        let is_new = Some(read) > self.last_read;
        self.last_read = self.last_read.max(Some(read));
        is_new
    }

    /// A report covers no read that begins later, and a late report undoes no confirmation.
    pub fn on_read_confirmed(&mut self, upto: u64) {
        self.confirmed_read = self.confirmed_read.max(self.last_read.min(Some(upto)));
    }

    pub fn push(
        &mut self,
        now: MonoTime,
        id: CommandId,
        response: R,
        bytes: usize,
        needed: NeededConfirmation,
    ) {
        let bytes = bytes + RESPONSE_OVERHEAD_BYTES;
        let expires_at = now + CONFIRMATION_TIMEOUT;
        self.bytes += bytes;
        self.responses.push_back(UnconfirmedResponse { id, response, bytes, needed, expires_at });
    }

    /// Removes the oldest response if it is confirmed or has expired. `high_watermark` must be this
    /// leader's own, because the commits of a successor confirm nothing.
    pub fn pop_ready(
        &mut self,
        now: MonoTime,
        high_watermark: Offset,
    ) -> Option<(CommandId, Result<R, CommandError>)> {
        let UnconfirmedResponse { needed, expires_at, .. } = *self.responses.front()?;
        let is_read_confirmed = needed.read.is_some() && needed.read <= self.confirmed_read;
        let is_confirmed = is_read_confirmed || high_watermark > needed.log_end;
        if !is_confirmed && now < expires_at {
            return None;
        }

        let oldest = self.responses.pop_front()?;
        self.bytes -= oldest.bytes;
        let result = if is_confirmed { Ok(oldest.response) } else { Err(CommandError::NotActive) };
        Some((oldest.id, result))
    }

    /// When the oldest response expires.
    pub fn deadline(&self) -> Option<MonoTime> {
        self.responses.front().map(|oldest| oldest.expires_at)
    }

    /// The memory of the responses.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn ids(&self) -> impl Iterator<Item = CommandId> {
        self.responses.iter().map(|waiting| waiting.id)
    }
}
