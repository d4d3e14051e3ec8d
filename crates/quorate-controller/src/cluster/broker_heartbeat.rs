//! BrokerHeartbeat extends the broker's session and moves the broker to its next state.
//!
//! 1. The heartbeat and its reports of logs are recorded, and the next state is determined. This
//!    happens once.
//! 2. The broker's partitions are updated for that state, in steps.
//! 3. Replicas in failed directories leave their ISRs, in steps.
//! 4. A change of the cordoned directories is written, and a sick or full leader hands over.
//!
//! The response waits for the commit of all earlier records, with one exception. A broker that is
//! unfenced and stays so does not wait for the steps of a long operation, if its registration is
//! committed. Its response says nothing about partitions or other brokers. The permission to shut
//! down depends on both, so that response always waits.

use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::{SelectionPosition, watermarks};
use quorate_metadata::MetadataImage;
use quorate_metadata::balancing::DEAD_CONFIG;
use quorate_protocol::codec::UnknownTags;
use quorate_protocol::extensions::{
    BrokerSession, ClockError, Extension, LogReports, LogReportsResponse, ShardReports,
};
use quorate_protocol::messages::{ApiKey, BrokerHeartbeatRequest, BrokerHeartbeatResponse};
use quorate_types::{BrokerEpoch, ErrorCode, MonoTime, NodeId, Offset};

use super::ClusterControlManager;
use super::broker_settings::{push_config, push_corrected_settings};
use super::storage_reports::{handle_disk_report, handle_store_report, must_fence_hung_broker};
use crate::context::{ControllerContext, ManagerProposal, check_broker_epoch};
use crate::error::ApiError;
use crate::heartbeat::{BrokerControlState, has_applied_registration};
use crate::records::{
    controlled_shutdown_record, cordoned_directories_record, unfence_broker_record,
};
use crate::replication::{FailedDirectoriesCursor, IsrRemovalCursor};

/// The progress of a heartbeat that takes several steps.
#[derive(Debug, Clone, Copy)]
struct HeartbeatProgress {
    /// The broker's next state.
    next_state: BrokerControlState,
    stage: HeartbeatStage,
}

#[derive(Debug, Clone, Copy)]
enum HeartbeatStage {
    /// The broker leaves its partitions and is fenced.
    Fencing(IsrRemovalCursor),
    /// Leaderless partitions elect a leader, which may be this broker.
    Electing(SelectionPosition),
    /// The broker leaves its partitions before it shuts down.
    ShuttingDown(SelectionPosition),
    /// Replicas in failed directories leave their ISRs. This is the last stage of every heartbeat.
    FailedDirectories(FailedDirectoriesCursor),
}

impl HeartbeatStage {
    /// Whether the stage continues after a newer heartbeat, as long as the broker is unfenced.
    ///
    /// Only a change of the state starts these stages, so a newer heartbeat may not repeat them.
    /// If they ended early, partitions would stay without a leader, or the broker would keep its
    /// leaderships and never be allowed to shut down.
    fn must_complete(self) -> bool {
        matches!(self, HeartbeatStage::Electing(_) | HeartbeatStage::ShuttingDown(_))
    }
}

impl<C: ControllerContext> ClusterControlManager<'_, C> {
    /// Handles BrokerHeartbeat: moves the broker to its next state, in steps, and responds with
    /// that state.
    ///
    /// `received_at` is when this node received the heartbeat. The session is extended from then,
    /// because a heartbeat proves nothing about the time that it spent in the queue.
    ///
    /// The response to a worker renews its lease. So the engine holds the response back until
    /// the log has confirmed that this controller still leads.
    pub fn handle_heartbeat(
        &self,
        proposal: &mut Proposal<'_, C>,
        request: &BrokerHeartbeatRequest,
        received_at: MonoTime,
    ) -> Result<BrokerHeartbeatResponse, EarlyReturn> {
        proposal.allow_split();
        let received_at = received_at.min(proposal.now());

        // A newer active controller would start the worker's session without knowing of this
        // renewal, so confirm that there is no such controller yet. A stale rejection would make
        // the worker give up its shards.
        let id = NodeId(request.broker_id);
        let tags = request.unknown_tags.as_slice();
        let has_reports = tags.iter().any(|field| field.tag == ShardReports::TAG);
        if has_reports || proposal.image().is_worker(id) {
            proposal.require_confirmation();
        }

        // Every step checks the epoch, because a new process may have registered since the previous
        // step.
        let epoch = BrokerEpoch(request.broker_epoch);
        let broker = match check_broker_epoch(proposal.image(), id, epoch) {
            Ok(broker) => broker,
            Err(error) => return Ok(reject_heartbeat(proposal, id, error)),
        };

        // A heartbeat from before a crash is rejected: its sender is gone, or has given up on the
        // response. But a heartbeat that has already begun elections must complete them.
        if proposal.managers().sessions.has_crashed_after(broker.id, received_at)
            && proposal.progress::<HeartbeatProgress>().is_none()
        {
            let message = "the broker was found to have crashed after this heartbeat arrived";
            let error = ApiError::new(ErrorCode::RequestTimedOut, message);
            return Ok(reject_heartbeat(proposal, id, error));
        }

        if broker.is_worker() {
            let worker = broker.clone();
            return self.handle_worker_heartbeat(proposal, &worker, request, received_at);
        }

        let was_fenced = broker.fenced;
        let is_caught_up = has_applied_registration(broker, request);
        let session_timeout = proposal.managers().sessions.config().timeout;
        let controller_epoch = proposal.epoch().0;
        let has_watermarks = watermarks::has_watermarks(proposal.image(), id);
        let response = |is_fenced, should_shut_down| BrokerHeartbeatResponse {
            is_caught_up,
            is_fenced,
            should_shut_down,
            unknown_tags: response_tags(request, session_timeout, controller_epoch, has_watermarks),
            ..Default::default()
        };

        let progress = proposal.progress::<HeartbeatProgress>();
        let is_outdated =
            progress.is_some() && proposal.managers().sessions.has_heartbeat_after(id, received_at);
        let HeartbeatProgress { next_state, stage } = match progress {
            None => {
                let applied = Offset::from_wire(request.current_metadata_offset);
                proposal.managers_mut().sessions.record_heartbeat(id, epoch, received_at, applied);
                proposal.managers_mut().sessions.hold_response(id, Offset(i64::MAX));
                proposal.managers_mut().assignment_senders.on_heartbeat(request);
                handle_disk_report(proposal, request, received_at)?;
                handle_store_report(proposal, request, received_at, was_fenced)?;
                push_corrected_settings(proposal, request)?;
                self.replication.handle_log_reports(proposal, request, was_fenced)?;
                start_state_change(proposal, request, was_fenced)?
            }
            // A newer heartbeat may request another state, so it takes precedence.
            Some(progress) if is_outdated && (was_fenced || !progress.stage.must_complete()) => {
                return Ok(response(was_fenced, false));
            }
            Some(progress) => *progress,
        };

        if let Some(stage) = self.update_partitions(proposal, request, stage)? {
            return Err(proposal.pause(HeartbeatProgress { next_state, stage }));
        }

        // An outdated heartbeat must not overwrite the directories of a newer heartbeat.
        if !is_outdated {
            update_cordoned_directories(proposal, request)?;
            self.replication.hand_over_leaders(proposal, id)?;
            let end = proposal.next_offset();
            proposal.managers_mut().sessions.hold_response(id, end);
        }

        if next_state == BrokerControlState::Unfenced && !was_fenced {
            proposal.respond_early_if(|stable, latest| {
                has_same_registration(C::image(stable), C::image(latest), id)
            });
        }

        let mut response =
            response(next_state.is_fenced(), next_state == BrokerControlState::ShutdownNow);
        let store = proposal.managers().disks.stores.get(id);
        if let Some((error, _)) = store.and_then(|store| store.clock_error.as_ref()) {
            let metadata_end = proposal.next_offset().0;
            ClockError { metadata_end, ..error.clone() }.add_to(&mut response.unknown_tags);
        }
        Ok(response)
    }

    /// Updates as many of the broker's partitions as this step allows. Returns the stage to
    /// continue with, if there are more.
    fn update_partitions(
        &self,
        proposal: &mut Proposal<'_, C>,
        request: &BrokerHeartbeatRequest,
        stage: HeartbeatStage,
    ) -> Result<Option<HeartbeatStage>, EarlyReturn> {
        let id = NodeId(request.broker_id);
        let epoch = BrokerEpoch(request.broker_epoch);
        let replication = &self.replication;

        let mut directories = FailedDirectoriesCursor::default();
        let unfinished = match stage {
            HeartbeatStage::Fencing(from) => {
                self.fence_broker(proposal, id, epoch, from)?.map(HeartbeatStage::Fencing)
            }
            HeartbeatStage::Electing(from) => {
                replication.elect_missing_leaders(proposal, from)?.map(HeartbeatStage::Electing)
            }
            HeartbeatStage::ShuttingDown(from) => {
                replication.drain_broker(proposal, id, from)?.map(HeartbeatStage::ShuttingDown)
            }
            HeartbeatStage::FailedDirectories(from) => {
                directories = from;
                None
            }
        };
        if unfinished.is_some() || !proposal.image().features().metadata_version().has_directories()
        {
            return Ok(unfinished);
        }

        let failed = &request.offline_log_dirs;
        let next = replication.remove_failed_directories(proposal, id, failed, directories)?;
        Ok(next.map(HeartbeatStage::FailedDirectories))
    }
}

/// Adds each field only on request, so that a stock broker receives Kafka's bytes.
fn response_tags(
    request: &BrokerHeartbeatRequest,
    session_timeout: Duration,
    controller_epoch: i32,
    awaits_mending: bool,
) -> UnknownTags {
    let mut tags = UnknownTags::default();
    if BrokerSession::find_in(&request.unknown_tags).is_some() {
        let timeout_ms = session_timeout.as_millis().try_into().unwrap_or(i64::MAX);
        BrokerSession { timeout_ms, ..Default::default() }.add_to(&mut tags);
    }
    if request.unknown_tags.as_slice().iter().any(|field| field.tag == LogReports::TAG) {
        LogReportsResponse { controller_epoch, awaits_mending, ..Default::default() }
            .add_to(&mut tags);
    }
    tags
}

/// Determines the next state, and pushes the record that must precede changes of partitions.
fn start_state_change<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    request: &BrokerHeartbeatRequest,
    was_fenced: bool,
) -> Result<HeartbeatProgress, EarlyReturn> {
    let id = NodeId(request.broker_id);
    let epoch = BrokerEpoch(request.broker_epoch);
    let sessions = &proposal.managers().sessions;
    let want_fence = request.want_fence || must_fence_hung_broker(proposal, id, was_fenced);
    let disks = &proposal.managers().disks;
    let is_hung = |other| disks.is_hung(other, proposal.now()) || disks.stores.is_sick(other);
    let next_state = sessions.next_control_state(proposal.image(), request, want_fence, is_hung);
    let state = sessions.broker_control_state(id, was_fenced);
    let changes = next_state != state;
    if changes {
        tracing::debug!(
            target: "quorate.requests",
            step = "decided",
            broker = id.0,
            base = proposal.next_offset().0,
            "broker {id} goes from {state:?} to {next_state:?}"
        );
    }

    // A broker that is being fenced for an expired session has turned out to be alive. It may be
    // the only broker that can lead some of the partitions that it has left.
    let is_cancelled = !changes && proposal.managers_mut().isr_removals.cancel_isr_removal(id);

    let start = SelectionPosition::default();
    let stage = match next_state {
        BrokerControlState::Fenced | BrokerControlState::ShutdownNow if changes => {
            HeartbeatStage::Fencing(IsrRemovalCursor::default())
        }
        BrokerControlState::Unfenced if changes => {
            // The record comes first, because only an unfenced broker is elected.
            proposal.push_metadata(unfence_broker_record(id, epoch))?;
            push_config(proposal, id, DEAD_CONFIG, None)?;
            HeartbeatStage::Electing(start)
        }
        BrokerControlState::Unfenced if is_cancelled => HeartbeatStage::Electing(start),
        BrokerControlState::ControlledShutdown if changes => {
            // The record keeps the broker from being elected again. A previous active controller
            // may have written the record already.
            if !proposal.image().broker(id).is_some_and(|broker| broker.in_controlled_shutdown) {
                proposal.push_metadata(controlled_shutdown_record(id, epoch))?;
            }
            HeartbeatStage::ShuttingDown(start)
        }
        _ => HeartbeatStage::FailedDirectories(FailedDirectoriesCursor::default()),
    };
    Ok(HeartbeatProgress { next_state, stage })
}

/// Writes the cordoned directories of the heartbeat, if they differ from the registration.
fn update_cordoned_directories<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    request: &BrokerHeartbeatRequest,
) -> Result<(), EarlyReturn> {
    let Some(cordoned) = &request.cordoned_log_dirs else {
        return Ok(());
    };
    let id = NodeId(request.broker_id);
    let epoch = BrokerEpoch(request.broker_epoch);

    let image = proposal.image();
    let is_same = image.broker(id).is_some_and(|broker| broker.has_same_cordoned_dirs(cordoned));
    if is_same || !image.features().metadata_version().has_cordoned_directories() {
        return Ok(());
    }
    proposal.push_metadata(cordoned_directories_record(id, epoch, cordoned))
}

/// Whether both images have the same registration of the broker, from the same record.
pub(super) fn has_same_registration(
    stable: &MetadataImage,
    latest: &MetadataImage,
    id: NodeId,
) -> bool {
    // The offset decides whether the broker has caught up, but `==` ignores it.
    stable.broker(id).zip(latest.broker(id)).is_some_and(|(stable, latest)| {
        stable == latest && stable.registration_offset == latest.registration_offset
    })
}

/// Records why a heartbeat is rejected, and returns its response.
pub(super) fn reject_heartbeat<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: NodeId,
    error: ApiError,
) -> BrokerHeartbeatResponse {
    let error_code = proposal.reject(ApiKey::BrokerHeartbeat, id, error);
    BrokerHeartbeatResponse { error_code, ..Default::default() }
}
