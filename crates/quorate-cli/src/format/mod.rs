//! `quorate format`: formats a controller's log directories like Kafka's `kafka-storage format`.
//!
//! 1. Validate the configuration and the arguments.
//! 2. Check all directories. Fail if one is already formatted, or belongs to another cluster or
//!    node.
//! 3. Format the directories.

pub mod scram;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::{ArgAction, Args};
use quorate::metadata::{Features, MetadataVersion};
use quorate::settings::{NodeSettings, parse_initial_controller, voter_at};
use quorate::storage::vfs::OsVfs;
use quorate::storage::{FormatSpec, MetaProperties, StorageError};
use quorate::types::{DirectoryId, ReplicaKey, Rng, VoterSet};
use quorate_controller::__private::default_feature_levels;
use quorate_node::bootstrap::{ClusterBootstrap, InitialVoters};
use quorate_node::io::Address;
use quorate_runtime::{Clock, os_seeded_rng};

use crate::output;
use crate::password::PasswordReader;
use crate::settings_source::load_settings;

const ELR_FEATURE: &str = "eligible.leader.replicas.version";
const KRAFT_FEATURE: &str = "kraft.version";

const UNSET_LOG_DIRS: &str = "log.dirs is not set, and the default, /tmp/kafka-logs, would lose \
    the node's data; set log.dirs to a directory on a persistent disk";

/// Format the log directories of a controller or a broker before its first start.
///
/// Writes the same files as `kafka-storage format`: meta.properties and bootstrap.checkpoint in
/// each log directory, and the voters of a new dynamic quorum in the metadata log directory.
///
/// Unless controller.quorum.voters is set, a controller needs one of these options: --standalone
/// for a quorum with a single controller, --initial-controllers with the same list on each
/// controller of a new quorum, or --no-initial-controllers for a controller that joins an existing
/// quorum.
#[derive(Debug, Args)]
pub struct Format {
    /// The node's configuration (a Kafka properties file)
    /// [default: the KAFKA_* variables, with a dynamic quorum].
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The cluster's id, which all of its nodes share. `quorate random-uuid` generates one.
    #[arg(short = 't', long, value_name = "ID", allow_hyphen_values = true)]
    cluster_id: String,
    /// Create a dynamic quorum with this controller as the only voter.
    #[arg(short, long, group = "quorum")]
    standalone: bool,
    /// Create a dynamic quorum with these voters. Use the same list on each of them.
    #[arg(short = 'I', long, group = "quorum", value_name = "ID@HOST:PORT:DIR,…")]
    initial_controllers: Option<String>,
    /// Create no quorum: the controller joins an existing one later.
    #[arg(short = 'N', long, group = "quorum")]
    no_initial_controllers: bool,
    /// The release that determines the initial features, such as 4.0 or 4.4-IV2 [default: 4.2-IV1].
    #[arg(short, long, value_name = "RELEASE")]
    release_version: Option<String>,
    /// The initial level of a feature; can be repeated.
    #[arg(short, long, value_name = "NAME=LEVEL", action = ArgAction::Append)]
    feature: Vec<String>,
    /// A SCRAM credential, such as SCRAM-SHA-512=[name=alice]; can be repeated.
    ///
    /// The command asks for the password, or reads it as one line from the standard input. Kafka's
    /// field `password=` works too, but every user of the machine can read it.
    #[arg(short = 'S', long, value_name = "SPEC", action = ArgAction::Append)]
    add_scram: Vec<String>,
    /// Skip directories that are already formatted.
    #[arg(short = 'g', long)]
    ignore_formatted: bool,
}

impl Format {
    /// Formats the directories.
    pub fn run(&self) -> anyhow::Result<bool> {
        let settings = load_settings(self.config.as_deref(), &[])?;
        settings.warnings().iter().for_each(output::print_error);
        let mut node = NodeSettings::new(&settings)?;
        if settings.is_from_environment() {
            node.quorum.static_voters = None;
        }
        if self.cluster_id.trim().is_empty() {
            bail!("the cluster id is empty; create one with `quorate random-uuid`");
        }

        let mut rng = os_seeded_rng();
        let voters = self.initial_voters(&node, &mut rng)?;
        let version = self.metadata_version()?;
        let is_dynamic = node.quorum.static_voters.is_none();
        let features = feature_levels(version, &parse_feature_levels(&self.feature)?, is_dynamic)?;

        // A broker's replicas would be in /tmp also if its metadata is elsewhere.
        let has_data_directory = settings.is_set("log.dirs") || settings.is_set("log.dir");
        let has_controller_directory = !node.is_broker && settings.is_set("metadata.log.dir");
        let uses_default_directory = !has_data_directory && !has_controller_directory;

        let unformatted = match self.unformatted_directories(&node) {
            // The whole machine shares the default directory, so another cluster, node or user may
            // own it. That error alone would suggest deleting their data.
            Err(error) if uses_default_directory && error.is::<StorageError>() => {
                return Err(error.context(UNSET_LOG_DIRS));
            }
            result => result?,
        };
        if unformatted.is_empty() {
            // A start script runs this command each time, and then nobody may be asked.
            scram::scram_records(&self.add_scram, version, |_| Ok("unused".to_owned()))?;
            output::print_line(format_args!("All of the log directories are already formatted."));
            return Ok(true);
        }

        if uses_default_directory {
            bail!(UNSET_LOG_DIRS);
        }

        if unformatted.contains(&&*node.metadata_log_dir) {
            settings.check_open_access()?;
        }

        // An existing quorum with SCRAM must still be able to replace a disk.
        if let Some(listener) = &node.controller_listener
            && !self.no_initial_controllers
            && unformatted.contains(&&*node.metadata_log_dir)
        {
            settings.check_controller_mechanism(listener).map_err(|error| {
                anyhow::anyhow!(
                    "{error}; to replace a disk in a quorum that already uses SCRAM, add \
                     --no-initial-controllers"
                )
            })?;
        }

        // This comes last, because it may ask for passwords.
        let mut passwords = PasswordReader::default();
        let records = scram::scram_records(&self.add_scram, version, |user| passwords.read(user))?;
        passwords.finish()?;

        for dir in unformatted {
            let is_metadata = *dir == node.metadata_log_dir;
            let initial_voters = voters.clone().filter(|_| is_metadata);
            let own_voter = initial_voters.as_ref().and_then(|voters| voters.get(node.node));
            let kind = match (is_metadata, &initial_voters, own_voter) {
                (false, ..) => "data directory",
                (true, None, _) => "metadata directory",
                (true, Some(_), None) => "dynamic metadata directory",
                (true, Some(_), Some(_)) => "dynamic metadata voter directory",
            };
            output::print_line(format_args!(
                "Formatting {kind} {} with metadata.version {version}.",
                dir.display()
            ));

            let directory = own_voter.and_then(|voter| voter.directory);
            let directory = directory.unwrap_or_else(|| DirectoryId(rng.uuid()));
            let now = Clock::new().now().wall;
            let mut spec = FormatSpec::new(self.cluster_id.clone(), node.node, directory, now);
            spec.features = features.clone();
            spec.records = records.clone();
            spec.initial_voters = initial_voters;
            quorate::storage::format(&OsVfs, dir, &spec)?;

            // Otherwise a start with variables could not tell this directory from one of a new
            // static quorum.
            let joins = self.no_initial_controllers && node.controller_listener.is_some();
            if is_metadata && joins && settings.is_from_environment() {
                let owner = ReplicaKey::new(spec.node, Some(spec.directory));
                let bootstrap = ClusterBootstrap {
                    cluster_id: spec.cluster_id,
                    initial_voters: InitialVoters::new(),
                };
                bootstrap.save(&OsVfs, dir, owner, spec.at)?;
            }
        }
        Ok(true)
    }

    /// The voters of a new dynamic quorum.
    fn initial_voters(
        &self,
        node: &NodeSettings,
        rng: &mut Rng,
    ) -> anyhow::Result<Option<VoterSet>> {
        let creates_quorum = self.standalone || self.initial_controllers.is_some();
        let Some(own) = &node.controller_listener else {
            if creates_quorum {
                bail!("this node is only a broker, so it cannot be one of the initial controllers");
            }
            return Ok(None);
        };

        if node.quorum.static_voters.is_some() {
            if creates_quorum {
                bail!(
                    "controller.quorum.voters is set, so the quorum is static; for a dynamic quorum, \
                     replace it by controller.quorum.bootstrap.servers"
                );
            }
            return Ok(None);
        }

        let listener = &own.endpoint.name;
        if self.standalone {
            // Like Kafka. The controller replaces localhost by its host name when it becomes the
            // leader.
            let host =
                if own.has_configured_host { own.endpoint.host.as_str() } else { "localhost" };
            let address = Address::new(host, own.endpoint.port);
            let own_voter = voter_at(address, listener, Some(DirectoryId(rng.uuid())));
            return Ok(Some(VoterSet::default().with_voter(node.node, own_voter)));
        }

        if let Some(list) = &self.initial_controllers {
            return parse_initial_voters(list, listener).map(Some);
        }

        if !self.no_initial_controllers {
            bail!(
                "the quorum is dynamic, so one of these options is required: \
                 --standalone, --initial-controllers, or --no-initial-controllers"
            );
        }
        Ok(None)
    }

    fn metadata_version(&self) -> anyhow::Result<MetadataVersion> {
        let given = parse_feature_levels(&self.feature)?;
        match (given.get(MetadataVersion::FEATURE), &self.release_version) {
            (Some(_), Some(_)) => {
                bail!("use only one of --release-version and --feature metadata.version=…")
            }
            (Some(level), None) => MetadataVersion::from_level(*level).with_context(|| {
                format!(
                    "metadata.version {level} is unknown; the known levels are {} to {}",
                    MetadataVersion::MINIMUM.level(),
                    MetadataVersion::LATEST.level()
                )
            }),
            (None, Some(release)) => parse_release_version(release),
            (None, None) => Ok(MetadataVersion::DEFAULT),
        }
    }

    /// The directories that are not formatted yet. The others must belong to this cluster and node.
    fn unformatted_directories<'a>(&self, node: &'a NodeSettings) -> anyhow::Result<Vec<&'a Path>> {
        let mut unformatted = Vec::new();
        let mut formatted = None;
        for dir in &node.log_dirs {
            match MetaProperties::read(&OsVfs, dir) {
                Ok(found) => {
                    found.check_owner(dir, &self.cluster_id, node.node)?;
                    formatted = formatted.or(Some(dir));
                }
                Err(StorageError::NotFormatted { .. } | StorageError::DirectoryNotFound { .. }) => {
                    unformatted.push(dir.as_path());
                }
                Err(error) => return Err(error.into()),
            }
        }
        match formatted {
            Some(dir) if !self.ignore_formatted => bail!(
                "Log directory {} is already formatted. Use --ignore-formatted to ignore this \
                 directory and format the others.",
                dir.display()
            ),
            _ => Ok(unformatted),
        }
    }
}

fn parse_initial_voters(list: &str, listener: &str) -> anyhow::Result<VoterSet> {
    let mut voters = VoterSet::default();
    for text in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let (id, address, directory) = parse_initial_controller(text)?;
        if voters.contains_id(id) {
            bail!("--initial-controllers: {id} is listed twice");
        }
        voters = voters.with_voter(id, voter_at(address, listener, Some(directory)));
    }
    if voters.is_empty() {
        bail!("--initial-controllers: the list is empty");
    }
    Ok(voters)
}

/// The newest `metadata.version` of a release: `4.0`, `4.0.1` and `4.0-IV3` mean the same version.
fn parse_release_version(text: &str) -> anyhow::Result<MetadataVersion> {
    let mut parts = text.split('.');
    let release = match (parts.next(), parts.next()) {
        (Some(major), Some(minor)) => format!("{major}.{minor}"),
        _ => text.to_owned(),
    };
    let levels = (MetadataVersion::MINIMUM.0..=MetadataVersion::LATEST.0).rev();
    levels
        .map(MetadataVersion)
        .find(|version| {
            let name = version.to_string();
            name == release || name.split("-IV").next() == Some(&release)
        })
        .with_context(|| {
            format!(
                "the release {text} is unknown; the known releases are {} to {}",
                MetadataVersion::MINIMUM,
                MetadataVersion::LATEST
            )
        })
}

fn parse_feature_levels(features: &[String]) -> anyhow::Result<BTreeMap<String, i16>> {
    let parse = |text: &String| {
        let (name, level) = text.split_once('=')?;
        Some((name.trim().to_owned(), level.trim().parse().ok()?))
    };
    features
        .iter()
        .map(|text| parse(text).with_context(|| format!("--feature {text}: expected NAME=LEVEL")))
        .collect()
}

/// The level of every feature.
fn feature_levels(
    version: MetadataVersion,
    given: &BTreeMap<String, i16>,
    is_dynamic: bool,
) -> anyhow::Result<Vec<(String, i16)>> {
    let mut levels: BTreeMap<String, i16> = default_feature_levels(version)
        .into_iter()
        .map(|(name, level)| (name.to_owned(), level))
        .collect();

    let supported = Features::supported();
    for (name, level) in given {
        let Some(known) = supported.get(name) else {
            let names: Vec<&str> = supported.keys().map(String::as_str).collect();
            bail!("Unsupported feature: {name}. Supported features are: {}", names.join(", "));
        };
        if !(known.min..=known.max).contains(level) {
            bail!("{name}={level} is not supported; the levels are {} to {}", known.min, known.max);
        }
        levels.insert(name.clone(), *level);
    }

    match (given.get(KRAFT_FEATURE), is_dynamic) {
        (Some(0), true) => bail!(
            "Cannot set kraft.version to 0 if controller.quorum.voters is empty: a dynamic quorum \
             needs level 1; omit --feature kraft.version"
        ),
        (Some(1), false) => bail!(
            "Cannot set kraft.version to 1 unless controller.quorum.voters is empty and one of \
             --standalone, --initial-controllers, or --no-initial-controllers is used"
        ),
        _ => {}
    }

    if levels.get(ELR_FEATURE).is_some_and(|level| *level > 0) && !version.has_elr() {
        bail!(
            "{ELR_FEATURE} could not be set to 1 because it depends on metadata.version={} ({})",
            MetadataVersion::V4_0_IV1.level(),
            MetadataVersion::V4_0_IV1
        );
    }

    Ok(levels.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_have_kafkas_names() {
        for (text, version) in [
            ("3.3-IV3", 7),
            ("3.9", 21),
            ("4.0", 25),
            ("4.0.1", 25),
            ("4.0-IV1", 23),
            ("4.2", 29),
            ("4.2.0", 29),
            ("4.3", 30),
            ("4.4-IV1", 32),
            ("4.4", 33),
        ] {
            assert_eq!(parse_release_version(text).unwrap(), MetadataVersion(version), "{text}");
        }
        for bad in ["", "4", "29", "3.2", "4.5", "4.0-IV9", "5.0"] {
            assert!(parse_release_version(bad).is_err(), "{bad}");
        }
    }

    fn feature_problem(version: i16, feature: &str, is_dynamic: bool) -> String {
        let given = parse_feature_levels(&[feature.to_owned()]).unwrap();
        let result = feature_levels(MetadataVersion(version), &given, is_dynamic);
        result.unwrap_err().to_string()
    }

    #[test]
    fn invalid_features_are_rejected() {
        assert!(feature_problem(29, "a.b=1", true).starts_with("Unsupported feature: a.b."));
        assert!(feature_problem(29, "group.version=2", true).contains("levels are 0 to 1"));
        assert!(feature_problem(29, "kraft.version=0", true).contains("needs level 1"));
        assert!(feature_problem(29, "kraft.version=1", false).contains("unless"));
        assert!(feature_problem(22, &format!("{ELR_FEATURE}=1"), true).contains("depends on"));
        assert!(parse_feature_levels(&["a".into()]).is_err());
    }
}
