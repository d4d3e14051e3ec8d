//! The `quorate` binary: a Kafka controller and the tools to operate it.
//!
//! Most users only install the binary. You need this library if you want the same program with your
//! own replica placer or policies, which are compiled in. Call [`run`], which is the whole program,
//! from your own `main`. The commands, the properties file and the metrics stay the same. For
//! example, this controller enforces a naming rule for topics:
//!
//! ```no_run
//! use quorate::controller::{ApiError, CreateTopicPolicy, NewTopic, Plugins};
//! use quorate::types::ErrorCode;
//!
//! /// Topics belong to a team.
//! struct TeamPrefix;
//!
//! impl CreateTopicPolicy for TeamPrefix {
//!     fn check(&self, topic: &NewTopic<'_>) -> Result<(), ApiError> {
//!         match topic.name.split_once('.') {
//!             Some(_) => Ok(()),
//!             None => Err(ApiError::new(ErrorCode::PolicyViolation, "name it <team>.<topic>")),
//!         }
//!     }
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     quorate_cli::run(Plugins::default().with_create_topic_policy(TeamPrefix))
//! }
//! ```
//!
//! `examples/custom_controller.rs` in the repository shows a custom placer.
#![forbid(unsafe_code)]

// Each subcommand has a module, whose `run` returns whether it succeeded, or an error.
mod dump;
mod format;
mod info;
mod json;
mod output;
mod password;
mod recover;
mod remote;
mod settings_source;
mod shell;
mod show_settings;
mod snapshot;
mod start;
mod table_entry;

use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use quorate::controller::Plugins;
use quorate::settings;

/// A metadata controller for Kafka clusters (KRaft) and the tools to operate it.
///
/// Controllers store the metadata of a cluster: topics, brokers, configuration. Kafka's brokers,
/// clients and tools work with them as with Kafka's own controllers.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, propagate_version = true)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Format(format::Format),
    Info(info::Info),
    Start(start::Start),
    Health(remote::health::Health),
    Quorum(remote::quorum::Quorum),
    Topics(remote::topics::Topics),
    Shards(remote::shards::Shards),
    Brokers(remote::brokers::Brokers),
    Configs(remote::configs::Configs),
    Acls(remote::acls::Acls),
    Users(remote::users::Users),
    Table(remote::table::Table),
    Features(remote::features::FeaturesCommand),
    Rebalance(remote::rebalance::Rebalance),
    Backup(remote::backup::Backup),
    Recover(recover::Recover),
    Dump(dump::Dump),
    Snapshot(snapshot::Snapshot),
    Settings(show_settings::ShowSettingKeys),
    /// Print a new random id, for a cluster or a directory.
    RandomUuid,
    /// Print a completion script for a shell.
    ///
    /// For bash: quorate completions bash > /etc/bash_completion.d/quorate
    Completions {
        /// The shell.
        shell: Shell,
    },
}

/// Disables huge pages for the heap. A controller allocates many small objects, and each of them
/// can keep a whole huge page resident.
#[cfg(target_os = "linux")]
fn disable_huge_pages() {
    // A failure only costs memory.
    let _ = nix::sys::prctl::set_thp_disable(true);
}

/// Runs the binary with the arguments of this process. The subcommands `start` and `info` use the
/// plugins, and `rebalance` and `brokers drain` plan with the rules of their placer.
///
/// Returns the exit code: 0 for success, 1 for failure. Wrong usage ends the process with 2.
///
/// `quorate` uses the allocator mimalloc. A `main` of your own has to set the allocator itself.
pub fn run(plugins: Plugins) -> ExitCode {
    #[cfg(target_os = "linux")]
    disable_huge_pages();

    // On a usage error this exits with code 2.
    let args = Args::parse();
    let done = match args.command {
        Command::Format(format) => format.run(),
        Command::Info(info) => info.run(&plugins),
        Command::Start(start) => start.run(plugins),
        Command::Health(health) => health.run(),
        Command::Quorum(quorum) => quorum.run(),
        Command::Topics(topics) => topics.run(),
        Command::Shards(shards) => shards.run(),
        Command::Brokers(brokers) => brokers.run(&plugins),
        Command::Configs(configs) => configs.run(),
        Command::Acls(acls) => acls.run(),
        Command::Users(users) => users.run(),
        Command::Table(table) => table.run(),
        Command::Features(features) => features.run(),
        Command::Rebalance(rebalance) => rebalance.run(&plugins),
        Command::Backup(backup) => backup.run(),
        Command::Recover(recover) => recover.run(),
        Command::Dump(dump) => dump.run(),
        Command::Snapshot(snapshot) => snapshot.run(),
        Command::Settings(show) => show.run(),
        Command::RandomUuid => {
            output::print_line(quorate_runtime::os_seeded_rng().uuid());
            Ok(true)
        }
        Command::Completions { shell } => {
            let mut command = Args::command();
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command, "quorate", &mut script);
            output::print_text(String::from_utf8_lossy(&script));
            Ok(true)
        }
    };

    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            output::print_failure(&error);
            ExitCode::FAILURE
        }
    }
}

/// Validates the contents of a controller's properties file as `quorate start` does, and returns
/// the warnings. `file` is its name in the messages.
///
/// The check reads the keys, certificates and secrets that the file refers to, and resolves the
/// host names in connection quotas, but opens no log directory and no listener.
///
/// ```
/// let error = quorate_cli::validate_config("c1.properties".as_ref(), b"node.id=one").unwrap_err();
/// assert!(error.to_string().starts_with("c1.properties:1: node.id=one: must be"));
/// ```
///
/// # Errors
/// The invalid settings, with their lines.
pub fn validate_config(
    file: &Path,
    contents: &[u8],
) -> Result<Vec<String>, settings::SettingsError> {
    let settings = settings::Settings::parse(file, contents, &[])?;
    let controller = settings::ControllerSettings::new(&settings)?;
    let security = settings::SecuritySettings::new(&settings, &controller)?;
    Ok([settings.warnings(), &security.warnings].concat())
}

/// Runs the code in the README and the documentation as doctests.
#[cfg(doctest)]
mod pages {
    #[doc = include_str!("../../../README.md")]
    struct ProjectReadme;
    #[doc = include_str!("../../../docs/placement.md")]
    struct Placement;
    #[doc = include_str!("../../../docs/operations/security.md")]
    struct Security;
    #[doc = include_str!("../../../docs/recovery.md")]
    struct Recovery;
}
