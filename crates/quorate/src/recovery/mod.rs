//! Recovers a cluster whose controllers have lost their majority, or all their addresses.
//!
//! The recovery writes a new quorum with one controller into an empty directory. It is what
//! `quorate recover` does, and `docs/recovery.md` has the steps before and after it.
//!
//! 1. Stop all old controllers, and move their directories aside. Never start them again.
//! 2. [Read](RecoverySource::read) every copy of the log that has survived.
//! 3. Make a [`RecoveryPlan`], and look at [what it may lack](RecoveryPlan::coverage).
//! 4. [Execute](RecoveryPlan::execute) the plan for **one** controller, and start that controller.
//! 5. Start the others with empty directories. With [`ControllerSpec::new`] they become voters.
//!
//! ```no_run
//! use quorate::recovery::{RecoveryOptions, RecoveryPlan, RecoverySource};
//! use quorate::{ControllerSpec, NodeId};
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let sources = vec![RecoverySource::read("saved/node-3")?, RecoverySource::read("backup")?];
//! let plan = RecoveryPlan::new(sources, RecoveryOptions::default())?;
//! println!("taking {}", plan.chosen().path.display());
//! plan.rehearse()?;
//!
//! let spec = ControllerSpec::new(NodeId(1), "data", "a:9093,b:9093,c:9093")?;
//! plan.execute(&spec)?;
//! let controller = spec.start().await?;
//! # Ok(()) }
//! ```
//!
//! **If the chosen source is a [backup](RecoveryPoint::is_from_backup), stop all brokers first.**
//! The cluster goes back in time, including its ISRs, tables and credentials.
//!
//! All calls block. The sources are only read.

mod coverage;
mod directories;
mod old_controllers;
mod rehearsal;
mod sources;

use std::collections::BTreeSet;
use std::error::Error;
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

#[doc(inline)]
pub use quorate_kafka_node::recovery::RecoveryConflicts;
use quorate_kafka_node::recovery::{find_conflicts, raise_program_level};
use quorate_metadata::__private::quorate_version;
use quorate_metadata::MetadataImage;
use quorate_node::recovery::LogContinuation;
use quorate_runtime::Clock;
use quorate_types::__private::MAX_TIMEOUT;
use quorate_types::{Address, RecoveryPoint, WallTime};

pub use self::coverage::SourceCoverage;
pub use self::old_controllers::OldController;
pub use self::sources::RecoverySource;
use crate::ControllerSpec;
use quorate_types::__private::with_causes;

/// How far the clock of this machine may be behind those that have written the sources.
const MAX_CLOCK_SKEW_MS: i64 = 60 * 60 * 1000;

/// What only the operator can know. With the defaults, a recovery refuses every risky step.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RecoveryOptions {
    /// The last level of your program that the cluster has finalized, if the sources predate that.
    pub program_level: Option<i16>,
    /// Whether this machine's clock is right, although the sources have records from the future.
    pub trusts_clock: bool,
    /// Whether to replace an earlier recovery despite the [conflicts](RecoveryPlan::conflicts).
    pub accepts_conflicts: bool,
    /// The old addresses that accept connections without being controllers, such as proxies.
    pub assume_stopped: Vec<Address>,
    /// How long to wait for each old controller; 5 s by default, and at least 1 s.
    pub timeout: Option<Duration>,
    /// `log.dirs`, if the controller has directories beside that of its metadata log.
    pub log_dirs: Vec<PathBuf>,
}

/// Why a recovery cannot be planned, rehearsed or executed. Nothing was written, except after
/// [`Incomplete`](Self::Incomplete).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryPlanError {
    /// A source cannot be read.
    #[error(
        "{} cannot be a source: {reason}. Nothing was written. Correct the path, or repair a copy of the \
         source. If you leave it out, the changes that only it has are lost",
        .path.display()
    )]
    InvalidSource {
        /// The source.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// The last record of this source is in the future.
    #[error("the last record of {} is more than an hour ahead of the clock of this machine; set the clock, or RecoveryOptions::trusts_clock", .0.display())]
    ClockBehind(PathBuf),
    /// The program level of the options is wrong, for this reason.
    #[error("RecoveryOptions::program_level is refused: {0}")]
    ProgramLevel(String),
    /// The plan has [conflicts](RecoveryPlan::conflicts).
    #[error("this recovery costs records; save them, and set RecoveryOptions::accepts_conflicts")]
    Conflicts,
    /// An old controller [may run](OldController::may_run). The list has all old addresses.
    #[error("stop all old controllers first: {:?}", Vec::from_iter(.0.iter().filter(|(_, found)| found.may_run()).map(|(address, found)| format!("{address}: {found:?}"))))]
    OldControllers(Vec<(Address, OldController)>),
    /// The sources contradict each other, or the spec or its directories are unsuitable.
    #[error("{0}")]
    Refused(String),
    /// The controller of the rehearsal has not committed a record.
    #[error("the rehearsal has failed: {0}")]
    Rehearsal(String),
    /// A file cannot be written. No controller starts from what was written.
    #[error("the recovery is incomplete; remove the cause and repeat it: {0}")]
    Incomplete(String),
}

/// The source that a recovery takes, and the point at which the log continues.
#[derive(Debug)]
pub struct RecoveryPlan {
    sources: Vec<RecoverySource>,
    options: RecoveryOptions,
    continuation: LogContinuation,
    image: MetadataImage,
    replaced_image: Option<MetadataImage>,
    is_executed: AtomicBool,
}

impl RecoveryPlan {
    /// Chooses the newest source, and loads its metadata.
    ///
    /// # Errors
    /// If the sources are of different clusters, have diverged, are empty or lie in the future, or
    /// if the program level is wrong.
    pub fn new(
        sources: Vec<RecoverySource>,
        options: RecoveryOptions,
    ) -> Result<RecoveryPlan, RecoveryPlanError> {
        sources::check_not_diverged(&sources)?;

        // The clock decides how far the epochs jump, and whether an earlier recovery can still be
        // replaced.
        let now = Clock::new().now().wall;
        let is_ahead = |at: WallTime| at.0.saturating_sub(now.0) > MAX_CLOCK_SKEW_MS;
        let ahead = sources.iter().find(|source| source.last_record_at.is_some_and(is_ahead));
        if let Some(source) = ahead.filter(|_| !options.trusts_clock) {
            return Err(RecoveryPlanError::ClockBehind(source.path.clone()));
        }

        let summaries = Vec::from_iter(sources.iter().map(|source| source.summary.clone()));
        let continuation = LogContinuation::new(&summaries, now)
            .map_err(|error| RecoveryPlanError::Refused(error.to_string()))?;
        let mut image = load_image(&sources[continuation.chosen])?;
        let replaced_image =
            continuation.replaced.map(|at| load_image(&sources[at])).transpose()?;

        // A recovery keeps the level of the one that it replaces.
        if let Some(level) = options.program_level {
            let least = replaced_image.as_ref().map_or(1, MetadataImage::program_level);
            if level < least {
                return Err(RecoveryPlanError::ProgramLevel(format!(
                    "the earlier recovery is at level {least}"
                )));
            }
            raise_program_level(&mut image, level)
                .map_err(|error| RecoveryPlanError::ProgramLevel(error.to_string()))?;
        }
        let is_executed = AtomicBool::new(false);
        Ok(RecoveryPlan { sources, options, continuation, image, replaced_image, is_executed })
    }

    /// The id of the cluster, which the recovery keeps.
    pub fn cluster_id(&self) -> &str {
        self.chosen().log.cluster_id()
    }

    /// The source whose metadata is recovered.
    pub fn chosen(&self) -> &RecoverySource {
        &self.sources[self.continuation.chosen]
    }

    /// The newest source that has followed an earlier recovery, if this one replaces that recovery.
    pub fn replaced(&self) -> Option<&RecoverySource> {
        self.continuation.replaced.map(|at| &self.sources[at])
    }

    /// The metadata of the chosen source.
    pub fn image(&self) -> &MetadataImage {
        &self.image
    }

    /// Where the chosen log ends, and where the recovered log continues.
    pub fn point(&self) -> &RecoveryPoint {
        &self.continuation.point
    }

    /// What the recovery may lack.
    pub fn coverage(&self) -> SourceCoverage<'_> {
        coverage::coverage(&self.continuation, &self.sources)
    }

    /// The records that the replacement of an earlier recovery costs, if any.
    pub fn conflicts(&self) -> Option<RecoveryConflicts> {
        let conflicts =
            find_conflicts(&self.continuation, &self.image, self.replaced_image.as_ref()?);
        (conflicts != RecoveryConflicts::default()).then_some(conflicts)
    }

    /// The level of your program in the recovered cluster, if it has one.
    pub fn program_level(&self) -> Option<i16> {
        self.images()
            .map(MetadataImage::program_level)
            .max()
            .filter(|_| quorate_version::has_program_level(&self.image))
    }

    /// The delay of the repair of replicas, if the sources have one. The recovery switches the
    /// repair off, because the recovered ISRs may be stale.
    pub fn repair_delay(&self) -> Option<Duration> {
        self.images().find_map(|image| image.balancer_settings().replace_after)
    }

    /// Recovers a controller in memory, and returns its metadata once it has committed a record.
    /// That controller opens no file and no socket, so the cluster may be running.
    ///
    /// # Errors
    /// [`RecoveryPlanError::Rehearsal`]
    pub fn rehearse(&self) -> Result<MetadataImage, RecoveryPlanError> {
        let rehearse =
            || rehearsal::rehearse(&self.continuation, &self.image, self.replaced_image.as_ref());
        outside_runtime(rehearse).map_err(|error| RecoveryPlanError::Rehearsal(with_causes(&error)))
    }

    /// Makes the checks of [`execute`](Self::execute), and changes nothing. Returns what it has
    /// found at the addresses of the old controllers. It cannot tell a stopped controller from one
    /// that is cut off from this machine.
    ///
    /// # Errors
    /// If the plan has conflicts, a directory is not empty, or an old controller may run.
    pub fn check(
        &self,
        spec: &ControllerSpec,
    ) -> Result<Vec<(Address, OldController)>, RecoveryPlanError> {
        if !self.options.accepts_conflicts && self.conflicts().is_some() {
            return Err(RecoveryPlanError::Conflicts);
        }
        let refusal = |error: &dyn Error| {
            RecoveryPlanError::Refused(format!("nothing was written: {}", with_causes(error)))
        };
        let listener = self.check_spec(spec).map_err(|error| refusal(&*error))?;
        directories::check(self, spec).map_err(|error| refusal(&*error))?;

        let known = self.sources.iter().flat_map(|source| source.controller_addresses(listener));
        let addresses = BTreeSet::from_iter(known.chain(spec.bootstrap_servers.iter().cloned()));
        let mut config = spec.client_security.connection_config();
        let timeout = self.options.timeout.unwrap_or(Duration::from_secs(5));
        config.connect_timeout = timeout.clamp(Duration::from_secs(1), MAX_TIMEOUT);
        config.request_timeout = config.connect_timeout;

        let probe = || {
            old_controllers::probe_all(
                addresses,
                &self.options.assume_stopped,
                self.cluster_id(),
                &config,
            )
        };
        let found = outside_runtime(probe).map_err(|error| refusal(&error))?;
        if found.iter().any(|(_, controller)| controller.may_run()) {
            return Err(RecoveryPlanError::OldControllers(found));
        }
        Ok(found)
    }

    /// Writes the empty directory of `spec`, whose controller becomes the only voter. A plan
    /// succeeds only once, because each such controller would be a quorum of its own.
    ///
    /// # Errors
    /// As [`check`](Self::check), or [`RecoveryPlanError::Incomplete`].
    pub fn execute(&self, spec: &ControllerSpec) -> Result<(), RecoveryPlanError> {
        self.execute_with_progress(spec, drop)
    }

    /// Like [`execute`](Self::execute). `progress` receives the number of bytes written so far.
    ///
    /// # Errors
    /// As [`execute`](Self::execute).
    pub fn execute_with_progress(
        &self,
        spec: &ControllerSpec,
        mut progress: impl FnMut(u64),
    ) -> Result<(), RecoveryPlanError> {
        if self.is_executed.swap(true, Ordering::SeqCst) {
            return Err(RecoveryPlanError::Refused(
                "this plan has recovered a controller already; start the others with empty directories".to_owned(),
            ));
        }

        let result = self.check(spec).and_then(|_| {
            let written = directories::write(self, spec, &mut progress);
            written.map_err(|error| RecoveryPlanError::Incomplete(with_causes(&*error)))
        });
        self.is_executed.store(result.is_ok(), Ordering::SeqCst);
        result
    }

    /// Returns the name of the first listener.
    fn check_spec<'a>(&self, spec: &'a ControllerSpec) -> Result<&'a str, Box<dyn Error>> {
        if let Some(other) = spec.cluster_id().filter(|id| *id != self.cluster_id()) {
            return Err(format!(
                "the spec is for cluster {other}, but the sources are of {}",
                self.cluster_id()
            )
            .into());
        }

        // Static voters have no directory ids. Two empty ones would elect each other, and an old
        // one would have a vote.
        if spec.static_voters.is_some() {
            return Err(
                "a recovered quorum is dynamic; replace static_voters by bootstrap_servers".into(),
            );
        }
        let first = spec
            .listeners
            .first()
            .map(|listener| &listener.endpoint)
            .filter(|endpoint| endpoint.port != 0);
        Ok(&first
            .ok_or("the first controller listener needs a fixed port, since the voters contain it")?
            .name)
    }

    fn images(&self) -> impl Iterator<Item = &MetadataImage> {
        [&self.image].into_iter().chain(&self.replaced_image)
    }
}

fn load_image(source: &RecoverySource) -> Result<MetadataImage, RecoveryPlanError> {
    let loaded = sources::load_metadata(&source.log);
    let image = loaded.map_err(|error| sources::invalid_source(&source.path, &*error))?.image;

    // Running brokers would take an empty image for the deletion of all topics.
    if !image.features().has_metadata_version() {
        return Err(RecoveryPlanError::Refused(format!(
            "{} has no metadata.version, so it ends before the cluster's first records. Nothing was \
             written. Use another source",
            source.path.display()
        )));
    }
    Ok(image)
}

/// The caller may be async, and tokio refuses to run one runtime inside another.
fn outside_runtime<T: Send, E: Send + From<io::Error>>(
    work: impl FnOnce() -> Result<T, E> + Send,
) -> Result<T, E> {
    thread::scope(|scope| {
        let worker = thread::Builder::new().spawn_scoped(scope, work)?;
        worker.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}
