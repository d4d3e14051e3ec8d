//! Finds the leader of the metadata log, and confirms that it has not been replaced.
//!
//! A leader that is cut off serves its log for seconds after its successor has acknowledged
//! changes. quorate's controllers rule that out with a [`ConfirmedRead`]. Kafka's protocol has no
//! linearizable read, so with other controllers the client collects the evidence of Raft's section
//! 8 itself:
//!
//! 1. It asks the leader for the end of its log, with a fetch beyond that end.
//! 2. It waits until the high watermark is beyond that end. A majority has then fetched a record
//!    that was appended after step 1, so no later leader existed before. An idle leader appends one
//!    every `metadata.max.idle.interval.ms`.
//! 3. If the leader appends nothing, DescribeQuorum has to show two further fetches of a majority.
//!    One is not enough, because it may have been sent before step 1. A voter with a window of
//!    fetches may have sent several. So this step begins two seconds after step 1, and assumes
//!    that the network does not delay two fetches for that long and then deliver them separately.
//!
//! That proves nothing about another quorum with the same cluster id. So the searches from all
//! servers must agree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_protocol::extensions::{AcceptsRedaction, ConfirmedRead, Extension};
use quorate_protocol::messages::{DescribeQuorumRequest, FetchRequest};
use quorate_types::{Address, Epoch, ErrorCode, NodeId, Offset, OffsetAndEpoch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::client::ClientInner;
use super::{ClientError, Connection, ConnectionConfig, RetryPolicy};

/// The time between two requests to the leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The longest pause before the next search from one server.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A leader that appends nothing for this time is asked for its voters. It is four times Kafka's
/// default interval.
const IDLE_TIME: Duration = Duration::from_secs(2);

/// Beyond the end of every log.
const PROBE_OFFSET: i64 = i64::MAX / 2;

/// What a controller says about the log.
struct ProbedLog {
    epoch: Epoch,
    /// `None` unless it leads the epoch of the request.
    end: Option<Offset>,
    high_watermark: Offset,
    /// Whether a majority has confirmed this leader since the request.
    is_confirmed: bool,
    leader_id: NodeId,
    leader: Option<Address>,
}

/// The result of a search.
struct ConfirmedLeader {
    id: NodeId,
    address: Address,
    /// Its high watermark and its epoch.
    end: OffsetAndEpoch,
}

type Searches = JoinSet<Result<ConfirmedLeader, ClientError>>;

/// The fetches of each voter that DescribeQuorum has shown, by their timestamps.
type VoterFetches = BTreeMap<i32, BTreeSet<i64>>;

impl ClientInner {
    /// Starts from all servers at once, so that neither a silent one nor a replaced leader delays
    /// the result.
    pub(super) async fn confirm_leader(
        &self,
        cluster_id: &str,
        wait_for_others: Duration,
    ) -> Result<OffsetAndEpoch, ClientError> {
        // The server that has responded first may know none of the others.
        let mut servers = BTreeSet::from_iter(self.metadata().servers());
        servers.extend(self.metadata().bootstrap_servers().iter().cloned());

        // Each fetch names the cluster, so the connections need not ask for it.
        let config = ConnectionConfig { cluster_id: None, ..self.config.clone() };

        let mut searches = Searches::new();
        let has_leader = Arc::new(AtomicBool::new(false));
        for server in servers {
            searches.spawn(search_until_timeout(
                server,
                cluster_id.to_owned(),
                config.clone(),
                has_leader.clone(),
            ));
        }

        let mut failures = Vec::new();
        while let Some(Ok(result)) = searches.join_next().await {
            match result {
                Ok(leader) => {
                    has_leader.store(true, Ordering::Relaxed);
                    let other = timeout(wait_for_others, find_other_leader(&mut searches, &leader));
                    if let Ok(Some(other)) = other.await {
                        return Err(ClientError::SeveralLeaders { one: leader.address, other });
                    }

                    self.remember_active_controller(leader.address);
                    return Ok(leader.end);
                }
                Err(error) => failures.push(error),
            }
        }

        // What a server has responded says more than that another one is down, unless it belongs to
        // another cluster.
        let rank = |error: &ClientError| {
            let is_foreign = matches!(
                error,
                ClientError::FetchRefused { error: ErrorCode::InconsistentClusterId, .. }
            );
            (is_foreign, error.is_transient(), matches!(error, ClientError::Connect { .. }))
        };
        Err(failures.into_iter().min_by_key(rank).unwrap_or(ClientError::NoMetadata))
    }
}

/// Waits until a search confirms another leader than `first`, or all have ended.
async fn find_other_leader(searches: &mut Searches, first: &ConfirmedLeader) -> Option<Address> {
    while let Some(result) = searches.join_next().await {
        // One leader can have several addresses.
        if let Ok(Ok(other)) = result
            && (other.id, other.end.epoch) != (first.id, first.end.epoch)
        {
            return Some(other.address);
        }
    }
    None
}

/// Retries while there is an election or a server is down, until another search has found a leader.
async fn search_until_timeout(
    server: Address,
    cluster_id: String,
    config: ConnectionConfig,
    has_leader: Arc<AtomicBool>,
) -> Result<ConfirmedLeader, ClientError> {
    let reason = "no majority of the voters confirms a leader".to_owned();
    let last_error = Mutex::new(ClientError::NoController { server: server.clone(), reason });
    let attempt = || async {
        match find_and_confirm(&server, &cluster_id, &config).await {
            Err(error) if error.is_transient() && !has_leader.load(Ordering::Relaxed) => {
                *last_error.lock() = error;
                None
            }
            result => Some(result),
        }
    };

    // An attempt at a leader without a majority may never end, so the time limit is outside of the
    // policy.
    let attempts = RetryPolicy::new(Duration::MAX, RETRY_INTERVAL).run(attempt, Option::is_none);
    let result = timeout(config.request_timeout, attempts).await;
    result.ok().flatten().unwrap_or_else(|| Err(last_error.into_inner()))
}

/// Follows the controllers from `server` to the leader.
async fn find_and_confirm(
    server: &Address,
    cluster_id: &str,
    config: &ConnectionConfig,
) -> Result<ConfirmedLeader, ClientError> {
    let mut connection = Connection::open_address(server, config).await?;

    // Epoch 0 never has a leader, so the response names the present one.
    let known = request_position(&connection, cluster_id, Epoch(0), false).await?;
    if known.leader_id.0 < 0 {
        return Err(no_leader(&connection, "an election is in progress"));
    }

    let position = request_position(&connection, cluster_id, known.epoch, false).await?;
    if let (None, Some(leader)) = (position.end, known.leader) {
        connection = Connection::open_address(&leader, config).await?;
    }

    let offset = confirm(&connection, cluster_id, known.epoch).await?;
    let end = OffsetAndEpoch { offset, epoch: known.epoch };
    Ok(ConfirmedLeader { id: known.leader_id, address: connection.server().clone(), end })
}

/// The steps of the [module](self). Returns the high watermark.
async fn confirm(
    leader: &Connection,
    cluster_id: &str,
    epoch: Epoch,
) -> Result<Offset, ClientError> {
    let idle_at = Instant::now() + IDLE_TIME;
    let mut first_end = None;
    let mut fetches = VoterFetches::new();
    loop {
        let position = request_position(leader, cluster_id, epoch, true).await?;
        let end = position.end.ok_or_else(|| no_leader(leader, "an election is in progress"))?;
        let first_end = *first_end.get_or_insert(end);
        if position.is_confirmed || position.high_watermark > first_end {
            return Ok(position.high_watermark);
        }

        let is_idle = position.high_watermark == end && Instant::now() >= idle_at;
        if is_idle && has_fetching_majority(leader, epoch, &mut fetches).await? {
            return Ok(position.high_watermark);
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn request_position(
    controller: &Connection,
    cluster_id: &str,
    epoch: Epoch,
    needs_confirmation: bool,
) -> Result<ProbedLog, ClientError> {
    let from = OffsetAndEpoch { offset: Offset(PROBE_OFFSET), epoch };
    let mut request = FetchRequest::anonymous(cluster_id, epoch, from);
    AcceptsRedaction::default().add_to(&mut request.unknown_tags);
    if needs_confirmation {
        ConfirmedRead::default().add_to(&mut request.unknown_tags);
    }
    let response = controller.send(&request).await?;

    let partition = response.responses.first().and_then(|topic| topic.partitions.first());
    let Some(partition) = partition.filter(|_| response.error_code.is_none()) else {
        let server = controller.server().clone();
        let error = response.error_code;
        return Err(ClientError::FetchRefused { server, error });
    };

    let is_leader = partition.error_code.is_none() && partition.diverging_epoch.epoch == epoch.0;
    let leader = response.node_endpoints.first().and_then(|leader| {
        Some(Address::new(leader.host.clone(), u16::try_from(leader.port).ok()?))
    });
    Ok(ProbedLog {
        epoch: Epoch(partition.current_leader.leader_epoch.max(0)),
        end: is_leader.then_some(Offset(partition.diverging_epoch.end_offset)),
        high_watermark: Offset(partition.high_watermark),
        is_confirmed: ConfirmedRead::find_in(&response.unknown_tags).is_some(),
        leader_id: NodeId(partition.current_leader.leader_id),
        leader,
    })
}

/// Whether a majority of the voters has fetched twice since the first call with these `fetches`.
async fn has_fetching_majority(
    leader: &Connection,
    epoch: Epoch,
    fetches: &mut VoterFetches,
) -> Result<bool, ClientError> {
    let request = DescribeQuorumRequest::for_metadata_log();
    let response = leader.send(&request).await?;
    if response.error_code == ErrorCode::ClusterAuthorizationFailed {
        let reason = "its leader appends no records, so only DescribeQuorum can confirm it; allow this \
                      client Describe on the cluster, or leave metadata.max.idle.interval.ms at its default";
        return Err(no_leader(leader, reason));
    }

    let quorum = response.topics.first().and_then(|topic| topic.partitions.first());
    let quorum =
        quorum.filter(|quorum| quorum.error_code.is_none() && quorum.leader_epoch == epoch.0);
    let quorum = quorum.ok_or_else(|| no_leader(leader, "an election is in progress"))?;

    let mut fetching_count = 0;
    for voter in &quorum.current_voters {
        let times = fetches.entry(voter.replica_id).or_default();
        if times.last().is_none_or(|last| is_later_fetch(*last, voter.last_fetch_timestamp)) {
            times.insert(voter.last_fetch_timestamp);
        }
        fetching_count += usize::from(voter.replica_id == quorum.leader_id || times.len() > 2);
    }
    Ok(2 * fetching_count > quorum.current_voters.len())
}

/// A leader may compute a timestamp from an age, so that of one fetch can vary by milliseconds. An
/// idle follower fetches twice a second.
fn is_later_fetch(earlier_ms: i64, later_ms: i64) -> bool {
    later_ms.saturating_sub(earlier_ms) >= 250
}

fn no_leader(controller: &Connection, reason: &str) -> ClientError {
    ClientError::NoController { server: controller.server().clone(), reason: reason.to_owned() }
}
