//! AllocateProducerIds: blocks of ids for idempotent producers.

use quorate_engine::EarlyReturn;
use quorate_protocol::messages::ApiKey;
use quorate_protocol::messages::allocate_producer_ids::{
    AllocateProducerIdsRequest, AllocateProducerIdsResponse,
};
use quorate_protocol::records::ProducerIdsRecord;
use quorate_types::{BrokerEpoch, ErrorCode, NodeId};

use crate::quorum_controller::Proposal;
use crate::records::version_0_record;
use crate::{ApiError, ControllerContext, QuorumController, check_broker_epoch};

/// The number of ids in a block.
const PRODUCER_ID_BLOCK_SIZE: i32 = 1000;

/// Allocates the next block for the broker.
pub(crate) fn allocate_producer_ids(
    proposal: &mut Proposal<'_>,
    request: &AllocateProducerIdsRequest,
) -> Result<AllocateProducerIdsResponse, EarlyReturn> {
    let id = NodeId(request.broker_id);
    let epoch = BrokerEpoch(request.broker_epoch);
    if let Err(error) = check_broker_epoch(proposal.state(), id, epoch) {
        return Ok(reject(proposal, id, error));
    }

    // The end of the block is in the log before the broker learns of it, so no other controller
    // gives out the same ids.
    let producer_id_start = proposal.state().producer_ids().next.unwrap_or(0);
    let Some(next_producer_id) = producer_id_start.checked_add(i64::from(PRODUCER_ID_BLOCK_SIZE))
    else {
        let error = ApiError::new(ErrorCode::UnknownServerError, "all producer ids are used up");
        return Ok(reject(proposal, id, error));
    };

    proposal.push(version_0_record(ProducerIdsRecord {
        broker_id: request.broker_id,
        broker_epoch: request.broker_epoch,
        next_producer_id,
        ..Default::default()
    }))?;
    Ok(AllocateProducerIdsResponse {
        producer_id_start,
        producer_id_len: PRODUCER_ID_BLOCK_SIZE,
        ..Default::default()
    })
}

fn reject(proposal: &mut Proposal<'_>, id: NodeId, error: ApiError) -> AllocateProducerIdsResponse {
    let now = proposal.now();
    let rejections = &mut QuorumController::manager_state_mut(proposal.soft_state_mut()).rejections;
    let error_code = rejections.record(now, ApiKey::AllocateProducerIds, id, error);
    AllocateProducerIdsResponse { error_code, ..Default::default() }
}
