//! Responses that wait until this node is known to have led when their command arrived.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_types::{MonoTime, Offset};

use crate::output::{CommandError, CommandId};

#[derive(Debug)]
struct UnconfirmedResponse<R> {
    id: CommandId,
    response: R,
    /// The end of the log when the command arrived.
    log_end: Offset,
    read: u64,
    is_read_confirmed: bool,
    waits_since: MonoTime,
}

/// Holds back the responses that a deposed leader must not send. Use it in the driver for a log of
/// your own; `RaftEngine` already contains one.
///
/// A leader that has been replaced may not know that yet. It cannot commit records, but it could
/// respond to a command that needs none, such as the deletion of an entry that only its successor
/// has. Either of these events confirms a response (Raft, section 8):
///
/// - This leader commits a record that it appended after the command arrived. So a command with
///   records never waits here.
/// - A majority confirms a linearizable read that began after the command arrived. Other Raft
///   libraries call this a *read index*. The driver numbers its reads in ascending order from 1.
///
/// | When | the driver calls |
/// |---|---|
/// | it submits a command | [`on_command`](Self::on_command) |
/// | the engine outputs a response | [`on_result`](Self::on_result) |
/// | a read is confirmed | [`on_read_confirmed`](Self::on_read_confirmed) |
/// | a read is confirmed, or records are committed | [`pop_confirmed`](Self::pop_confirmed) |
/// | the leader or the epoch changes | [`drain`](Self::drain) |
#[derive(Debug)]
pub struct UnconfirmedResponses<R> {
    /// The end of the log when each command arrived, until the engine responds.
    log_ends: BTreeMap<CommandId, Offset>,
    responses: VecDeque<UnconfirmedResponse<R>>,
    response_size: fn(&R) -> usize,
    /// The total size of the responses.
    bytes: usize,
}

impl<R> UnconfirmedResponses<R> {
    /// Creates an empty collection. `response_size` measures a response for [`bytes`](Self::bytes).
    pub fn new(response_size: fn(&R) -> usize) -> UnconfirmedResponses<R> {
        UnconfirmedResponses {
            log_ends: BTreeMap::new(),
            responses: VecDeque::new(),
            response_size,
            bytes: 0,
        }
    }

    /// Registers a command whose response needs a confirmation. `log_end` is the current end of the
    /// log, including uncommitted records.
    ///
    /// # Errors
    /// [`CommandError::DuplicateId`] if `id` is registered and has no result yet. Do not submit a
    /// second command with that id: only one of the two responses would wait.
    pub fn on_command(&mut self, id: CommandId, log_end: Offset) -> Result<(), CommandError> {
        if self.log_ends.contains_key(&id) {
            return Err(CommandError::DuplicateId);
        }
        self.log_ends.insert(id, log_end);
        Ok(())
    }

    /// Returns the engine's result for a command if it can be sent now, and otherwise keeps it.
    ///
    /// `committed_end` is the end of the records that this leader has committed. `begin_read`
    /// starts a read and returns its number, or returns `None` if this node no longer leads.
    pub fn on_result(
        &mut self,
        now: MonoTime,
        id: CommandId,
        result: Result<R, CommandError>,
        committed_end: Offset,
        begin_read: impl FnOnce() -> Option<u64>,
    ) -> Option<Result<R, CommandError>> {
        match (result, self.log_ends.remove(&id)) {
            (Ok(response), Some(log_end)) if committed_end <= log_end => {
                let Some(read) = begin_read() else {
                    return Some(Err(CommandError::NotActive));
                };
                self.bytes += (self.response_size)(&response);
                let waiting = UnconfirmedResponse {
                    id,
                    response,
                    log_end,
                    read,
                    is_read_confirmed: false,
                    waits_since: now,
                };
                self.responses.push_back(waiting);
                None
            }
            (result, _) => Some(result),
        }
    }

    /// Records that a majority has confirmed all reads up to and including `upto`.
    /// This has no effect on reads that begin later, or that are confirmed already.
    pub fn on_read_confirmed(&mut self, upto: u64) {
        for waiting in self.responses.iter_mut().take_while(|waiting| waiting.read <= upto) {
            waiting.is_read_confirmed = true;
        }
    }

    /// Removes and returns the oldest response, if it is confirmed. Call this until it returns
    /// `None`.
    pub fn pop_confirmed(&mut self, committed_end: Offset) -> Option<(CommandId, R)> {
        let oldest = self.responses.front()?;
        let is_confirmed_by_commit = committed_end > oldest.log_end;
        if !oldest.is_read_confirmed && !is_confirmed_by_commit {
            return None;
        }

        self.pop_oldest()
    }

    /// Drops the oldest response if it has waited for `timeout`, and returns its command.
    pub fn pop_expired(&mut self, now: MonoTime, timeout: Duration) -> Option<CommandId> {
        if now.since(self.responses.front()?.waits_since) < timeout {
            return None;
        }
        self.pop_oldest().map(|(id, _)| id)
    }

    fn pop_oldest(&mut self) -> Option<(CommandId, R)> {
        let oldest = self.responses.pop_front()?;
        self.bytes -= (self.response_size)(&oldest.response);
        Some((oldest.id, oldest.response))
    }

    /// The total size of the waiting responses.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Drops all waiting responses, and returns their commands. Fail those commands with
    /// [`CommandError::NotActive`].
    pub fn drain(&mut self) -> impl Iterator<Item = CommandId> {
        self.bytes = 0;
        self.responses.drain(..).map(|waiting| waiting.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_counts_until_it_is_confirmed_or_has_expired() {
        let second = Duration::from_secs(1);
        let end = Offset(7);
        let mut responses = UnconfirmedResponses::new(String::len);
        for (id, response) in [(1, "a"), (2, "bb"), (3, "cccc")] {
            let now = MonoTime::ZERO + second * id;
            let read = u64::from(id);
            responses.on_command(CommandId(read), end).unwrap();
            responses.on_result(now, CommandId(read), Ok(response.into()), end, || Some(read));
        }
        assert_eq!(responses.bytes(), 7);

        responses.on_read_confirmed(1);
        assert_eq!(responses.pop_confirmed(end), Some((CommandId(1), "a".into())));
        let now = MonoTime::ZERO + 3 * second;
        assert_eq!(responses.pop_expired(now, second), Some(CommandId(2)));
        assert_eq!((responses.pop_expired(now, second), responses.bytes()), (None, 4));
    }
}
