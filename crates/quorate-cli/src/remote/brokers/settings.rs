//! Changes the dynamic configurations that hold labels, weights, marks and the pause.

use anyhow::{Context, anyhow};
use clap::{ArgGroup, Args};
use quorate::metadata::balancing::{
    LABELS_CONFIG, PAUSED_CONFIG, WEIGHT_CONFIG, format_labels, parse_labels,
};
use quorate::types::NodeId;

use super::super::controller_args::ControllerArgs;
use crate::output;

/// Set or remove labels of a broker or worker, or set its weight. Other labels are unchanged.
///
/// The replica placer uses labels and weights. If the controller's rebalancing is on, a change can
/// start copies at once. Otherwise existing replicas move only with `quorate rebalance`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("changes").required(true).multiple(true))]
pub struct Label {
    /// The id of the broker or worker.
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    id: i32,
    /// The labels to set, such as disk=ssd.
    #[arg(value_name = "NAME=VALUE", group = "changes")]
    labels: Vec<String>,
    /// The labels to remove. Labels that the node set itself when it registered are kept.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', group = "changes")]
    remove: Vec<String>,
    /// The node's relative share of replicas, leaders or shards. A node without a weight counts
    /// as 100.
    #[arg(long, group = "changes")]
    weight: Option<u32>,
    #[command(flatten)]
    controllers: ControllerArgs,
}

/// Undo a drain or a demotion, so that a broker or worker receives work again.
#[derive(Debug, Args)]
pub struct Restore {
    /// The id of the broker or worker.
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    id: i32,
    #[command(flatten)]
    controllers: ControllerArgs,
}

impl Label {
    pub fn run(&self) -> anyhow::Result<bool> {
        let id = NodeId(self.id);
        let labels = parse_labels(&self.labels.join(",")).map_err(|error| anyhow!(error))?;
        let added: Vec<_> = labels.iter().map(|(name, value)| (&**name, &**value)).collect();
        let removed: Vec<_> = self.remove.iter().map(String::as_str).collect();

        self.controllers
            .administer(async |admin| {
                if !added.is_empty() || !removed.is_empty() {
                    let labels =
                        admin.update_labels_and_weight(id, &added, &removed, self.weight).await?;
                    let labels = format_labels(&labels);
                    output::print_line(format_args!("broker {id}: {LABELS_CONFIG}={labels}"));
                } else if let Some(weight) = self.weight {
                    admin.set_weight(id, weight).await?;
                }

                if let Some(weight) = self.weight {
                    output::print_line(format_args!("broker {id}: {WEIGHT_CONFIG}={weight}"));
                }
                Ok(())
            })
            .with_context(|| format!("cannot label broker {id}"))?;
        Ok(true)
    }
}

impl Restore {
    pub fn run(&self) -> anyhow::Result<bool> {
        let id = NodeId(self.id);
        self.controllers
            .administer(async |admin| admin.restore(id).await)
            .with_context(|| format!("cannot restore broker {id}"))?;
        output::print_line(format_args!("broker {id} restored"));
        Ok(true)
    }
}

/// Pauses or resumes the balancer.
pub fn set_paused(controllers: &ControllerArgs, is_paused: bool) -> anyhow::Result<bool> {
    controllers
        .administer(async |admin| {
            if is_paused { admin.pause_balancer().await } else { admin.resume_balancer().await }
        })
        .with_context(|| format!("cannot change {PAUSED_CONFIG}"))?;
    output::print_line(if is_paused {
        "the balancer is paused; moves in progress continue, but no replica of a dead or draining broker is replaced"
    } else {
        "the balancer runs"
    });
    Ok(true)
}
