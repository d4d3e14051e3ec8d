//! `quorate rebalance`: plans and runs the moves of replicas that balance a cluster.
//!
//! 1. [`cluster`] reads brokers, replicas and sizes.
//! 2. [`plan`] computes the new replicas and writes them in the format of `kafka-reassign-partitions`.
//! 3. [`report`] shows the brokers before and after.
//! 4. [`execute`] runs the plan in batches.

mod cluster;
mod execute;
mod plan;
mod report;
mod throttle;

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::{Args, ValueEnum};
use quorate::placement::rebalance::Measure;
use regex::Regex;

use self::cluster::ClusterLayout;
use self::execute::{PlanExecution, cancel_reassignments_to};
use self::plan::RebalancePlan;
use super::ClientArgs;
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
    /// Move all replicas off these brokers, so they can be switched off.
    #[arg(long, value_name = "ID,…", value_delimiter = ',')]
    remove_brokers: Vec<i32>,
    /// Move only replicas of topics whose whole name matches.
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
    /// Limit the replication of moved replicas for each broker, in bytes per second, such as 50MB.
    #[arg(long, value_name = "RATE", value_parser = report::parse_bytes, requires = "execute")]
    throttle: Option<u64>,
    /// How many partitions are moved at the same time.
    #[arg(long, value_name = "COUNT", default_value_t = 100, requires = "execute")]
    batch_size: usize,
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
        let mut cluster = ClusterLayout::read_cluster(&self.client)?;
        if self.execute && cancel_reassignments_to(&self.client, &cluster, &self.remove_brokers)? {
            cluster = ClusterLayout::read_cluster(&self.client)?;
        }
        let is_selected =
            |topic: &str| self.topics.as_ref().is_none_or(|pattern| pattern.is_match(topic));
        let plan = RebalancePlan::new(
            &cluster,
            measure,
            &self.add_brokers,
            &self.remove_brokers,
            is_selected,
        )?;
        if !cluster.topics.iter().any(|topic| is_selected(topic)) {
            output::print_error("no topic is selected, so no replica moves");
        }
        if let Some(path) = &self.output {
            let text = plan.to_json(&cluster).to_string();
            fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
        }
        match self.json {
            true => output::print_line(format_args!("{:#}", report::plan_json(&cluster, &plan))),
            false => output::print_text(report::plan_text(&cluster, &plan, measure)),
        }
        if self.execute {
            PlanExecution::new(&self.client, &cluster, &plan, self.batch_size.max(1))
                .run(self.throttle)?;
            self.check_removed_brokers()?;
        }
        Ok(true)
    }

    /// Checks that the removed brokers can be switched off.
    fn check_removed_brokers(&self) -> anyhow::Result<()> {
        if self.remove_brokers.is_empty() {
            return Ok(());
        }
        let cluster = ClusterLayout::read_replicas(&self.client)?;
        let partitions = 0..cluster.partitions.len();
        let remaining = partitions.filter(|at| {
            let mut replicas = cluster.partitions[*at].replicas.iter();
            replicas.any(|id| self.remove_brokers.contains(id))
        });
        let remaining: Vec<String> = remaining.map(|at| cluster.partition_name(at)).collect();
        match remaining.first() {
            Some(name) => bail!(
                "{} partitions, such as {name}, still have a replica on a removed broker. Run the command again \
                 before you switch it off",
                remaining.len()
            ),
            None => Ok(()),
        }
    }
}

fn compile_topic_pattern(text: &str) -> Result<Regex, String> {
    Regex::new(&format!("^(?:{text})$")).map_err(|error| error.to_string())
}
