//! The heartbeat of a worker. It also carries the worker's reports and loads, and renews its lease.
//!
//! 1. The session is extended, if the worker follows the log and its renewals reach it.
//! 2. The reports advance their shards to the next phase.
//! 3. A fenced worker is unfenced. A marked or leaving worker starts its next moves, and a leaving
//!    worker is unregistered after its last move.
//! 4. The response renews the lease, and names an offset that the worker must apply first.
//!
//! # Rules
//!
//! - **The lease is renewed only together with the session,** which counts from a later time and is
//!   longer. The node must send the response only after a majority has confirmed this controller.
//!   Any later controller then becomes active after the heartbeat was sent, so the session that the
//!   later controller starts outlasts the lease too.
//! - **The renewal names an offset after every revocation, committed or not.** Fencing revokes
//!   shards in steps, and a heartbeat can cancel the fencing. So a worker can have lost shards
//!   without ever being fenced, and must learn of the loss first.
//! - **A worker must have applied the whole log of its last renewal before its session is extended
//!   again.** A worker that does not follow the log would never learn that it has to open or close
//!   a shard. A worker that is catching up has more time (`heartbeat/log_progress.rs`).
//! - **The session timeout is stored in the worker's registration,** and a new active controller
//!   starts a full session for every worker. A controller that is configured with a shorter timeout
//!   would otherwise reassign shards too early.
//! - **No request revokes a shard under a valid lease.** Unregistering a worker, registering a new
//!   process with its id, and its own request to be fenced all wait for the session to end.
//!   Elections, cancellations and deletions wait for the owner's report.
//! - **A worker states its cluster id when it connects,** so a controller of another cluster cannot
//!   renew the lease.

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::BrokerRegistration;
use quorate_protocol::extensions::{Extension, LeaseRenewal, ShardReports};
use quorate_protocol::messages::{BrokerHeartbeatRequest, BrokerHeartbeatResponse};
use quorate_types::{BrokerEpoch, ErrorCode, MonoTime, NodeId, Offset};

use super::ClusterControlManager;
use super::broker_heartbeat::{has_same_registration, reject_heartbeat};
use super::broker_settings::push_unregistration;
use crate::context::{ControllerContext, ManagerProposal};
use crate::error::ApiError;
use crate::heartbeat::has_applied_registration;
use crate::records::{controlled_shutdown_record, unfence_broker_record};
use crate::replication::IsrRemovalCursor;
use crate::shards::has_forfeited_session;

impl<C: ControllerContext> ClusterControlManager<'_, C> {
    /// Handles the heartbeat of `worker`, whose broker epoch is current.
    pub(super) fn handle_worker_heartbeat(
        &self,
        proposal: &mut Proposal<'_, C>,
        worker: &BrokerRegistration,
        request: &BrokerHeartbeatRequest,
        received_at: MonoTime,
    ) -> Result<BrokerHeartbeatResponse, EarlyReturn> {
        let id = worker.id;
        let epoch = worker.epoch;
        let reports = ShardReports::find_in(&request.unknown_tags);
        let reports = reports.filter(|batch| batch.reports.len() <= ShardReports::MAX_REPORTS);
        let Some(ShardReports {
            reports,
            lacks_lease,
            skips_trials,
            awaits_trial,
            is_catching_up,
            ..
        }) = reports
        else {
            let message = "the worker's shard reports are missing, malformed or too many";
            let error = ApiError::new(ErrorCode::InvalidRequest, message);
            return Ok(reject_heartbeat(proposal, id, error));
        };

        let applied = Offset::from_wire(request.current_metadata_offset);
        let is_eligible = !has_forfeited_session(proposal, worker, lacks_lease)
            && has_applied_registration(worker, request);

        let now = proposal.now();
        proposal.managers_mut().shards.on_heartbeat_received(id, now);

        let managers = proposal.managers();
        let is_caught_up = is_eligible && managers.sessions.has_applied_last_renewal(id, applied);

        // A worker without a lease serves nothing, and a longer session would only delay the next
        // owners of its shards.
        let may_lag = is_eligible
            && is_catching_up
            && !lacks_lease
            && managers.sessions.is_lag_tolerable(id, now)
            && !managers.isr_removals.is_leaving_isrs(id);

        // A fenced worker has no shards, and may take long to load the log.
        if is_caught_up || worker.fenced {
            proposal.managers_mut().sessions.record_heartbeat(id, epoch, received_at, applied);

            // Each step of a fencing runs this code again. A later time of the last heartbeat would
            // make each step count as another lost session.
            let is_leaving = proposal.managers().isr_removals.is_leaving_isrs(id);
            let continues_fencing = request.want_fence && !worker.fenced && is_leaving;
            if !continues_fencing {
                proposal.managers_mut().shards.on_session_extended(id, now);
            }
        } else if may_lag {
            // The shard manager still counts the worker as overdue, and assigns it no further
            // shards.
            proposal.managers_mut().sessions.record_heartbeat(id, epoch, received_at, applied);
        }

        if request.want_fence && !worker.fenced {
            let from = proposal.progress::<IsrRemovalCursor>().copied().unwrap_or_default();
            if let Some(cursor) = self.fence_broker(proposal, id, epoch, from)? {
                return Err(proposal.pause(cursor));
            }
        } else if is_caught_up {
            proposal.managers_mut().isr_removals.cancel_isr_removal(id);
        }

        // Push this record first, so that applying the reports assigns no new shards to the leaving
        // worker.
        if request.want_shut_down && !worker.in_controlled_shutdown {
            proposal.push_metadata(controlled_shutdown_record(id, epoch))?;
        }
        self.shards.apply_shard_reports(proposal, id, &reports)?;

        let image = proposal.image().clone();
        proposal.managers_mut().loads.on_heartbeat(&image, request);
        drop(image);

        self.shards.drain_worker(proposal, id, skips_trials)?;

        let mut response = BrokerHeartbeatResponse { is_caught_up, ..Default::default() };
        if request.want_shut_down {
            response.should_shut_down = self.continue_leaving(proposal, id, epoch)?;
        } else if worker.fenced && is_caught_up && !request.want_fence {
            proposal.push_metadata(unfence_broker_record(id, epoch))?;
            self.shards.start_worker_session(proposal, id)?;
        }
        response.is_fenced = proposal.image().broker(id).is_none_or(|worker| worker.fenced);

        if (is_caught_up || may_lag) && !response.is_fenced {
            let has_passed_trial = self.shards.continue_trial(proposal, id, awaits_trial)?;
            let log_end = proposal.next_offset();
            let log_end = proposal.managers_mut().sessions.record_renewal(id, log_end, now);
            LeaseRenewal { log_end: log_end.0, has_passed_trial, ..Default::default() }
                .add_to(&mut response.unknown_tags);
        }

        // The response acknowledges the reports. If there are reports, it must wait until their
        // effects are committed.
        if reports.is_empty() {
            proposal.respond_early_if(|stable, latest| {
                has_same_registration(C::image(stable), C::image(latest), id)
            });
        }
        Ok(response)
    }

    /// Returns whether the worker has handed over all its shards, and is unregistered.
    fn continue_leaving(
        &self,
        proposal: &mut Proposal<'_, C>,
        id: NodeId,
        epoch: BrokerEpoch,
    ) -> Result<bool, EarlyReturn> {
        if proposal.image().topics().broker_counts(id).replicas > 0 {
            return Ok(false);
        }

        push_unregistration(proposal, id, epoch)?;
        Ok(true)
    }
}
