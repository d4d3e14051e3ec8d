//! Moves the leadership of the controllers to another voter, and waits for the result of the
//! election.

use std::time::Duration;

use quorate_client::ClientError;
use quorate_kafka_node::error_text;
use quorate_kafka_node::health::HealthRequest;
use quorate_protocol::messages::{TransferLeaderRequest, TransferLeaderResponse};
use quorate_types::{Epoch, ErrorCode, NodeId};
use tokio::time::{Instant, sleep};

use super::AdminClient;
use crate::health::probe::{describe, probe_controllers};
use crate::health::survey::{Survey, SurveyError, SurveyedController};

/// The time between two searches for the leader.
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);

/// The time between two questions for the winner of the election.
const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The leader of the controllers in one epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuorumLeader {
    /// The node id of the leader.
    pub id: NodeId,
    /// The epoch in which the leader was elected.
    pub epoch: Epoch,
}

/// The result of [`AdminClient::transfer_leader`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the transfer may have failed"]
pub struct LeaderTransfer {
    /// The leader before the transfer; `None` if no leader was found.
    pub previous: Option<QuorumLeader>,
    /// What the transfer has changed.
    pub outcome: TransferOutcome,
}

/// What a transfer of the leadership has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransferOutcome {
    /// The target was already the leader.
    Unchanged,
    /// The leader has resigned, and this voter has won the election. The winner is usually the
    /// target, but can be any voter, including the previous leader.
    Elected(QuorumLeader),
    /// Nothing has changed, for this reason.
    Rejected(String),
    /// The leader may have resigned, or has lost its leadership in another way. The text says what
    /// is known.
    Unknown(String),
}

impl AdminClient {
    /// Moves the leadership to the voter `target` without a restart, and waits for the result of
    /// the election. With `None`, the target is any other voter that has caught up.
    ///
    /// The leader resigns as soon as the target has replicated the whole log. If the target is down
    /// or lagging, nothing changes. The request is not retried, because the next leader could move
    /// the leadership again.
    ///
    /// The call needs controllers, and Describe and Alter on the cluster.
    pub async fn transfer_leader(&self, target: Option<NodeId>) -> LeaderTransfer {
        match self.find_leader().await {
            Ok((survey, previous)) => {
                let outcome = self.request_transfer(&survey, previous, target).await;
                LeaderTransfer { previous: Some(previous), outcome }
            }
            Err(reason) => {
                LeaderTransfer { previous: None, outcome: TransferOutcome::Rejected(reason) }
            }
        }
    }

    /// Asks the controllers until one of them leads.
    async fn find_leader(&self) -> Result<(Survey, QuorumLeader), String> {
        let servers: Vec<_> =
            self.inner.servers.split(',').map(|server| server.trim().to_owned()).collect();
        let mut config = self.inner.options.connection_config();
        config.cluster_id = self.inner.client.cluster_id().map(str::to_owned);

        let deadline = Instant::now() + self.inner.timeout;
        loop {
            let survey =
                probe_controllers(servers.clone(), &config, &HealthRequest::default()).await;
            let survey = survey.map_err(|error| error.to_string())?;
            if let Some(leader) = survey.leader()
                && let Some(id) = leader.id()
            {
                let epoch = Epoch(leader.quorum.partition.leader_epoch);
                return Ok((survey, QuorumLeader { id, epoch }));
            }

            if survey.controllers().next().is_none()
                && let Some((address, error)) = survey.named_failures().next()
            {
                return Err(format!("no controller responds: {address}: {error}"));
            }
            if Instant::now() >= deadline {
                return Err("no leader was found; `quorate health` says why".to_owned());
            }
            sleep(SEARCH_INTERVAL).await;
        }
    }

    async fn request_transfer(
        &self,
        survey: &Survey,
        previous: QuorumLeader,
        target: Option<NodeId>,
    ) -> TransferOutcome {
        let Some(leader) = survey.leader().filter(|_| target != Some(previous.id)) else {
            return TransferOutcome::Unchanged;
        };

        let request =
            TransferLeaderRequest { target_id: NodeId::to_wire(target), ..Default::default() };
        match leader.connection.send(&request).await {
            Ok(response) if response.error_code == ErrorCode::None => {}
            Ok(response) => return outcome_of_error(previous, &response),
            Err(ClientError::Unsupported { .. }) => {
                return TransferOutcome::Rejected(format!(
                    "leader {} is one of Kafka's controllers, which give up the leadership only when they stop",
                    previous.id
                ));
            }
            Err(error) => return TransferOutcome::Unknown(error.to_string()),
        }

        let timeout = self.inner.timeout;
        match tokio::time::timeout(timeout, wait_for_successor(leader, previous)).await {
            Ok(Ok(successor)) => TransferOutcome::Elected(successor),
            Ok(Err(error)) => TransferOutcome::Unknown(format!(
                "voter {} has resigned, then: {error}",
                previous.id
            )),
            Err(_) => TransferOutcome::Unknown(format!(
                "voter {} has resigned, and knows no new leader after {} s",
                previous.id,
                timeout.as_secs()
            )),
        }
    }
}

/// The meaning of a response with an error.
fn outcome_of_error(previous: QuorumLeader, response: &TransferLeaderResponse) -> TransferOutcome {
    // Any voter may lead by now, also the target.
    if response.error_code == ErrorCode::NotLeaderOrFollower {
        let id = previous.id;
        return TransferOutcome::Unknown(format!(
            "voter {id} has lost the leadership before it could transfer it"
        ));
    }
    TransferOutcome::Rejected(error_text(response.error_code, &response.error_message))
}

/// Asks the former leader until it has a live leader of a later epoch.
async fn wait_for_successor(
    former: &SurveyedController,
    previous: QuorumLeader,
) -> Result<QuorumLeader, SurveyError> {
    loop {
        let (quorum, report) = describe(&former.connection, &HealthRequest::default()).await?;
        let epoch = Epoch(quorum.partition.leader_epoch);
        if let Some(id) = quorum.leader_id()
            && epoch > previous.epoch
            && report.is_some_and(|report| report.has_leader)
        {
            return Ok(QuorumLeader { id, epoch });
        }
        sleep(ELECTION_POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_is_deposed_during_the_transfer_leaves_the_outcome_unknown() {
        let previous = QuorumLeader { id: NodeId(1), epoch: Epoch(4) };
        let outcome = |error_code| {
            outcome_of_error(previous, &TransferLeaderResponse { error_code, ..Default::default() })
        };
        assert!(matches!(outcome(ErrorCode::NotLeaderOrFollower), TransferOutcome::Unknown(_)));
        assert!(matches!(outcome(ErrorCode::NotEnoughReplicas), TransferOutcome::Rejected(_)));
    }
}
