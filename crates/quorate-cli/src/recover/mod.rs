//! `quorate recover`: passes its options to [`quorate::recovery`], and prints what that finds.

mod report;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, bail};
use bytesize::ByteSize;
use clap::Args;
use quorate::metadata::shards::RESERVED_TABLE_PREFIX;
use quorate::recovery::{RecoveryOptions, RecoveryPlan, RecoveryPlanError, RecoverySource};
use quorate::settings::{ControllerSettings, SecuritySettings, Settings, parse_address};
use quorate::types::Address;
use quorate::{Clock, ControllerSpec, ListenerSpec};

use crate::output;
use crate::settings_source::load_settings;

/// The bytes between two lines about the progress.
const PROGRESS_BYTES: u64 = 8 * 1024 * 1024;

/// Rebuild a quorum that has lost its majority, or whose addresses have all changed.
///
/// By default, only prints a plan: what each source contains, which source is chosen, and what may
/// be missing. With --execute, writes a new quorum into the empty directories of this controller's
/// configuration, with this controller as the only voter. Then format the other controllers with
/// --no-initial-controllers, and add them with `quorate quorum add`.
///
/// Stop all old controllers first, and never start a controller from their directories again.
#[derive(Debug, Args)]
pub struct Recover {
    /// The configuration of the controller to recover [default: the KAFKA_* variables].
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// A source to recover from: a backup, or the log directory of a controller or of a broker (the
    /// broker may be running). Sources are only read. List every source that has survived.
    #[arg(long, value_name = "PATH", required = true, num_args = 1..)]
    from: Vec<PathBuf>,
    /// Write the directories. Without this option, nothing is changed.
    #[arg(long)]
    execute: bool,
    /// Only test the sources: recover a controller in memory, and run it until it has committed a
    /// record. A rehearsal needs no configuration, and is safe while the cluster is running.
    #[arg(long, conflicts_with_all = ["execute", "config"])]
    rehearse: bool,
    /// Treat the old controller at this address as stopped although the address accepts
    /// connections, for example because a proxy listens there; can be repeated.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    assume_stopped: Vec<Address>,
    /// Replace an earlier recovery, even though the topics and partitions that the plan lists will
    /// lose records.
    #[arg(long)]
    accept_conflicts: bool,
    /// Trust this machine's clock, and recover even though the sources contain records with
    /// timestamps in the future.
    #[arg(long)]
    trust_clock: bool,
    /// The last level of your program that the cluster finalized. Needed if the sources predate
    /// that finalization.
    #[arg(long, value_name = "LEVEL", value_parser = clap::value_parser!(i16).range(1..))]
    program_level: Option<i16>,
    /// How long to wait for each old controller, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    timeout: u64,
}

impl Recover {
    /// Prints the plan, and executes it if that was requested.
    pub fn run(&self) -> anyhow::Result<bool> {
        let result = if self.rehearse { self.rehearse() } else { self.recover() };
        result.map(|()| true).map_err(|error| self.name_options(error))
    }

    fn rehearse(&self) -> anyhow::Result<()> {
        let plan = self.plan(Vec::new())?;
        report::program_level_text(&plan).iter().for_each(output::print_report);
        output::print_report(report::rehearsal_text(plan.chosen(), &plan.rehearse()?));
        Ok(())
    }

    fn recover(&self) -> anyhow::Result<()> {
        let settings = load_settings(self.config.as_deref(), &[])?;
        settings.warnings().iter().for_each(output::print_error);
        let controller = ControllerSettings::new(&settings)?;
        let spec = self.controller_spec(&settings, &controller)?;

        let plan = self.plan(controller.log_dirs.clone())?;
        output::print_report(report::plan_text(&plan, self.from.len(), &controller));
        report::program_level_text(&plan).iter().for_each(output::print_report);
        plan.conflicts().iter().map(report::conflicts_text).for_each(output::print_report);

        report::print_old_controllers(&plan.check(&spec)?);
        if !self.execute {
            output::print_progress("Nothing was written. Add --execute to recover.");
            return Ok(());
        }

        output::print_progress(format_args!("Writing {}", spec.metadata_log_dir.display()));
        let mut reported = 0;
        plan.execute_with_progress(&spec, |written| {
            if written >= reported + PROGRESS_BYTES {
                reported = written;
                output::print_progress(format_args!("  {} written", ByteSize(written)));
            }
        })?;

        // The metadata does not tell a manager from that setting, unless the manager has stored
        // something.
        let mut tables = plan.image().tables().iter().map(|(key, _)| &key.table);
        let has_only_shards = settings.boolean_value("quorate.shards.enable")
            && tables.all(|name| name.starts_with(RESERVED_TABLE_PREFIX));
        let has_manager = plan.image().has_manager() && !has_only_shards;
        output::print_report(report::next_steps_text(self.config.as_deref(), &plan, has_manager));
        report::repair_text(&plan, &controller).iter().for_each(output::print_report);
        output::print_progress(report::owner_of_files_text(&spec.metadata_log_dir));
        Ok(())
    }

    fn plan(&self, log_dirs: Vec<PathBuf>) -> Result<RecoveryPlan, RecoveryPlanError> {
        let mut sources = Vec::new();
        for path in &self.from {
            output::print_progress(format_args!("Reading {}", path.display()));
            sources.push(RecoverySource::read(path)?);
        }
        output::print_report(report::sources_text(&sources, Clock::new().now().wall));

        let mut options = RecoveryOptions::default();
        options.program_level = self.program_level;
        options.trusts_clock = self.trust_clock;
        options.accepts_conflicts = self.accept_conflicts;
        options.assume_stopped.clone_from(&self.assume_stopped);
        options.timeout = Some(Duration::from_secs(self.timeout));
        options.log_dirs = log_dirs;
        RecoveryPlan::new(sources, options)
    }

    /// The part of the spec that a recovery needs. [`ControllerSpec::from_settings`] would open the
    /// listeners, and needs formatted directories.
    fn controller_spec(
        &self,
        settings: &Settings,
        controller: &ControllerSettings,
    ) -> anyhow::Result<ControllerSpec> {
        // In the environment, the key only names initial voters.
        if let Some(file) =
            self.config.as_ref().filter(|_| controller.quorum.static_voters.is_some())
        {
            bail!(
                "{} sets controller.quorum.voters, but a recovered quorum is dynamic. On all controllers, \
                 replace it by controller.quorum.bootstrap.servers=HOST:PORT,… with the same addresses. \
                 If advertised.listeners is not set, set it to the controller's own address from that list. \
                 Brokers can keep their setting",
                file.display()
            );
        }

        let security = SecuritySettings::new(settings, controller)?;
        let directory = &controller.metadata_log_dir;
        let mut spec = ControllerSpec::formatted(
            controller.node,
            "",
            directory,
            controller.endpoint().clone(),
        );
        let endpoints = controller.listeners.iter().map(|listener| listener.endpoint.clone());
        spec.listeners = endpoints.map(|at| ListenerSpec::new(at, Default::default())).collect();
        spec.bootstrap_servers.clone_from(&controller.quorum.bootstrap_servers);
        Ok(spec.with_client_security(security.outgoing))
    }

    /// The library's errors name the fields of its options, and the operator needs those of the
    /// command.
    fn name_options(&self, error: anyhow::Error) -> anyhow::Error {
        match error.downcast_ref() {
            Some(RecoveryPlanError::ClockBehind(path)) => anyhow!(
                "the last record of {} is more than an hour ahead of the clock of this machine. Nothing was \
                 written. Set the clock, or add --trust-clock if it is right",
                path.display()
            ),
            Some(RecoveryPlanError::ProgramLevel(reason)) => {
                let level = self.program_level.unwrap_or_default();
                anyhow!("--program-level {level} is refused, and nothing was written: {reason}")
            }
            Some(RecoveryPlanError::Conflicts) => anyhow!(
                "this recovery costs records. Nothing was written. Save them, and add --accept-conflicts"
            ),
            Some(RecoveryPlanError::OldControllers(found)) => {
                report::print_old_controllers(found);
                anyhow!(
                    "{}. Nothing was written. Stop all old controllers first",
                    report::obstacles_text(found)
                )
            }
            _ => error,
        }
    }
}
