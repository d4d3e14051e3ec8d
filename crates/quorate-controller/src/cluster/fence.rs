//! Fencing and unregistering brokers.

use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_protocol::messages::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use quorate_types::{BrokerEpoch, ErrorCode, NodeId};

use super::ClusterControlManager;
use super::broker_settings::{push_settings_removal, push_unregistration};
use crate::context::{ControllerContext, ManagerProposal, check_broker_epoch};
use crate::error::{ApiError, ItemError};
use crate::records::fence_broker_record;
use crate::replication::{IsrRemovalCursor, IsrRemovalReason};
use crate::shards::find_overdue_workers;

/// The pause between two parts of a check of many leaderless partitions.
const ELECTION_CHECK_PAUSE: Duration = Duration::from_millis(20);

/// The progress of fencing a broker whose session has expired.
#[derive(Debug, Clone, Copy)]
struct FencingProgress {
    broker: (NodeId, BrokerEpoch),
    cursor: IsrRemovalCursor,
}

impl<C: ControllerContext> ClusterControlManager<'_, C> {
    /// Removes the broker from as many ISRs as this step allows, and fences it after the last ISR.
    /// Returns the cursor for the next step, if there are more. Does nothing if the broker is not
    /// registered with `epoch`, or is a worker whose lease may still be valid.
    ///
    /// From the first step on, the broker is not elected. A broker that is alive does not stay
    /// fenced: its next heartbeat cancels the fencing, or unfences it.
    pub(crate) fn fence_broker(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: NodeId,
        epoch: BrokerEpoch,
        from: IsrRemovalCursor,
    ) -> Result<Option<IsrRemovalCursor>, EarlyReturn> {
        if check_broker_epoch(proposal.image(), id, epoch).is_err() || holds_lease(proposal, id) {
            return Ok(None);
        }

        let next = self.replication.remove_broker(proposal, id, IsrRemovalReason::Clean, from)?;
        if next.is_none() {
            proposal.push_metadata(fence_broker_record(id, epoch))?;
        }
        Ok(next)
    }

    /// The periodic task that fences every broker whose session has expired or that has crashed,
    /// one after the other, in steps. A heartbeat before the last step cancels the fencing. Returns
    /// the delay of the next run. The first run is due after
    /// [`check_interval`](crate::heartbeat::BrokerSessionConfig::check_interval).
    ///
    /// The task also holds the elections that have waited long enough for a broker that is down.
    pub fn run_session_expiry(
        &self,
        proposal: &mut Proposal<'_, C>,
    ) -> Result<Duration, EarlyReturn> {
        proposal.allow_split();
        let now = proposal.now();

        let (image, committed) = (proposal.image().clone(), proposal.stable_end());
        let sessions = &mut proposal.managers_mut().sessions;
        sessions.extend_sessions_after_stall(now);
        sessions.find_silent_stores(&image, committed, now);

        // The records below change the image in place only while nothing else refers to it.
        drop(image);
        let mut expired: Vec<_> = proposal.managers().sessions.expired_brokers(now).collect();
        expired.retain(|(id, epoch)| check_broker_epoch(proposal.image(), *id, *epoch).is_ok());

        if expired.iter().any(|(id, _)| proposal.image().is_worker(*id)) {
            find_overdue_workers(proposal);
        }

        // Mark all expired brokers as leaving first, so that no leadership moves from one expired
        // broker to the next.
        for (id, _) in &expired {
            proposal.managers_mut().isr_removals.start_isr_removal(*id);
        }

        // Finding new owners for the shards of a worker can take many steps, for which the
        // partitions of a broker must not wait.
        expired.sort_by_key(|(id, _)| proposal.image().is_worker(*id));

        // The list is rebuilt in each step, so the saved progress may belong to another broker.
        let earlier = proposal.progress::<FencingProgress>();
        for broker @ (id, epoch) in expired {
            let from = match earlier {
                Some(earlier) if earlier.broker == broker => earlier.cursor,
                _ => IsrRemovalCursor::default(),
            };
            if let Some(cursor) = self.fence_broker(proposal, id, epoch, from)? {
                return Err(proposal.pause(FencingProgress { broker, cursor }));
            }
        }

        let delay = proposal.managers().sessions.next_check_delay(now);
        let is_complete = self.replication.check_waiting_elections(proposal)?;
        Ok(if is_complete { delay } else { delay.min(ELECTION_CHECK_PAUSE) })
    }

    /// Handles UnregisterBroker: removes the registration in steps, whether the broker is alive or
    /// not. A worker whose lease may still be valid is refused. The broker's labels, weight and
    /// mark are removed too, even for a worker that has left: the next broker with that id may be
    /// another machine.
    pub fn handle_unregister_broker(
        &self,
        proposal: &mut Proposal<'_, C>,
        request: &UnregisterBrokerRequest,
    ) -> Result<UnregisterBrokerResponse, EarlyReturn> {
        proposal.allow_split();

        let id = NodeId(request.broker_id);
        let done =
            UnregisterBrokerResponse { error_message: Some(String::new()), ..Default::default() };
        let Some(epoch) = proposal.image().broker(id).map(|broker| broker.epoch) else {
            if proposal.image().has_operator_settings(id) {
                push_settings_removal(proposal, id)?;
                return Ok(done);
            }
            return Ok(UnregisterBrokerResponse {
                error_code: ErrorCode::BrokerIdNotRegistered,
                error_message: Some(format!("Broker ID {id} is not currently registered")),
                ..Default::default()
            });
        };

        // Every step checks the lease, because the worker may have returned since the previous
        // step.
        if holds_lease(proposal, id) {
            return Ok(UnregisterBrokerResponse {
                error_code: ErrorCode::InvalidRequest,
                error_message: Some(format!(
                    "Worker {id} may still serve its shards under its lease; stop it, or wait until its session has ended."
                )),
                ..Default::default()
            });
        }

        // The heartbeat of a worker that returns must be able to cancel the removal.
        let is_worker = proposal.image().is_worker(id);
        let reason =
            if is_worker { IsrRemovalReason::Clean } else { IsrRemovalReason::Unregistered };
        let from = proposal.progress().copied().unwrap_or_default();
        if let Some(cursor) = self.replication.remove_broker(proposal, id, reason, from)? {
            return Err(proposal.pause(cursor));
        }

        push_unregistration(proposal, id, epoch)?;
        push_settings_removal(proposal, id)?;
        Ok(done)
    }

    /// Removes the registration of a broker or worker that has no replicas or shards, in a single
    /// step. Its labels, weight and mark are removed too, even if the broker is not registered.
    ///
    /// # Errors
    /// If the broker still has replicas or shards.
    pub(crate) fn unregister_drained_broker(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: NodeId,
    ) -> Result<(), ItemError> {
        let Some(epoch) = proposal.image().broker(id).map(|broker| broker.epoch) else {
            return Ok(push_settings_removal(proposal, id)?);
        };

        let replicas = proposal.image().topics().broker_counts(id).replicas;
        if replicas > 0 {
            let message =
                format!("Broker {id} still has {replicas} replica(s) or shard(s); drain it first.");
            return Err(ApiError::new(ErrorCode::InvalidRequest, message).into());
        }
        push_unregistration(proposal, id, epoch)?;
        Ok(push_settings_removal(proposal, id)?)
    }
}

/// Whether the broker is a worker that may serve a shard from its memory now.
fn holds_lease<C: ControllerContext>(proposal: &Proposal<'_, C>, id: NodeId) -> bool {
    let image = proposal.image();
    image.broker(id).is_some_and(|broker| {
        broker.worker.as_ref().is_some_and(|worker| worker.has_lease)
            && image.topics().broker_counts(id).leaders > 0
            && proposal.managers().sessions.is_alive(id, broker.epoch, proposal.now())
    })
}
