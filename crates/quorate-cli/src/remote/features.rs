//! `quorate features`: shows which levels the nodes support, and finalizes a level.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand};
use quorate::metadata::{Features, MetadataImage, NodeFeatures};
use quorate::protocol::messages::UpdateFeaturesRequest;
use quorate::types::VersionRange;
use quorate_controller::feature_upgrade;
use serde::Serialize;

use super::controller_args::ControllerArgs;
use super::{error_text, format_table};
use crate::output;

/// The nodes that one row names. JSON has all.
const MAX_NAMED_NODES: usize = 10;

const UNCHECKED_NODES: &str = "Routers, observers and workers that are not registered cannot be checked. Each stops \
                               at a level that it does not support.";

/// Show the versions that the nodes support, and finish an upgrade.
///
/// The feature quorate.program.version is the version of your own program, and quorate.version is
/// that of quorate. quorate.tables.version allows the tables of a manager, and shards. All other
/// features are Kafka's.
#[derive(Debug, Args)]
pub struct FeaturesCommand {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the finalized level of each feature, and the levels that the registered nodes support.
    ///
    /// Fetches all metadata from the controllers. With ACLs, the principal needs Read on the topic
    /// quorate:observer.
    List {
        #[command(flatten)]
        controllers: ControllerArgs,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Finalize a feature level. Versions that do not support the level can no longer run, so you
    /// cannot roll back.
    ///
    /// The request is refused while any registered node, even a fenced node, does not support the
    /// level. For quorate's own features, a controller counts only while it is a voter. With ACLs,
    /// the principal needs Alter on the cluster.
    Finalize(Finalize),
}

#[derive(Debug, Args)]
struct Finalize {
    /// The level.
    #[arg(value_parser = clap::value_parser!(i16).range(1..))]
    level: i16,
    /// The feature.
    #[arg(long, value_name = "NAME", default_value = Features::PROGRAM)]
    feature: String,
    /// Only check whether the level can be finalized.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    controllers: ControllerArgs,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl FeaturesCommand {
    /// Runs the subcommand.
    pub fn run(&self) -> anyhow::Result<bool> {
        match &self.command {
            Command::List { controllers, json } => {
                let features = describe_features(&controllers.read_metadata()?);
                if *json {
                    output::print_verdict_json(&features);
                } else {
                    output::print_report(features_text(&features));
                }
                Ok(true)
            }
            Command::Finalize(finalize) => finalize.run(),
        }
    }
}

/// The result of `finalize` in JSON.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct FinalizeJson<'a> {
    dry_run: bool,
    error: Option<&'a str>,
    feature: &'a str,
    level: i16,
    note: &'static str,
}

impl Finalize {
    fn run(&self) -> anyhow::Result<bool> {
        let Finalize { level, ref feature, dry_run, .. } = *self;
        let client = self.controllers.to_client();
        let request = UpdateFeaturesRequest {
            timeout_ms: client.timeout_ms(),
            feature_updates: vec![feature_upgrade(feature, level)],
            validate_only: dry_run,
            ..Default::default()
        };

        let response = client.send_with_retries(&request, |response| response.error_code)?;
        let error = (!response.error_code.is_none())
            .then(|| error_text(response.error_code, &response.error_message));

        let error = error.as_deref();
        let note = UNCHECKED_NODES;
        if self.json {
            output::print_verdict_json(&FinalizeJson { dry_run, error, feature, level, note });
        } else if let Some(error) = error {
            output::print_error(error);
        } else {
            let verb = if dry_run { "can be" } else { "is" };
            output::print_line(format_args!("{feature} {verb} finalized at level {level}."));
            output::print_line(note);
        }
        Ok(error.is_none())
    }
}

#[derive(Serialize)]
struct FeatureJson {
    level: i16,
    name: String,
    supported: Vec<SupportJson>,
}

/// The nodes that support one range of a feature.
#[derive(Serialize)]
struct SupportJson {
    max: i16,
    min: i16,
    nodes: Vec<NodeJson>,
}

#[derive(Serialize)]
struct NodeJson {
    fenced: bool,
    id: i32,
    #[serde(skip)]
    name: String,
    role: &'static str,
}

impl From<NodeFeatures<'_>> for NodeJson {
    fn from(node: NodeFeatures<'_>) -> NodeJson {
        NodeJson { fenced: node.is_fenced, id: node.id.0, name: node.to_string(), role: node.role }
    }
}

fn describe_features(image: &MetadataImage) -> Vec<FeatureJson> {
    // Only controllers add names, because a feature that they lack cannot be finalized.
    let mut names = BTreeSet::from_iter(image.features().iter().map(|(name, _)| name));
    names.extend(
        image.controllers().flat_map(|controller| controller.features.keys().map(String::as_str)),
    );
    names.extend(
        (image.has_manager() || names.contains(Features::VERSION)).then_some(Features::PROGRAM),
    );

    // Its level is a part of the quorum, and not of the metadata.
    names.remove(Features::KRAFT);
    names.into_iter().map(|name| describe_feature(image, name)).collect()
}

fn describe_feature(image: &MetadataImage, name: &str) -> FeatureJson {
    let mut nodes_by_range: BTreeMap<VersionRange, Vec<NodeJson>> = BTreeMap::new();
    for node in image.node_features() {
        nodes_by_range.entry(node.range(name)).or_default().push(node.into());
    }

    let level = match name {
        Features::PROGRAM => image.program_level(),
        _ => image.features().level(name),
    };
    let supported = nodes_by_range
        .into_iter()
        .map(|(VersionRange { min, max }, nodes)| SupportJson { max, min, nodes });
    FeatureJson { level, name: name.to_owned(), supported: supported.collect() }
}

fn features_text(features: &[FeatureJson]) -> String {
    let mut rows = vec![["Feature", "Level", "Supported", "Nodes"].map(str::to_owned).to_vec()];
    for FeatureJson { level, name, supported } in features {
        for SupportJson { max, min, nodes } in supported {
            let nodes = if supported.len() == 1 { "all".to_owned() } else { nodes_text(nodes) };
            rows.push(vec![name.clone(), level.to_string(), format!("{min}-{max}"), nodes]);
        }
    }
    format!("{}\n{UNCHECKED_NODES}", format_table(&rows))
}

fn nodes_text(nodes: &[NodeJson]) -> String {
    let named = nodes.iter().take(MAX_NAMED_NODES).map(|node| node.name.as_str());
    let named = named.collect::<Vec<_>>().join(", ");
    match nodes.len().saturating_sub(MAX_NAMED_NODES) {
        0 => named,
        others => format!("{named} and {others} more"),
    }
}
