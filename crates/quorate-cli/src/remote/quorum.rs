//! `quorate quorum`: describes and changes the quorum of controllers.

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use quorate::protocol::control::VoterEndpoint;
use quorate::protocol::messages::describe_quorum::{
    ReplicaState, RequestPartitionData, RequestTopicData, ResponsePartitionData,
};
use quorate::protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse};
use quorate::types::{Endpoint, ErrorCode};
use serde_json::{Value, json};

use super::voters::{AddVoter, RemoveVoter};
use super::{ClientArgs, error_text, format_table};
use crate::output;

const METADATA_TOPIC: &str = "__cluster_metadata";

/// Show the quorum of controllers, and add or remove voters.
#[derive(Debug, Args)]
pub struct Quorum {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the leader, its epoch and the voters.
    Status(QueryArgs),
    /// Show the replication progress of each controller and broker.
    Replication(QueryArgs),
    Add(AddVoter),
    Remove(RemoveVoter),
}

#[derive(Debug, Args)]
struct QueryArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl Quorum {
    /// Sends the request and prints the response.
    pub fn run(&self) -> anyhow::Result<bool> {
        match &self.command {
            Command::Add(add) => return add.run(),
            Command::Remove(remove) => return remove.run(),
            Command::Status(query) => {
                let state = QuorumInfo::request_quorum_info(&query.client)?;
                let cluster = query.client.describe_cluster()?.cluster_id;
                match query.json {
                    true => output::print_line(format_args!("{:#}", state.status_json(&cluster))),
                    false => output::print_text(state.status_text(&cluster)),
                }
            }
            Command::Replication(query) => {
                let state = QuorumInfo::request_quorum_info(&query.client)?;
                match query.json {
                    true => {
                        output::print_line(format_args!("{:#}", Value::from(state.replicas_json())))
                    }
                    false => output::print_text(state.replicas_text()),
                }
            }
        }
        Ok(true)
    }
}

/// The state of the quorum.
struct QuorumInfo {
    partition: ResponsePartitionData,
    response: DescribeQuorumResponse,
}

impl QuorumInfo {
    fn request_quorum_info(client: &ClientArgs) -> anyhow::Result<QuorumInfo> {
        let request = DescribeQuorumRequest {
            topics: vec![RequestTopicData {
                topic_name: METADATA_TOPIC.into(),
                partitions: vec![RequestPartitionData::default()],
                ..Default::default()
            }],
            ..Default::default()
        };
        let response = client.send_with_retries(&request, |response| {
            let partition = metadata_partition(response);
            match response.error_code {
                ErrorCode::None => partition.map_or(ErrorCode::None, |it| it.error_code),
                error => error,
            }
        })?;
        if response.error_code != ErrorCode::None {
            bail!(error_text(response.error_code, &response.error_message));
        }
        let partition = metadata_partition(&response)
            .context("the response does not contain the quorum")?
            .clone();
        if partition.error_code != ErrorCode::None {
            bail!(error_text(partition.error_code, &partition.error_message));
        }
        Ok(QuorumInfo { partition, response })
    }

    fn leader(&self) -> Option<&ReplicaState> {
        let mut voters = self.partition.current_voters.iter();
        voters.find(|voter| voter.replica_id == self.partition.leader_id)
    }

    fn log_end_offset(&self) -> i64 {
        let mut replicas = self.replicas().map(|(replica, _)| replica);
        let leader = replicas.find(|it| it.replica_id == self.partition.leader_id);
        leader.map_or(-1, |leader| leader.log_end_offset)
    }

    fn lag(&self, replica: &ReplicaState) -> Option<i64> {
        (replica.log_end_offset >= 0).then(|| self.log_end_offset() - replica.log_end_offset)
    }

    /// The maximum lag of a voter, in records and in milliseconds.
    fn max_follower_lags(&self) -> (Option<i64>, Option<i64>) {
        let voters = || self.partition.current_voters.iter();
        let lags: Option<Vec<i64>> = voters().map(|voter| self.lag(voter)).collect();
        let leader_at = self.leader().map_or(-1, |leader| leader.last_caught_up_timestamp);
        let behind: Option<Vec<i64>> = voters()
            .map(|voter| voter.last_caught_up_timestamp)
            .map(|at| (at >= 0 && leader_at >= 0).then(|| (leader_at - at).max(0)))
            .collect();
        let max = |values: Option<Vec<i64>>| values?.into_iter().max();
        (max(lags), max(behind))
    }

    fn node_endpoints(&self, id: i32) -> Vec<String> {
        let node = self.response.nodes.iter().find(|node| node.node_id == id);
        let show = |it: &VoterEndpoint| Endpoint::from(it.clone()).to_string();
        node.map(|node| node.listeners.iter().map(show).collect()).unwrap_or_default()
    }

    fn replicas(&self) -> impl Iterator<Item = (&ReplicaState, &'static str)> {
        let voters = self.partition.current_voters.iter().map(|voter| {
            let leads = voter.replica_id == self.partition.leader_id;
            (voter, if leads { "Leader" } else { "Follower" })
        });
        voters.chain(self.partition.observers.iter().map(|it| (it, "Observer")))
    }

    fn status_text(&self, cluster: &str) -> String {
        let (lag, behind) = self.max_follower_lags();
        let unknown = |value: Option<i64>| value.unwrap_or(-1);
        let list = |replicas: &[ReplicaState]| {
            let shown = replicas.iter().map(|replica| {
                let endpoints = self.node_endpoints(replica.replica_id);
                match endpoints.is_empty() {
                    true => replica.replica_id.to_string(),
                    false => format!("{} ({})", replica.replica_id, endpoints.join(", ")),
                }
            });
            shown.collect::<Vec<_>>().join(", ")
        };
        format!(
            "ClusterId:             {cluster}\n\
             LeaderId:              {}\n\
             LeaderEpoch:           {}\n\
             HighWatermark:         {}\n\
             MaxFollowerLag:        {}\n\
             MaxFollowerLagTimeMs:  {}\n\
             CurrentVoters:         {}\n\
             CurrentObservers:      {}\n",
            self.partition.leader_id,
            self.partition.leader_epoch,
            self.partition.high_watermark,
            unknown(lag),
            unknown(behind),
            list(&self.partition.current_voters),
            list(&self.partition.observers),
        )
    }

    fn status_json(&self, cluster: &str) -> Value {
        let (lag, behind) = self.max_follower_lags();
        let list = |replicas: &[ReplicaState]| -> Vec<Value> {
            let shown = replicas.iter().map(|replica| {
                json!({
                    "id": replica.replica_id,
                    "directoryId": replica_directory_id(replica),
                    "endpoints": self.node_endpoints(replica.replica_id),
                })
            });
            shown.collect()
        };
        json!({
            "clusterId": cluster,
            "leaderId": self.partition.leader_id,
            "leaderEpoch": self.partition.leader_epoch,
            "highWatermark": self.partition.high_watermark,
            "maxFollowerLag": lag,
            "maxFollowerLagTimeMs": behind,
            "voters": list(&self.partition.current_voters),
            "observers": list(&self.partition.observers),
        })
    }

    fn replicas_text(&self) -> String {
        let head = [
            "NodeId",
            "DirectoryId",
            "LogEndOffset",
            "Lag",
            "LastFetchTimestamp",
            "LastCaughtUpTimestamp",
            "Status",
        ];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        rows.extend(self.replicas().map(|(replica, status)| {
            vec![
                replica.replica_id.to_string(),
                replica.replica_directory_id.to_string(),
                replica.log_end_offset.to_string(),
                self.lag(replica).map_or("unknown".to_owned(), |lag| lag.to_string()),
                replica.last_fetch_timestamp.to_string(),
                replica.last_caught_up_timestamp.to_string(),
                status.to_owned(),
            ]
        }));
        format_table(&rows)
    }

    fn replicas_json(&self) -> Vec<Value> {
        let shown = self.replicas().map(|(replica, status)| {
            json!({
                "id": replica.replica_id,
                "directoryId": replica_directory_id(replica),
                "logEndOffset": replica.log_end_offset,
                "lag": self.lag(replica),
                "lastFetchTimestamp": replica.last_fetch_timestamp,
                "lastCaughtUpTimestamp": replica.last_caught_up_timestamp,
                "status": status,
            })
        });
        shown.collect()
    }
}

fn replica_directory_id(replica: &ReplicaState) -> Option<String> {
    let id = replica.replica_directory_id.non_zero()?;
    Some(id.to_string())
}

fn metadata_partition(response: &DescribeQuorumResponse) -> Option<&ResponsePartitionData> {
    response.topics.first()?.partitions.first()
}
