//! `quorate topics elect`: brings offline partitions back with their best copies.
//!
//! 1. The active controller lists the offline partitions, with the logs that brokers have reported.
//! 2. Stock brokers report nothing, so the command [asks them](stock_logs).
//! 3. It [proposes a winner](proposal) for each partition, and prints the accepted ones.
//! 4. With `--execute`, the controller elects the accepted winners. It refuses a winner if the
//!    partition has had a leader or the winner has restarted since step 1.
//! 5. The command prints the partitions that need the operator's decision.
//!
//! Each election is one record. Only [`--empty-on`](empty_partition) changes anything else. The
//! command can be interrupted and repeated.

mod empty_partition;
mod proposal;
mod report;
#[cfg(test)]
mod search;
mod stock_logs;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use quorate::protocol::messages::describe_offline_partitions::{ActiveBroker, OfflinePartition};
use quorate::protocol::messages::elect_replicas::ReplicaElection;
use quorate::protocol::messages::{DescribeOfflinePartitionsRequest, ElectReplicasRequest};
use quorate::types::ErrorCode;

use self::proposal::{Choices, ComparedPartition, Outcome, Proposal};
use super::controller_args::ControllerArgs;
use super::{ClientArgs, check_error, connection_config, error_text};
use crate::output;
use crate::shell::{shell_path, shell_quote, with_topic};

const ELECTIONS_PER_REQUEST: usize = 1_000;

/// The time between two looks at a broker that has not caught up yet.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Bring offline partitions back with their best copies.
///
/// Shows the log of each replica, the proposed winner, and what may be lost. The other replicas
/// truncate whatever the winner lacks, so by default a log is elected only if it is proven to have
/// all their acknowledged records. The partitions that need your decision come last, with their
/// options. The exit code is 0 only if none of the selected partitions remains offline.
///
/// With ACLs, the principal needs Alter on the cluster. Stock brokers are asked for their logs,
/// which needs Read on the topics.
#[derive(Debug, Args)]
pub struct Elect {
    /// The topic [default: all topics that have replicas].
    topic: Option<String>,
    /// Only this partition of the topic.
    #[arg(long, value_name = "INDEX", requires = "topic", value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Hold the elections. Without this option, nothing changes.
    #[arg(long)]
    execute: bool,
    #[command(flatten)]
    choices: Choices,
    #[command(flatten)]
    controllers: ControllerArgs,
    /// The listener at which to ask stock brokers [default: the first that accepts a connection].
    #[arg(long, value_name = "NAME")]
    broker_listener: Option<String>,
    /// The connection settings for stock brokers, if they differ from --command-config.
    #[arg(long, value_name = "FILE")]
    broker_config: Option<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// All pages of DescribeOfflinePartitions.
#[derive(Default)]
struct OfflinePartitions {
    partitions: BTreeMap<(String, i32), OfflinePartition>,
    brokers: BTreeMap<i32, ActiveBroker>,
}

impl Elect {
    /// Returns whether all selected partitions have a leader.
    pub fn run(&self) -> anyhow::Result<bool> {
        let client = self.controllers.to_client();
        if !self.choices.empty_on.is_empty() && !self.add_empty_replicas(&client)? {
            return Ok(false);
        }

        let OfflinePartitions { partitions, brokers } = self.wait_for_reports(&client)?;
        let compare = |partition| ComparedPartition::from_reports(partition, &brokers);
        let mut partitions: Vec<_> = partitions.into_values().map(compare).collect();

        let file = self.broker_config.as_deref().or(client.command_config.as_deref());
        let config = connection_config(&client.cluster, file, client.timeout())?;
        stock_logs::read_missing_logs(
            &mut partitions,
            &brokers,
            self.broker_listener.as_deref(),
            &config,
        );

        let mut proposals: Vec<_> =
            partitions.iter().map(|partition| self.choices.propose(partition)).collect();
        if !self.json {
            report::accepted_lines(&proposals).iter().for_each(output::print_progress);
        }

        // Other partitions may have gone offline meanwhile, and a winner may have failed again.
        let mut offline = proposals.len();
        if self.execute {
            elect(&client, &mut proposals)
                .context("some elections may be missing; repeat the command")?;
            if let (Some(topic), Some(index)) = (&self.topic, self.partition) {
                empty_partition::complete(&client, topic, index, &self.choices.empty_on)
                    .context("the partition still lists its old brokers; repeat the command")?;
            }
            offline = self.describe(&client)?.partitions.len();
        }

        if self.json {
            report::print_json(&proposals, offline);
        } else {
            report::print_refusals(&proposals);
            let command_with = |choices: &Choices| self.command_with(choices, &proposals, &client);
            let connection = report::ConnectionOptions {
                controllers: client.shell_arguments(),
                brokers: self.broker_options(),
            };
            let lines = report::summary_lines(
                &proposals,
                offline,
                &self.choices,
                &connection,
                command_with,
            );
            lines.iter().for_each(output::print_progress);
        }
        Ok(offline == 0)
    }

    /// Handles `--empty-on`. Returns false if a dry run has said all that there is to say.
    fn add_empty_replicas(&self, client: &ClientArgs) -> anyhow::Result<bool> {
        let brokers = &self.choices.empty_on;
        let Some((_, partition)) = self.describe(client)?.partitions.pop_first() else {
            return Ok(true);
        };

        let warning = empty_partition::check(client, &partition, brokers)?;
        if self.json {
            output::print_error(warning);
        } else {
            output::print_progress(format_args!("{warning}."));
        }

        if self.execute {
            empty_partition::reassign(client, &partition.topic, partition.index, brokers)?;
        } else if !self.json {
            output::print_progress("Nothing was changed. Add --execute to empty the partition.");
        }
        Ok(self.execute || self.json)
    }

    /// The command line that holds the elections of these partitions with other choices.
    fn command_with(
        &self,
        choices: &Choices,
        proposals: &[Proposal<'_>],
        client: &ClientArgs,
    ) -> String {
        // `--winner` needs a topic, and is only offered if all partitions have the same one.
        let of_winner =
            choices.winner.and(proposals.first()).map(|first| &first.partition.state.topic);
        let options =
            format!("{choices} --execute {}{}", client.shell_arguments(), self.broker_options());
        match self.topic.as_ref().or(of_winner) {
            Some(topic) => with_topic("quorate topics elect", topic, &options),
            None => format!("quorate topics elect {options}"),
        }
    }

    /// The options for stock brokers, each after a space.
    fn broker_options(&self) -> String {
        let listener = self
            .broker_listener
            .iter()
            .map(|name| format!(" --broker-listener={}", shell_quote(name)));
        let config =
            self.broker_config.iter().map(|file| format!(" --broker-config {}", shell_path(file)));
        listener.chain(config).collect()
    }

    /// Describes the partitions once the running brokers have reported, or have stopped making
    /// progress. A new active controller starts without reports.
    fn wait_for_reports(&self, client: &ClientArgs) -> anyhow::Result<OfflinePartitions> {
        let mut last_due = usize::MAX;
        let mut last_progress = Instant::now();
        loop {
            let described = self.describe(client)?;
            let replicas = described.partitions.values().flat_map(|partition| &partition.replicas);
            let due = replicas.filter(|replica| replica.is_report_due).count();
            if due == 0 || (due == last_due && last_progress.elapsed() >= client.timeout()) {
                return Ok(described);
            }

            if due != last_due {
                output::print_status(format_args!("waiting for reports of replicas: {due}"));
                last_due = due;
                last_progress = Instant::now();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn describe(&self, client: &ClientArgs) -> anyhow::Result<OfflinePartitions> {
        let mut request = DescribeOfflinePartitionsRequest {
            topic: self.topic.clone(),
            index: self.partition.unwrap_or(-1),
            ..Default::default()
        };
        let mut all = OfflinePartitions::default();
        loop {
            let page = client.send_with_retries(&request, |response| response.error_code)?;
            check_error(page.error_code, &page.error_message)?;

            all.brokers.extend(page.brokers.into_iter().map(|broker| (broker.broker_id, broker)));
            for partition in page.partitions {
                all.partitions.insert((partition.topic.clone(), partition.index), partition);
            }

            if page.next_cursor == -1 {
                return Ok(all);
            }
            if page.next_cursor == request.cursor {
                bail!("the server has returned the same page twice");
            }
            request.cursor = page.next_cursor;
        }
    }
}

/// Elects the accepted winners, and stores the outcomes in their proposals.
fn elect(client: &ClientArgs, proposals: &mut [Proposal<'_>]) -> anyhow::Result<()> {
    let mut accepted = Vec::new();
    for Proposal { partition, winner, outcome, .. } in proposals {
        if let (Some(winner), Outcome::Accepted) = (winner, &outcome) {
            let election = ReplicaElection {
                topic_id: partition.state.topic_id,
                index: partition.state.index,
                leader_epoch: partition.state.leader_epoch,
                broker_id: winner.state.broker_id,
                broker_epoch: winner.state.broker_epoch,
                ..Default::default()
            };
            accepted.push((election, outcome));
        }
    }

    let total = accepted.len();
    let mut done = 0;
    for batch in accepted.chunks_mut(ELECTIONS_PER_REQUEST) {
        let elections = batch.iter().map(|(election, _)| election.clone()).collect();
        let request = ElectReplicasRequest { elections, ..Default::default() };
        let response = client.send_with_retries(&request, |response| response.error_code)?;
        check_error(response.error_code, &response.error_message)?;

        for ((_, outcome), result) in batch.iter_mut().zip(response.results) {
            **outcome = match result.error_code {
                ErrorCode::None | ErrorCode::ElectionNotNeeded => Outcome::Elected,
                code => Outcome::Refused(error_text(code, &result.error_message)),
            };
        }
        done += batch.len();
        output::print_status(format_args!("requested {done} of {total} elections"));
    }
    Ok(())
}
