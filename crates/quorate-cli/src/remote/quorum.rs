//! `quorate quorum`: describes and changes the quorum of controllers.

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use quorate::protocol::control::VoterEndpoint;
use quorate::protocol::messages::describe_quorum::{
    ReplicaState, RequestPartitionData, RequestTopicData, ResponsePartitionData,
};
use quorate::protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse};
use quorate::types::{Endpoint, ErrorCode};
use serde::Serialize;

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
                if query.json {
                    output::print_json(&state.status_json(&cluster));
                } else {
                    output::print_text(state.status_text(&cluster));
                }
            }
            Command::Replication(query) => {
                let state = QuorumInfo::request_quorum_info(&query.client)?;
                if query.json {
                    output::print_json(&state.replicas_json());
                } else {
                    output::print_text(state.replicas_text());
                }
            }
        }
        Ok(true)
    }
}

/// The output of `quorum status --json`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusJson<'a> {
    cluster_id: &'a str,
    high_watermark: i64,
    leader_epoch: i32,
    leader_id: i32,
    max_follower_lag: Option<i64>,
    max_follower_lag_time_ms: Option<i64>,
    observers: Vec<MemberJson>,
    voters: Vec<MemberJson>,
}

/// A voter or an observer in the status.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct MemberJson {
    directory_id: Option<String>,
    endpoints: Vec<String>,
    id: i32,
}

/// A replica in the output of `quorum replication --json`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ReplicationJson {
    directory_id: Option<String>,
    id: i32,
    lag: Option<i64>,
    last_caught_up_timestamp: i64,
    last_fetch_timestamp: i64,
    log_end_offset: i64,
    status: &'static str,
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
        self.partition
            .current_voters
            .iter()
            .find(|voter| voter.replica_id == self.partition.leader_id)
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
                if endpoints.is_empty() {
                    replica.replica_id.to_string()
                } else {
                    format!("{} ({})", replica.replica_id, endpoints.join(", "))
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

    fn status_json<'a>(&self, cluster: &'a str) -> StatusJson<'a> {
        let (lag, behind) = self.max_follower_lags();
        let list = |replicas: &[ReplicaState]| -> Vec<MemberJson> {
            let shown = replicas.iter().map(|replica| MemberJson {
                id: replica.replica_id,
                directory_id: replica_directory_id(replica),
                endpoints: self.node_endpoints(replica.replica_id),
            });
            shown.collect()
        };
        StatusJson {
            cluster_id: cluster,
            leader_id: self.partition.leader_id,
            leader_epoch: self.partition.leader_epoch,
            high_watermark: self.partition.high_watermark,
            max_follower_lag: lag,
            max_follower_lag_time_ms: behind,
            voters: list(&self.partition.current_voters),
            observers: list(&self.partition.observers),
        }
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

    fn replicas_json(&self) -> Vec<ReplicationJson> {
        let shown = self.replicas().map(|(replica, status)| ReplicationJson {
            id: replica.replica_id,
            directory_id: replica_directory_id(replica),
            log_end_offset: replica.log_end_offset,
            lag: self.lag(replica),
            last_fetch_timestamp: replica.last_fetch_timestamp,
            last_caught_up_timestamp: replica.last_caught_up_timestamp,
            status,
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
