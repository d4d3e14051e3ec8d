//! The conformance suite for a [`PartitionState`].

use std::fmt::{self, Debug};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_metadata::PartitionId;
use quorate_store::{AnyState, CheckpointWriter};
use quorate_types::{LeaderEpoch, Offset, TopicId, Uuid, WallTime, catch_panic};

use super::scratch::WithScratch;
use super::{Entry, PartitionState, Token, WriteId};

/// The most points at which the suite takes a checkpoint, because each replays all commands.
const MAX_CHECKPOINTS: usize = 16;

/// The duty that a state has broken in a [`PartitionStateSuite`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StateViolation {
    /// A method has returned an error or has panicked.
    #[error("{0}; a state must reply to each command that it can decode, or its partition stops")]
    Failed(String),
    /// Two states differ after the same commands.
    #[error("two states differ {0}; use no clock, no randomness and no order of a HashMap")]
    NotDeterministic(String),
    /// A restored state differs from the state that has written the checkpoint.
    #[error("a restored state differs from its source {0}; the checkpoint must have all of it")]
    IncompleteCheckpoint(String),
    /// Later commands have changed what a checkpoint's job writes, or the reverse.
    #[error("a checkpoint and later commands disturb each other {0}; capture before you return")]
    DisturbedCheckpoint(String),
    /// The state depends on the partition or the epoch in a command's token.
    #[error("a state differs in a restored topic {0}; use only the offset of a command's token")]
    DependsOnToken(String),
}

/// Tests a [`PartitionState`] with your commands. This type needs
/// the feature `conformance`.
///
/// The suite compares replies, and what your function sees of a state. So let that function return
/// all that a read could show, and include each kind of command.
pub struct PartitionStateSuite<S, T> {
    directory: PathBuf,
    commands: Vec<Entry>,
    view: Box<dyn Fn(&S) -> T>,
}

/// The reply to each command from some point on, and the views of the state before and after them.
type Outcome<T> = (Vec<Bytes>, [T; 2]);

impl<S: PartitionState, T: PartialEq + Debug> PartitionStateSuite<S, T> {
    /// The states get their scratch directories inside `directory`. The commands are a second
    /// apart.
    pub fn new(
        directory: &Path,
        commands: impl IntoIterator<Item = impl Into<Bytes>>,
        view: impl Fn(&S) -> T + 'static,
    ) -> PartitionStateSuite<S, T> {
        let commands = commands.into_iter().map(Into::into).zip(0..).map(|(data, number)| {
            let (writer, time) =
                (Uuid::from_bytes([1; 16]), WallTime(1_800_000_000_000 + 1000 * number));
            let partition = PartitionId::new(TopicId(writer), 0);
            let token = Token { partition, offset: Offset(number), epoch: LeaderEpoch(0) };
            Entry::new(
                token,
                WriteId { writer, sequence: number.cast_unsigned(), time },
                time,
                data,
            )
        });
        PartitionStateSuite {
            directory: directory.into(),
            commands: commands.collect(),
            view: Box::new(view),
        }
    }

    /// Checks that equal commands give equal replies, that a restored checkpoint behaves like its
    /// source, that later commands do not disturb a checkpoint, and that only the offset of a token
    /// matters.
    ///
    /// # Errors
    /// The first duty that the state breaks.
    pub fn run(&self) -> Result<(), StateViolation> {
        let step = self.commands.len().div_ceil(MAX_CHECKPOINTS).max(1);
        let mut points = (0..self.commands.len()).step_by(step).chain([self.commands.len()]);
        catch_panic(|| {
            points.try_for_each(|point| self.check(point)).and_then(|()| self.check_tokens())
        })
        .unwrap_or_else(|panic| Err(StateViolation::Failed(format!("the state has {panic}"))))
    }

    fn check(&self, point: usize) -> Result<(), StateViolation> {
        let expected = self.finish(&mut self.begin(point)?, point)?;
        let compare = |state: &mut _, violation: fn(String) -> StateViolation| {
            let found = self.finish(state, point)?;
            describe_difference(&expected, &found, point)
                .map_or(Ok(()), |text| Err(violation(text)))
        };
        compare(&mut self.begin(point)?, StateViolation::NotDeterministic)?;

        let mut source = self.begin(point)?;
        let job = source.checkpoint().map_err(failure("checkpoint"))?;
        compare(&mut self.restore(job)?, StateViolation::IncompleteCheckpoint)?;

        let job = source.checkpoint().map_err(failure("a second checkpoint"))?;
        compare(&mut source, StateViolation::DisturbedCheckpoint)?;
        compare(&mut self.restore(job)?, StateViolation::DisturbedCheckpoint)
    }

    /// The restore of a backup gives the commands another topic and other epochs.
    fn check_tokens(&self) -> Result<(), StateViolation> {
        let mut commands = self.commands.clone();
        for command in &mut commands {
            command.token.partition = PartitionId::new(TopicId(Uuid::from_bytes([2; 16])), 1);
            command.token.epoch = LeaderEpoch(1);
        }

        let mut state = self.begin(0)?;
        let before = (self.view)(&state.state);
        let found = (apply(&mut state, &commands)?, [before, (self.view)(&state.state)]);
        let difference = describe_difference(&self.finish(&mut self.begin(0)?, 0)?, &found, 0);
        difference.map_or(Ok(()), |text| Err(StateViolation::DependsOnToken(text)))
    }

    /// A new state with the commands before `point`.
    fn begin(&self, point: usize) -> Result<WithScratch<S>, StateViolation> {
        let state = WithScratch::restore(&self.directory, None);
        let mut state = state.map_err(failure("restore without a checkpoint"))?;
        apply(&mut state, &self.commands[..point])?;
        Ok(state)
    }

    fn finish(
        &self,
        state: &mut WithScratch<S>,
        point: usize,
    ) -> Result<Outcome<T>, StateViolation> {
        let before = (self.view)(&state.state);
        let replies = apply(state, &self.commands[point..])?;
        Ok((replies, [before, (self.view)(&state.state)]))
    }

    fn restore(&self, job: CheckpointWriter) -> Result<WithScratch<S>, StateViolation> {
        let mut bytes = Vec::new();
        job(&mut bytes).map_err(failure("the job of a checkpoint"))?;
        WithScratch::restore(&self.directory, Some(&mut &bytes[..])).map_err(failure("restore"))
    }
}

fn apply(state: &mut impl AnyState, commands: &[Entry]) -> Result<Vec<Bytes>, StateViolation> {
    let apply = |command: &Entry| {
        state.apply(command).map_err(failure(&format!("the command {:?}", command.data)))
    };
    commands.iter().map(apply).collect()
}

fn failure(step: &str) -> impl Fn(io::Error) -> StateViolation {
    move |error| StateViolation::Failed(format!("{step} has failed: {error}"))
}

fn describe_difference<T: PartialEq + Debug>(
    expected: &Outcome<T>,
    found: &Outcome<T>,
    point: usize,
) -> Option<String> {
    let replies =
        expected.0.iter().zip(&found.0).zip(point..).find(|((one, other), _)| one != other);
    if let Some(((one, other), index)) = replies {
        return Some(format!("in the replies to command {index}: {one:?} and {other:?}"));
    }

    let counts = [point, point + found.0.len()];
    let views = expected.1.iter().zip(&found.1).zip(counts).find(|((one, other), _)| one != other);
    views.map(|((one, other), count)| format!("after {count} commands: {one:?} and {other:?}"))
}

impl<S, T> Debug for PartitionStateSuite<S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartitionStateSuite")
            .field("commands", &self.commands.len())
            .finish_non_exhaustive()
    }
}
