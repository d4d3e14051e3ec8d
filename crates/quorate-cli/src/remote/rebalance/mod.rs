//! `quorate rebalance`: plans and runs the moves of replicas that balance a cluster.
//!
//! 1. [`cluster`] reads brokers, replicas and sizes.
//! 2. [`plan`] computes the new replicas and writes them in the format of `kafka-reassign-partitions`.
//! 3. [`report`] shows the brokers before and after.
//! 4. [`volumes`] checks the free space.
//! 5. [`execute`] runs the plan in batches.
//! 6. [`removal`] checks that removed brokers are empty.
//!
//! Everything that can refuse the command comes before the first change.

mod cluster;
mod execute;
mod plan;
mod progress;
mod removal;
mod report;
#[cfg(test)]
mod tests;
mod throttle;
mod volumes;

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::{Args, ValueEnum};
use quorate::placement::rebalance::Measure;
use regex::Regex;

use self::cluster::ClusterLayout;
use self::execute::PlanExecution;
use self::plan::{PlanOptions, RebalancePlan};
use self::volumes::Volumes;
use super::ClientArgs;
use crate::json::to_indented_json;
use crate::output;

/// Balance a cluster with the fewest moves of replicas.
///
/// Without --execute, nothing is changed. All brokers get the same number of replicas and of preferred leaders, and so
/// do the log directories of each broker. The replicas of a partition stay in different racks. Brokers that have joined
/// without replicas are included.
///
/// With --execute, press Ctrl-C to stop. Run the command again to continue.
#[derive(Debug, Args)]
pub struct Rebalance {
    #[command(flatten)]
    client: ClientArgs,
    /// Move replicas only to these brokers, such as new ones.
    #[arg(long, value_name = "ID,…", value_delimiter = ',')]
    add_brokers: Vec<i32>,
    /// Move all replicas off these brokers, so they can be switched off. With --add-brokers, nothing else moves.
    #[arg(long, value_name = "ID,…", value_delimiter = ',')]
    remove_brokers: Vec<i32>,
    /// Move only replicas of topics whose whole name matches, and distribute each of them evenly.
    #[arg(long, value_name = "REGEX", value_parser = compile_topic_pattern)]
    topics: Option<Regex>,
    /// What the brokers should have the same amount of.
    #[arg(long, value_enum, default_value = "replicas")]
    by: BalanceBy,
    /// Write the plan to a file that kafka-reassign-partitions can run.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Print JSON.
    #[arg(long, conflicts_with = "execute")]
    json: bool,
    /// Run the plan, and wait until it is complete.
    #[arg(long)]
    execute: bool,
    /// Limit the replication of moved replicas for each broker, in bytes per second, such as 50MB or 50MiB.
    #[arg(long, value_name = "RATE", value_parser = report::parse_bytes, requires = "execute")]
    throttle: Option<u64>,
    /// How many partitions are moved at the same time.
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    batch_size: usize,
    /// Each log directory has a disk of its own, also if several report the same free space.
    #[arg(long)]
    separate_disks: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum BalanceBy {
    Replicas,
    Bytes,
}

impl Rebalance {
    /// Runs the command.
    pub fn run(&self) -> anyhow::Result<bool> {
        if self.client.uses_controllers() {
            bail!("controllers do not know the sizes of replicas; use --bootstrap-server");
        }
        let measure = match self.by {
            BalanceBy::Replicas => Measure::Replicas,
            BalanceBy::Bytes => Measure::Bytes,
        };
        let options = PlanOptions {
            measure,
            added: &self.add_brokers,
            removed: &self.remove_brokers,
            topics: self.topics.as_ref(),
        };
        let batch_size = self.batch_size.max(1);

        let mut cluster = ClusterLayout::read_cluster(&self.client)?;
        // An earlier run may have drained a stopped broker already.
        if options.removed.iter().any(|id| !cluster.has_broker(*id)) {
            cluster.read_fenced_brokers(&self.client);
        }
        let plan = RebalancePlan::new(&mut cluster, &options)?;
        if !cluster.topics.iter().any(|topic| options.is_selected(topic)) {
            output::print_error("no topic is selected, so no replica moves");
        }

        // A plan that does not fit is shown, but not written for another tool to run.
        let volumes = Volumes::new(&cluster, &plan, self.separate_disks);
        let fits = volumes.check_plan(batch_size);
        if let (Some(path), Ok(())) = (&self.output, &fits) {
            let text = serde_json::to_string(&plan.reassignment_file(&cluster))?;
            fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
        }
        let text = if self.json {
            to_indented_json(&report::plan_json(&cluster, &plan, &options))
        } else {
            report::plan_text(&cluster, &plan, &options)
        };
        // `print_text` exits with code 0 if nobody reads, which would promise that the plan fits and has run.
        if self.execute || fits.is_err() {
            output::print_report(text.trim_end());
        } else {
            output::print_text(format_args!("{}\n", text.trim_end()));
        }
        fits?;
        if !self.execute {
            return Ok(true);
        }

        let (client, cluster, plan, volumes) = (&self.client, &cluster, &plan, &volumes);
        let is_complete =
            PlanExecution { client, cluster, plan, volumes, batch_size }.run(self.throttle)?;
        removal::check_removed_brokers(client, &options)?;
        if !is_complete {
            bail!(
                "some partitions are not moved as planned. Run the command again to plan the rest"
            );
        }
        Ok(true)
    }
}

fn compile_topic_pattern(text: &str) -> Result<Regex, String> {
    Regex::new(&format!("^(?:{text})$")).map_err(|error| error.to_string())
}
