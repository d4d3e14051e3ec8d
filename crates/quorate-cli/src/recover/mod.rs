//! `quorate recover`: writes a quorum of one controller that continues the history of a lost one.
//!
//! 1. Read and verify the sources. They must be of one cluster, and must not have diverged
//!    (`sources.rs`).
//! 2. Let [`RecoveryPlan`] choose among them, and print what that means (`report.rs`).
//! 3. Check that the directories of the configuration are empty, and that no old controller runs
//!    (`old_controllers.rs`).
//! 4. With `--execute`, write the directories. `meta.properties` of the metadata log comes last, so
//!    nothing starts from an interrupted run.

mod old_controllers;
mod report;
mod sources;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use bytesize::ByteSize;
use clap::Args;
use quorate::__private::rehearse_recovery;
use quorate::client::ConnectionConfig;
use quorate::metadata::MetadataImage;
use quorate::metadata::balancing::REPLACE_AFTER_CONFIG;
use quorate::metadata::shards::RESERVED_TABLE_PREFIX;
use quorate::settings::{ControllerSettings, SecuritySettings, parse_address, voter_at};
use quorate::storage::vfs::{OsVfs, Vfs};
use quorate::storage::{MetaProperties, file_names};
use quorate::types::{Address, DirectoryId, Voter, VoterSet, WallTime};
use quorate_kafka_node::recovery::{find_conflicts, raise_program_level, recovered_snapshot};
use quorate_node::recovery::{RecoveryPlan, check_target, write_directory};
use quorate_runtime::{Clock, os_seeded_rng};

use self::sources::SurvivingLog;
use crate::output;
use crate::settings_source::load_settings;
use crate::shell::shell_quote;

/// The bytes between two lines about the progress.
const PROGRESS_BYTES: u64 = 8 * 1024 * 1024;

/// How far the clock of this machine may be behind those that have written the sources.
const MAX_CLOCK_SKEW_MS: i64 = 60 * 60 * 1000;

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
        if self.rehearse {
            return self.rehearse();
        }

        let settings = load_settings(self.config.as_deref(), &[])?;
        settings.warnings().iter().for_each(output::print_error);
        let controller = ControllerSettings::new(&settings)?;
        self.check_configuration(&controller)?;
        let security = SecuritySettings::new(&settings, &controller)?;

        let (sources, plan) = self.plan()?;
        output::print_report(report::plan_text(&plan, &sources, &controller));

        let images = self.load_images(&plan, &sources)?;
        self.check_conflicts(&plan, &images)?;

        let cluster_id = sources[plan.chosen].log.cluster_id();
        check_directories(&controller, cluster_id).context("nothing was written")?;
        self.check_old_controllers(&controller, security, &sources)?;
        if !self.execute {
            output::print_progress("Nothing was written. Add --execute to recover.");
            return Ok(true);
        }

        write_directories(&controller, cluster_id, &plan, &images)
            .context("the recovery is incomplete; remove the cause and repeat the command")?;

        // The metadata does not tell a manager from that setting, unless the manager has stored
        // something.
        let mut tables = images.chosen.tables().iter().map(|(key, _)| &key.table);
        let has_only_shards = settings.boolean_value("quorate.shards.enable")
            && tables.all(|name| name.starts_with(RESERVED_TABLE_PREFIX));
        let has_manager = images.chosen.has_manager() && !has_only_shards;
        output::print_report(report::next_steps_text(
            self.config.as_deref(),
            cluster_id,
            &plan,
            has_manager,
        ));
        let mut sources = [Some(&images.chosen), images.replaced.as_ref()].into_iter().flatten();
        if let Some(delay) = sources.find_map(|image| image.balancer_settings().replace_after) {
            let delay = delay.as_millis();
            let address = shell_quote(&Address::from(controller.endpoint()).to_string());
            output::print_report(format_args!(
                "The repair of replicas is switched off, because the recovered ISRs may be stale. When all brokers\n\
                 that still exist follow the recovered log, run this, with --command-config if the listener is secured:\n  \
                 quorate configs --cluster --set {REPLACE_AFTER_CONFIG}={delay} --bootstrap-controller {address}"
            ));
        }
        output::print_progress(report::owner_of_files_text(&controller.metadata_log_dir));
        Ok(true)
    }

    fn rehearse(&self) -> anyhow::Result<bool> {
        let (sources, plan) = self.plan()?;
        let images = self.load_images(&plan, &sources)?;
        let recovered = rehearse_recovery(&plan, &images.chosen, images.replaced.as_ref())
            .context("the rehearsal has failed")?;
        output::print_report(report::rehearsal_text(&sources[plan.chosen], &recovered));
        Ok(true)
    }

    fn plan(&self) -> anyhow::Result<(Vec<SurvivingLog>, RecoveryPlan)> {
        let sources = sources::read_sources(&self.from)?;
        let now = Clock::new().now().wall;
        output::print_report(report::sources_text(&sources, now));
        sources::check_not_diverged(&sources)?;
        self.check_clock(&sources, now)?;
        let summaries: Vec<_> = sources.iter().map(|source| source.summary.clone()).collect();
        let plan = RecoveryPlan::new(&summaries, now)?;
        Ok((sources, plan))
    }

    /// Loads the metadata, with the program level of the recovered cluster.
    fn load_images(
        &self,
        plan: &RecoveryPlan,
        sources: &[SurvivingLog],
    ) -> anyhow::Result<SourceImages> {
        let mut images = SourceImages::load(plan, sources)?;

        // A recovery keeps the level of the one that it replaces, so the option must not be below
        // that either.
        let replaced_level = images.replaced.as_ref().map_or(1, MetadataImage::program_level);
        if let Some(level) = self.program_level {
            let refusal = || format!("--program-level {level} is refused, and nothing was written");
            if level < replaced_level {
                bail!("{}: the earlier recovery is at level {replaced_level}", refusal());
            }
            raise_program_level(&mut images.chosen, level).with_context(refusal)?;
        }

        if images.chosen.features().has_tables() {
            let level = images.chosen.program_level().max(replaced_level);
            output::print_report(format!(
                "The recovered cluster is at level {level} of its program. If a higher level was finalized after the\n\
                 sources ended, pass it with --program-level.\n"
            ));
        }
        Ok(images)
    }

    fn check_configuration(&self, controller: &ControllerSettings) -> anyhow::Result<()> {
        let file = self.config.as_deref().unwrap_or(Path::new("KAFKA_LISTENERS")).display();

        // Static voters have no directory ids. Two empty ones would elect each other, and an old
        // one would have a vote. In the environment the key only names initial voters.
        if self.config.is_some() && controller.quorum.static_voters.is_some() {
            bail!(
                "{file} sets controller.quorum.voters, but a recovered quorum is dynamic. On all controllers, \
                 replace it by controller.quorum.bootstrap.servers=HOST:PORT,… with the same addresses. \
                 If advertised.listeners is not set, set it to the controller's own address from that list. \
                 Brokers can keep their setting"
            );
        }
        if controller.endpoint().port == 0 {
            bail!(
                "{file}: the first controller listener needs a fixed port, since the voters contain it"
            );
        }
        Ok(())
    }

    /// The margins grow with the time, which also decides whether an earlier recovery can be
    /// replaced.
    fn check_clock(&self, sources: &[SurvivingLog], now: WallTime) -> anyhow::Result<()> {
        let is_ahead = |at: WallTime| at.0.saturating_sub(now.0) > MAX_CLOCK_SKEW_MS;
        let ahead = sources.iter().find(|source| source.last_record_at.is_some_and(is_ahead));
        if let Some(source) = ahead.filter(|_| !self.trust_clock) {
            bail!(
                "the last record of {} is more than an hour ahead of the clock of this machine. Nothing was \
                 written. Set the clock, or add --trust-clock if it is right",
                source.path.display()
            );
        }
        Ok(())
    }

    fn check_conflicts(&self, plan: &RecoveryPlan, images: &SourceImages) -> anyhow::Result<()> {
        let Some(replaced) = &images.replaced else {
            return Ok(());
        };
        let Some(text) = report::conflicts_text(&find_conflicts(plan, &images.chosen, replaced))
        else {
            return Ok(());
        };

        output::print_report(text);
        if !self.accept_conflicts {
            bail!(
                "this recovery costs records. Nothing was written. Save them, and add --accept-conflicts"
            );
        }
        Ok(())
    }

    fn check_old_controllers(
        &self,
        controller: &ControllerSettings,
        security: SecuritySettings,
        sources: &[SurvivingLog],
    ) -> anyhow::Result<()> {
        let listener = &controller.endpoint().name;
        let mut addresses: BTreeSet<Address> =
            sources.iter().flat_map(|source| source.controller_addresses(listener)).collect();
        addresses.extend(controller.quorum.bootstrap_servers.iter().cloned());

        let mut config = ConnectionConfig::with_timeout(Duration::from_secs(self.timeout.max(1)));
        config.tls = security.outgoing.tls().map(|tls| tls.client_config());
        config.credentials = security.outgoing.credentials().cloned();
        let cluster_id = sources[0].log.cluster_id();
        old_controllers::check_stopped(&addresses, &self.assume_stopped, cluster_id, &config)
    }
}

/// The metadata of the sources that a plan uses.
struct SourceImages {
    chosen: MetadataImage,
    replaced: Option<MetadataImage>,
}

impl SourceImages {
    fn load(plan: &RecoveryPlan, sources: &[SurvivingLog]) -> anyhow::Result<SourceImages> {
        let load = |index: usize| {
            let path = sources[index].path.display();
            let log = &sources[index].log;
            output::print_progress(format_args!("Loading {path}"));
            let image = sources::load_metadata(log)?.image;

            // Running brokers would take an empty image for the deletion of all topics.
            if !image.features().has_metadata_version() {
                bail!(
                    "{path} has no metadata.version, so it ends before the cluster's first records. Nothing was \
                     written. Use another source"
                );
            }
            Ok(image)
        };
        Ok(SourceImages {
            chosen: load(plan.chosen)?,
            replaced: plan.replaced.map(load).transpose()?,
        })
    }
}

/// The directories of `log.dirs` that do not hold the metadata log.
fn other_directories(controller: &ControllerSettings) -> impl Iterator<Item = &PathBuf> {
    controller.log_dirs.iter().filter(|dir| **dir != controller.metadata_log_dir)
}

fn check_directories(controller: &ControllerSettings, cluster_id: &str) -> anyhow::Result<()> {
    check_target(&OsVfs, &controller.metadata_log_dir)?;
    for dir in other_directories(controller) {
        check_has_no_data(dir, controller)?;
        if OsVfs.exists(&dir.join(file_names::META_PROPERTIES)) {
            MetaProperties::read(&OsVfs, dir)?.check_owner(dir, cluster_id, controller.node)?;
        }
    }
    Ok(())
}

/// A controller stores nothing in its other directories. They may be formatted, also by an
/// interrupted run.
fn check_has_no_data(dir: &Path, controller: &ControllerSettings) -> anyhow::Result<()> {
    let entries = match OsVfs.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.with_context(|| format!("cannot read {}", dir.display()))?,
    };

    let is_harmless = |name: &str| {
        name.starts_with(file_names::META_PROPERTIES)
            || [file_names::BOOTSTRAP_CHECKPOINT, file_names::LOCK, "lost+found"].contains(&name)
            || controller.log_dirs.iter().any(|other| other.starts_with(dir.join(name)))
    };
    if let Some(entry) = entries.iter().find(|entry| !is_harmless(&entry.name)) {
        bail!("{} holds data ({}); move it away", dir.display(), entry.name);
    }
    Ok(())
}

fn write_directories(
    controller: &ControllerSettings,
    cluster_id: &str,
    plan: &RecoveryPlan,
    images: &SourceImages,
) -> anyhow::Result<()> {
    // The directory id is new, so no old directory is a voter, not even one of this node.
    let mut rng = os_seeded_rng();
    let mut new_properties = || MetaProperties {
        cluster_id: Some(cluster_id.to_owned()),
        node: Some(controller.node),
        directory: Some(DirectoryId(rng.uuid())),
    };
    let properties = new_properties();
    let voter = own_voter(controller, properties.directory);
    let voters = VoterSet::default().with_voter(controller.node, voter);
    let mut content =
        recovered_snapshot(plan, &images.chosen, images.replaced.as_ref(), Some(voters))?;

    let now = Clock::new().now().wall;
    for dir in other_directories(controller) {
        OsVfs.create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        if !OsVfs.exists(&dir.join(file_names::META_PROPERTIES)) {
            new_properties().write(&OsVfs, dir, now)?;
        }
    }

    let dir = &controller.metadata_log_dir;
    output::print_progress(format_args!("Writing {}", dir.display()));
    let mut reported = 0;
    let mut report_progress = |written: u64| {
        if written >= reported + PROGRESS_BYTES {
            reported = written;
            output::print_progress(format_args!("  {} written", ByteSize(written)));
        }
    };
    let id = plan.point.start;
    Ok(write_directory(&OsVfs, dir, &properties, id, &mut *content, now, &mut report_progress)?)
}

/// This controller with all its listeners, since brokers may use any of them.
fn own_voter(controller: &ControllerSettings, directory: Option<DirectoryId>) -> Voter {
    let first = controller.endpoint();
    Voter {
        endpoints: controller.listeners.iter().map(|listener| listener.endpoint.clone()).collect(),
        ..voter_at(Address::new(first.host.clone(), first.port), &first.name, directory)
    }
}
