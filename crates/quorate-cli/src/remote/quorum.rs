//! `quorate quorum`: describes and changes the quorum of controllers.

use std::ops::Deref;
use std::time::Instant;

use anyhow::bail;
use clap::{Args, Subcommand};
use quorate::protocol::messages::describe_quorum::ReplicaState;
use quorate::protocol::messages::{
    DescribeQuorumRequest, DescribeQuorumResponse, UnregisterControllerRequest,
};
use quorate::types::ErrorCode;
use quorate_kafka_node::health::{HealthRequest, ProblemKind, quorum_problems};
use quorate_kafka_node::quorum_info::{MIN_SILENCE, QuorumInfo, metadata_partition};
use serde::Serialize;

use super::transfer_leader::TransferLeader;
use super::voters::{AddVoter, RemoveVoter};
use super::{ClientArgs, RETRY_INTERVAL, error_text, format_table};
use crate::output;

/// Show the quorum of controllers, add or remove voters, and move the leadership.
#[derive(Debug, Args)]
pub struct Quorum {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the leader, its epoch and the voters.
    ///
    /// The exit code is 1 if the leader has not heard from a voter for 3 s. Without a leader, use
    /// `quorate health`.
    Status(QueryArgs),
    /// Show the replication progress of each controller and broker.
    Replication(QueryArgs),
    Add(AddVoter),
    Remove(RemoveVoter),
    /// Remove the registration of a controller that is permanently gone.
    ///
    /// Until then, the controller blocks the levels of Kafka's features that it did not support.
    /// First remove the controller from the voters and stop it, because a running controller
    /// registers again. The cluster needs metadata.version 4.4-IV2. With ACLs, the principal needs
    /// Alter on the cluster.
    Unregister {
        #[command(flatten)]
        client: ClientArgs,
        /// The controller's id.
        #[arg(long, value_name = "ID")]
        id: i32,
    },
    TransferLeader(TransferLeader),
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
            Command::Unregister { client, id } => unregister_controller(client, *id)?,
            Command::TransferLeader(transfer) => return transfer.run(),
            Command::Status(query) => return show_status(query),
            Command::Replication(query) => {
                let state = LeaderView::request_from_leader(&query.client)?;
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

fn unregister_controller(client: &ClientArgs, id: i32) -> anyhow::Result<()> {
    // A voter without a registration would block every upgrade.
    let state = LeaderView::request_from_leader(client)?;
    if state.partition.current_voters.iter().any(|voter| voter.replica_id == id) {
        bail!(
            "controller {id} is a voter; first remove it with `quorate quorum remove`, and stop it"
        );
    }

    let request = UnregisterControllerRequest { controller_id: id, ..Default::default() };
    let response = client.send_with_retries(&request, |response| response.error_code)?;
    let error = error_text(response.error_code, &response.error_message);
    match response.error_code {
        ErrorCode::None => output::print_line(format_args!("controller {id} unregistered")),
        ErrorCode::UnsupportedVersion => bail!(
            "{error} If controller {id} blocks an upgrade, replace its registration: format an empty directory with \
             node.id={id} and --no-initial-controllers, and run the new version on that directory once"
        ),
        _ => bail!("{error}"),
    }
    Ok(())
}

/// Prints the status. Returns whether the leader hears from all voters.
fn show_status(query: &QueryArgs) -> anyhow::Result<bool> {
    // Right after an election, a voter that runs may not have fetched yet.
    let deadline = Instant::now() + MIN_SILENCE;
    let mut state = LeaderView::request_from_leader(&query.client)?;
    while state.partition.current_voters.iter().any(|voter| voter.last_fetch_timestamp < 0)
        && Instant::now() < deadline
    {
        std::thread::sleep(RETRY_INTERVAL);
        state = LeaderView::request_from_leader(&query.client)?;
    }

    let cluster = query.client.describe_cluster()?.cluster_id;
    if query.json {
        output::print_verdict_json(&state.status_json(&cluster));
    } else {
        output::print_report(state.status_text(&cluster));
    }

    let mut problems = quorum_problems(true, &state.voter_metrics());
    problems.retain(|problem| problem.kind == ProblemKind::SilentVoter);
    problems.iter().for_each(output::print_error);
    Ok(problems.is_empty())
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
    silent: bool,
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
    silent: bool,
    status: &'static str,
}

/// The quorum as its leader describes it.
struct LeaderView(QuorumInfo);

impl Deref for LeaderView {
    type Target = QuorumInfo;

    fn deref(&self) -> &QuorumInfo {
        &self.0
    }
}

impl LeaderView {
    /// Requests the state from the leader.
    fn request_from_leader(client: &ClientArgs) -> anyhow::Result<LeaderView> {
        // Only the response to a health request has the directories of static voters.
        let mut request = DescribeQuorumRequest::for_metadata_log();
        HealthRequest::default().add_to_request(&mut request);

        let response = client.send_with_retries(&request, quorum_error)?;
        Ok(LeaderView(QuorumInfo::new(response)?))
    }

    /// The maximum lag of a voter, in records and in milliseconds.
    fn max_follower_lags(&self) -> (Option<i64>, Option<i64>) {
        let voters = || self.partition.current_voters.iter();
        let lags: Option<Vec<i64>> = voters().map(|voter| self.lag(voter)).collect();
        let leader_at = self.leader_timestamp().unwrap_or(-1);
        let behind: Option<Vec<i64>> = voters()
            .map(|voter| voter.last_caught_up_timestamp)
            .map(|at| (at >= 0 && leader_at >= 0).then(|| (leader_at - at).max(0)))
            .collect();
        let max = |values: Option<Vec<i64>>| values?.into_iter().max();
        (max(lags), max(behind))
    }

    fn node_endpoints(&self, id: i32) -> Vec<String> {
        self.endpoints(id).iter().map(ToString::to_string).collect()
    }

    fn status_text(&self, cluster: &str) -> String {
        let (lag, behind) = self.max_follower_lags();
        let unknown = |value: Option<i64>| value.unwrap_or(-1);
        let list = |replicas: &[ReplicaState]| {
            let shown = replicas.iter().map(|replica| {
                let mut details = self.node_endpoints(replica.replica_id);
                details.extend(self.is_silent(replica).then(|| "SILENT".to_owned()));
                if details.is_empty() {
                    replica.replica_id.to_string()
                } else {
                    format!("{} ({})", replica.replica_id, details.join(", "))
                }
            });
            output::escape_invisible(&shown.collect::<Vec<_>>().join(", ")).into_owned()
        };

        let cluster = output::escape_invisible(cluster);
        format!(
            "ClusterId:             {cluster}\n\
             LeaderId:              {}\n\
             LeaderEpoch:           {}\n\
             HighWatermark:         {}\n\
             MaxFollowerLag:        {}\n\
             MaxFollowerLagTimeMs:  {}\n\
             CurrentVoters:         {}\n\
             CurrentObservers:      {}",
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
                silent: self.is_silent(replica),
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
                if self.is_silent(replica) {
                    format!("{status} (silent)")
                } else {
                    status.to_owned()
                },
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
            silent: self.is_silent(replica),
            status,
        });
        shown.collect()
    }
}

fn replica_directory_id(replica: &ReplicaState) -> Option<String> {
    let id = replica.replica_directory_id.non_zero()?;
    Some(id.to_string())
}

/// The error of a response, which names a controller that does not lead.
pub(super) fn quorum_error(response: &DescribeQuorumResponse) -> ErrorCode {
    match response.error_code {
        ErrorCode::None => {
            metadata_partition(response).map_or(ErrorCode::None, |partition| partition.error_code)
        }
        error => error,
    }
}
