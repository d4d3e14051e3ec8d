//! `quorate rebalance`: plans and runs the moves of replicas that balance a cluster.
//!
//! 1. [`cluster`] reads brokers, replicas and sizes, and [`source`] adds what only the controllers
//!    know.
//! 2. [`plan`] computes the new replicas and writes them in the format of
//!    `kafka-reassign-partitions`.
//! 3. [`report`] shows the brokers before and after.
//! 4. [`volumes`] checks the free space.
//! 5. [`execute`] runs the plan in batches, and [`wait`] waits for each.
//! 6. [`removal`] checks that removed brokers are empty.
//!
//! Everything that can refuse the command comes before the first change. Only the controller's
//! refusal of a move comes later: Kafka's protocol has no way to try a reassignment.
//!
//! [`continuous`] repeats these steps, and [`decision`] says when. It cancels moves that [`stall`].
//!
//! # Refusals
//!
//! The command refuses to run, and changes nothing, in these cases:
//!
//! - A broker with replicas is down, and is not in `--remove-brokers`. To remove a stopped broker,
//!   the user must be allowed to describe all topics.
//! - The controller rebalances, and would fill a removed broker again. The command sees this
//!   setting only if it knows the controllers.
//! - Only some brokers have a rack.
//! - A partition would end up on fewer racks. For a topic with placement rules, those rules decide
//!   instead.
//! - Another tool has set throttles on individual brokers.
//! - Less than 1 GB would remain free on a disk, or less than 5 % on a disk below 20 GB.
//!   Directories of one host that report the same space count as one disk, unless
//!   `--separate-disks` is given.
//! - `--by bytes` is given, but a broker reports no sizes.
//! - The cluster has single-owner topics, and the command does not know the controllers.

mod batch_reader;
mod cluster;
mod continuous;
mod decision;
mod execute;
mod plan;
mod progress;
mod removal;
mod report;
mod requests;
mod source;
mod stall;
#[cfg(test)]
mod tests;
mod throttle;
mod volumes;
mod wait;

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::{Args, ValueEnum};
use quorate::controller::Plugins;
use quorate::placement::rebalance::Measure;
use regex::Regex;

use self::cluster::ClusterLayout;
use self::continuous::{ContinuousArgs, ContinuousRun};
use self::execute::PlanExecution;
pub use self::plan::join_ids;
use self::plan::{PlanOptions, RebalancePlan};
pub use self::removal::drain_obstacles;
pub use self::report::{name_partitions, single_replica_note};
use self::source::{ClusterSource, NO_CONTROLLERS};
pub use self::source::{has_kafka_brokers, kafka_brokers};
use self::volumes::Volumes;
use crate::json::to_indented_json;
use crate::output;

/// Balance a cluster with the fewest replica moves.
///
/// Without --execute or --continuous, only prints the plan. The plan spreads replicas and preferred
/// leaders evenly over the brokers, including new brokers without replicas, and over each broker's
/// log directories. The replicas of a partition stay in different racks. With --controllers, the
/// plan also respects labels, weights, drain and demotion marks, and the placer's rules.
///
/// If the brokers have no Kafka listener, use --bootstrap-controller. The command then balances by
/// replica count, and does not check the free space.
///
/// With --execute, press Ctrl-C to stop. Run the command again to continue.
#[derive(Debug, Args)]
pub struct Rebalance {
    #[command(flatten)]
    source: ClusterSource,
    /// Move replicas only to these brokers, such as new ones.
    #[arg(long, value_name = "ID,…", value_delimiter = ',')]
    add_brokers: Vec<i32>,
    /// Move all replicas off these brokers, so that they can be shut down. Combined with
    /// --add-brokers, no other replicas move.
    #[arg(long, value_name = "ID,…", value_delimiter = ',')]
    remove_brokers: Vec<i32>,
    /// Move only replicas of topics whose whole name matches this pattern, and spread each such
    /// topic evenly.
    #[arg(long, value_name = "REGEX", value_parser = compile_topic_pattern)]
    topics: Option<Regex>,
    /// The quantity to balance across the brokers.
    #[arg(long, value_enum, default_value = "replicas")]
    by: BalanceBy,
    /// Write the plan to a file that kafka-reassign-partitions can run.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Print JSON.
    #[arg(long, conflicts_with = "execute")]
    json: bool,
    /// Run the plan, and wait until it is complete.
    #[arg(long, group = "changes")]
    execute: bool,
    /// Limit the replication of moved replicas for each broker, in bytes per second, such as 50MB
    /// or 50MiB.
    #[arg(long, value_name = "RATE", value_parser = report::parse_bytes, requires = "changes")]
    throttle: Option<u64>,
    /// How many partitions are moved at the same time.
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    batch_size: usize,
    /// Assume that each log directory is on its own disk. By default, directories on one host that
    /// report the same size and free space count as one disk.
    #[arg(long)]
    separate_disks: bool,
    #[command(flatten)]
    continuous: ContinuousArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum BalanceBy {
    Replicas,
    Bytes,
}

impl Rebalance {
    /// Runs the command.
    pub fn run(&self, plugins: &Plugins) -> anyhow::Result<bool> {
        let client = &self.source.client;
        if client.uses_controllers() && self.throttle.is_some() {
            bail!("--throttle needs brokers with a Kafka listener, and --bootstrap-server");
        }
        if self.continuous.continuous {
            ContinuousRun::new(self, plugins)?.run();
            return Ok(true);
        }

        let options = self.plan_options(plugins);
        let mut cluster = ClusterLayout::read_cluster(&self.source)?;
        // An earlier run may have drained a stopped broker already.
        if !client.uses_controllers() && options.removed.iter().any(|id| !cluster.has_broker(*id)) {
            cluster.read_fenced_brokers(client);
        }
        // Exit code 0 would promise that the broker is empty.
        if let Some(id) =
            options.removed.iter().find(|id| self.execute && cluster.is_refilled(**id))
        {
            bail!(
                "the controller rebalances, and would fill broker {id} again. Run `quorate brokers drain {id}` instead"
            );
        }

        let plan = RebalancePlan::new(&mut cluster, &options)?;
        if !self.source.has_controllers() && !self.json {
            output::print_error(NO_CONTROLLERS);
        }
        if !cluster.topics.iter().any(|topic| options.is_selected(topic)) {
            output::print_error("no topic is selected, so no replica moves");
        }

        // A plan that does not fit is shown, but not written for another tool to run.
        let volumes = Volumes::new(&cluster, &plan, self.separate_disks);
        let fits = volumes.check_plan(self.batch_size());
        if let (Some(path), Ok(())) = (&self.output, &fits) {
            let text = serde_json::to_string(&plan.reassignment_file(&cluster))?;
            fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
        }
        let text = if self.json {
            to_indented_json(&report::plan_json(&cluster, &plan, &options))
        } else {
            report::plan_text(&cluster, &plan, &options)
        };
        // `print_text` exits with code 0 if nobody reads, which would promise that the plan fits
        // and has run.
        if self.execute || fits.is_err() {
            output::print_report(text.trim_end());
        } else {
            output::print_text(format_args!("{}\n", text.trim_end()));
        }
        fits?;
        if !self.execute {
            return Ok(true);
        }

        let is_complete =
            self.execution(&cluster, &plan, &volumes, &|| Ok(())).run(self.throttle)?;
        removal::check_removed_brokers(&self.source, &options)?;
        let unresolved: Vec<String> =
            plan.unresolved_reassignments(&cluster).map(|at| cluster.partition_name(at)).collect();
        if !unresolved.is_empty() {
            bail!(
                "the reassignment of {} cannot finish; the plan above says why",
                name_partitions(&unresolved)
            );
        }
        if !is_complete {
            bail!(
                "some partitions are not moved as planned. Run the command again to plan the rest"
            );
        }
        Ok(true)
    }

    fn plan_options<'a>(&'a self, plugins: &'a Plugins) -> PlanOptions<'a> {
        let measure = match self.by {
            BalanceBy::Replicas => Measure::Replicas,
            BalanceBy::Bytes => Measure::Bytes,
        };
        PlanOptions {
            measure,
            added: &self.add_brokers,
            removed: &self.remove_brokers,
            repaired: &[],
            topics: self.topics.as_ref(),
            plugins: Some(plugins),
            // One topic must not keep the others short of a replica while nobody is there to help.
            skips_stuck_partitions: self.continuous.continuous,
        }
    }

    fn batch_size(&self) -> usize {
        self.batch_size.max(1)
    }

    fn execution<'a>(
        &'a self,
        cluster: &'a ClusterLayout,
        plan: &'a RebalancePlan,
        volumes: &'a Volumes<'a>,
        check_interrupt: &'a dyn Fn() -> anyhow::Result<()>,
    ) -> PlanExecution<'a> {
        let client = &self.source.client;
        let batch_size = self.batch_size();
        let cancel_after = self.continuous.cancel_after();
        PlanExecution { client, cluster, plan, volumes, batch_size, cancel_after, check_interrupt }
    }
}

fn compile_topic_pattern(text: &str) -> Result<Regex, String> {
    Regex::new(&format!("^(?:{text})$")).map_err(|error| error.to_string())
}
