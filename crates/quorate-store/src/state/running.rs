//! A state in memory, and all calls of the user's code. Each method runs in a task.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, Read};
use std::path::PathBuf;

use parking_lot::Mutex;
use quorate_broker::replicas::{LogEntry, LogPosition};
use quorate_metadata::PartitionId;
use quorate_types::{Offset, WallTime, catch_panic};

use super::replies::Replies;
use crate::epochs::Epochs;
use crate::history::LogHistory;
use crate::io_errors::is_damage;
use crate::log::{CheckpointFile, CheckpointFiles, Draft};
use crate::receipt::{Checksum, hash_reply};
use crate::requests::{Entry, MAX_ENTRY_BYTES, StoreError, StoreResponse, Token};
use crate::round::{Query, Response};
use crate::tasks::Progress;
use crate::user_state::{AnyState, CheckpointWriter, StateConfig, Wake};

/// Contains a panic of the user's code.
fn call<T>(code: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_panic(code).unwrap_or_else(|panic| Err(io::Error::other(format!("it has {panic}"))))
}

/// Builds the states of one replica.
#[derive(Debug, Clone)]
pub(super) struct Restorer {
    pub config: StateConfig,
    pub partition: PartitionId,
    pub directory: PathBuf,
    pub files: CheckpointFiles,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RestoreError {
    #[error(transparent)]
    Damaged(io::Error),
    #[error(transparent)]
    Other(io::Error),
}

impl RestoreError {
    pub(super) fn of_file(error: io::Error) -> RestoreError {
        if is_damage(&error) { RestoreError::Damaged(error) } else { RestoreError::Other(error) }
    }
}

impl Restorer {
    pub(super) fn restore(
        &self,
        file: Option<&CheckpointFile>,
        progress: &Progress,
    ) -> Result<Running, RestoreError> {
        let build = |reader: Option<&mut dyn Read>, history, replies, restored_checksum| {
            let state = call(|| self.config.factory.restore(&self.directory, reader));
            let state = Some(state.map_err(RestoreError::Other)?);
            Ok(Running { partition: self.partition, state, history, replies, restored_checksum })
        };
        let Some(file) = file else {
            return build(None, LogHistory::default(), Replies::default(), None);
        };

        let step = || progress.step();
        let (history, (replies, checksum), mut reader) =
            file.read(&step).map_err(RestoreError::of_file)?;
        let replies = Replies::decode(replies)
            .map_err(|_| RestoreError::Damaged(file.damage("its replies are invalid")))?;
        let running = build(Some(&mut reader), history, replies, checksum);

        // The state may have stopped early, or may have ignored or replaced an error of the file.
        io::copy(&mut reader, &mut io::sink()).map_err(RestoreError::of_file)?;
        running
    }

    /// Syncs a draft and reads it back, because a trim would otherwise destroy the only usable
    /// copy.
    pub(super) fn verify(&self, draft: Draft, progress: &Progress) -> io::Result<Verified> {
        draft.sync()?;
        let running = self.restore(Some(&draft.file), progress).map_err(|error| {
            io::Error::other(format!("the state cannot be restored from it: {error}"))
        })?;
        Ok(Verified { draft, epochs: running.history.epochs.clone() })
    }
}

#[derive(Debug)]
pub(super) struct Verified {
    pub draft: Draft,
    pub epochs: Epochs,
}

/// A state with all that a checkpoint holds beside it.
pub(super) struct Running {
    partition: PartitionId,
    /// `None` only while it is dropped.
    state: Option<Box<dyn AnyState>>,
    history: LogHistory,
    replies: Replies,
    pub restored_checksum: Option<Checksum>,
}

/// What a task has produced so far. The replica takes it while the task runs, so that no reply
/// waits for later commands.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub responses: Vec<Response>,
    /// The hash of the reply to each entry.
    pub hashes: Vec<u32>,
}

/// An error of a state, with the offset of the first command that it has not applied.
#[derive(Debug)]
pub(super) struct Failure {
    pub offset: Offset,
    pub error: io::Error,
}

impl Running {
    pub(super) fn position(&self) -> LogPosition {
        self.history.end()
    }

    pub(super) fn scratch_bytes(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| state.scratch_bytes())
    }

    fn state(&mut self) -> &mut dyn AnyState {
        self.state.as_deref_mut().expect("a state stays until its drop")
    }

    /// Applies the entries, and responds to each query as soon as the state has reached it. The
    /// queries are in the order of their positions, and those after a failure stay.
    pub(super) fn apply(
        &mut self,
        entries: &[LogEntry],
        queries: &mut VecDeque<Query>,
        output: &Mutex<Output>,
        progress: &Progress,
    ) -> Result<(), Failure> {
        self.respond(queries, None, output, progress);
        for entry in entries {
            let fail = |error| Failure { offset: entry.offset, error };
            assert_eq!(entry.offset, self.position().offset, "a state skips or repeats an entry");
            progress.step().map_err(fail)?;

            let mut reply = None;
            if let Some(command) = Entry::of_write(self.partition, entry) {
                let bytes = call(|| self.state().apply(&command)).map_err(fail)?;
                if let Some(earlier) = self.history.writers.last_offset_of(command.id.writer) {
                    self.replies.remove(earlier);
                }
                self.replies.insert(entry.offset, command.time, &bytes);
                reply = Some(bytes);
            } else if !entry.data.is_empty() {
                return Err(fail(io::Error::other("a later release has written this entry")));
            }

            self.history.apply(entry);
            let hash = reply.as_ref().map_or(0, |reply| hash_reply(entry.offset, reply));
            output.lock().hashes.push(hash);
            self.respond(queries, reply, output, progress);
        }
        Ok(())
    }

    /// `reply` belongs to the entry that was just applied, and may be too large for the table.
    fn respond(
        &mut self,
        queries: &mut VecDeque<Query>,
        reply: Option<bytes::Bytes>,
        output: &Mutex<Output>,
        progress: &Progress,
    ) {
        let end = self.position().offset;
        while let Some(query) = queries.pop_front_if(|query| query.position.offset <= end) {
            let result = match query.read {
                _ if query.caller.has_given_up() || progress.step().is_err() => {
                    Err(StoreError::TimedOut)
                }
                Some(read) => catch_panic(|| read.0(self.state()))
                    .map(|()| StoreResponse::StateRead(self.last_write()))
                    .map_err(|_| StoreError::StateUnavailable),
                None => {
                    let token = self.token(query.position.offset - 1);
                    let reply = reply.clone().or_else(|| self.replies.get(token.offset));
                    let reply = reply.ok_or(StoreError::AlreadyApplied { token });
                    reply.map(|reply| StoreResponse::Applied(token, reply))
                }
            };
            output.lock().responses.push((query.caller.number(), result));
        }
    }

    fn token(&self, offset: Offset) -> Token {
        let epoch = self.history.epochs.epoch_at(offset).unwrap_or_default();
        Token { partition: self.partition, offset, epoch }
    }

    fn last_write(&self) -> Option<Token> {
        self.history.writers.last_write().map(|(offset, _)| self.token(offset))
    }

    pub(super) fn next_wake(&mut self) -> Result<Option<Wake>, Failure> {
        let wake = call(|| match self.state().next_wake() {
            Some(wake) if wake.command.len() > MAX_ENTRY_BYTES => {
                Err(io::Error::other("the command of its wake is larger than an entry may be"))
            }
            wake => Ok(wake),
        });
        wake.map_err(|error| Failure { offset: self.position().offset, error })
    }

    /// An error only fails this checkpoint, but a panic may have left the state half changed.
    pub(super) fn capture(&mut self, now: WallTime) -> Result<io::Result<Captured>, Failure> {
        let offset = self.position().offset;
        let write = call(|| Ok(self.state().checkpoint()));
        let write = write.map_err(|error| Failure { offset, error })?;

        self.replies.expire(now);
        let (history, replies) = (self.history.clone(), self.replies.encode());
        Ok(write.map(|write| Captured { history, replies, checksum: None, write }))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Err(panic) = catch_panic(|| self.state = None) {
            tracing::warn!("the state of {} has {panic}, while it was dropped", self.partition);
        }
    }
}

impl fmt::Debug for Running {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the state at {}", self.position())
    }
}

/// A state at one position, which can be written while the state goes on.
pub(super) struct Captured {
    history: LogHistory,
    replies: Vec<u8>,
    pub checksum: Option<Checksum>,
    write: CheckpointWriter,
}

impl Captured {
    /// A failed attempt leaves no bytes.
    pub(super) fn write(
        self,
        restorer: &Restorer,
        number: u64,
        progress: &Progress,
    ) -> io::Result<Verified> {
        let draft = call(|| {
            progress.step()?;
            let draft = restorer.files.create_draft(number)?;
            let header = (&self.history, &self.replies[..], self.checksum);
            let mut writer = draft.begin(header, || progress.step())?;
            (self.write)(&mut writer)?;
            writer.finish()
        })?;
        restorer.verify(draft, progress)
    }
}
