//! Prepares a [`PartitionState`] for the simulator.

use std::any::Any;
use std::fmt::Debug;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_store::{AnyState, StateFactory, StateWorkload, WorkloadParts};
use quorate_types::Rng;

use super::PartitionState;
use super::scratch::{Factory, WithScratch};

/// Combines your state and your commands for `quorate_sim::data::run_store_with_state`, which runs
/// them through crashes, power failures and damage. This function needs the feature `conformance`.
///
/// `command` draws a valid command from the generator alone. The simulator compares the replies of
/// all replicas, and what `view` sees after each command. The states get their scratch directories
/// inside `directory`.
pub fn state_workload<S: PartitionState, C: Into<Bytes>, T: Debug>(
    directory: &Path,
    command: impl Fn(&mut Rng) -> C + Send + Sync + 'static,
    view: impl Fn(&S) -> T + Send + Sync + 'static,
) -> StateWorkload {
    let view = move |state: &dyn AnyState| {
        let state: &WithScratch<S> = (state as &dyn Any).downcast_ref().expect("one type");
        format!("{:?}", view(&state.state))
    };
    let parts = WorkloadParts {
        factory: Box::new(InDirectory(Factory::<S>::default(), directory.into())),
        command: Box::new(move |rng| command(rng).into()),
        view: Box::new(view),
    };
    parts.into_workload()
}

/// The simulator's own directories exist only in its memory.
struct InDirectory<S>(Factory<S>, PathBuf);

impl<S: PartitionState> StateFactory for InDirectory<S> {
    fn restore(
        &self,
        _: &Path,
        checkpoint: Option<&mut dyn Read>,
    ) -> io::Result<Box<dyn AnyState>> {
        self.0.restore(&self.1, checkpoint)
    }
}
