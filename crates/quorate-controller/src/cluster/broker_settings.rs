//! The lifetime of the labels, the weight and the mark of a broker or worker.
//!
//! | Event | What the node has registered | What an operator has set |
//! |---|---|---|
//! | the node registers | is replaced | stays |
//! | a heartbeat corrects what Kafka's controller has left | is replaced | stays |
//! | a worker leaves, or is removed as absent | is removed | stays |
//! | a drawn id has not been registered for a day | | is removed |
//! | an operator unregisters the node | is removed | is removed |
//!
//! # Rules
//!
//! - **Nothing that a worker sends removes what an operator has set.** Otherwise a worker could
//!   drop a label that keeps certain shards away from that worker.
//! - **The id decides whether the settings expire,** not the worker's claim to have drawn it. An
//!   ACL can bind a worker to its id, and such a worker must not get rid of its settings by staying
//!   away.
//! - **The start of an absence is in the log.** With a timer of the active controller, frequent
//!   failovers would keep the settings of all past workers for ever.

use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::__private::watermarks;
use quorate_metadata::ConfigKind;
use quorate_metadata::balancing::{
    BROKER_CONFIGS, OUT_OF_SPACE_CONFIG, REGISTERED_ADDRESS_CONFIG, REGISTERED_LABELS_CONFIG,
    REGISTERED_WEIGHT_CONFIG, UNREGISTERED_SINCE_CONFIG, broker_resource, check_config,
    registered_configs,
};
use quorate_metadata::shards::FIRST_DRAWN_ID;
use quorate_protocol::extensions::{BrokerLabels, Extension};
use quorate_protocol::messages::{BrokerHeartbeatRequest, BrokerRegistrationRequest};
use quorate_types::{BrokerEpoch, NodeId};

use crate::context::{ControllerContext, ManagerProposal};
use crate::records::{config_record, unregister_broker_record};

/// How long the settings of a randomly drawn id outlive its registration. The worker may be only
/// temporarily unreachable.
const DRAWN_ID_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// The labels, weight and address that a broker sets for itself, as dynamic configurations.
pub(super) fn requested_configs(
    request: &BrokerRegistrationRequest,
) -> [(&'static str, Option<String>); 3] {
    registered_configs(BrokerLabels::find_in(&request.unknown_tags).unwrap_or_default())
}

/// Stores the valid labels, weight and address of a heartbeat. A node sends them only while the
/// metadata has others.
pub(super) fn push_corrected_settings<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    request: &BrokerHeartbeatRequest,
) -> Result<(), EarlyReturn> {
    let id = NodeId(request.broker_id);
    for (key, value) in
        BrokerLabels::find_in(&request.unknown_tags).into_iter().flat_map(registered_configs)
    {
        if value.as_ref().is_none_or(|value| check_config(Some(id), key, value).is_ok()) {
            push_config(proposal, id, key, value.as_deref())?;
        }
    }
    Ok(())
}

/// Stores the labels, weight and address of a registration, and ends the absence of its id.
pub(super) fn push_registered_settings<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    request: &BrokerRegistrationRequest,
) -> Result<(), EarlyReturn> {
    let id = NodeId(request.broker_id);
    for (key, value) in requested_configs(request) {
        push_config(proposal, id, key, value.as_deref())?;
    }
    push_config(proposal, id, UNREGISTERED_SINCE_CONFIG, None)
}

/// Removes a registration with the labels, weight and address that the node has registered.
pub(super) fn push_unregistration<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: NodeId,
    epoch: BrokerEpoch,
) -> Result<(), EarlyReturn> {
    proposal.push_metadata(unregister_broker_record(id, epoch))?;
    push_config(proposal, id, OUT_OF_SPACE_CONFIG, None)?;

    // The broker may return with a restored disk, whose replicas would then count.
    if proposal.image().topics().broker_counts(id).replicas == 0 {
        push_config(proposal, id, watermarks::GENERATIONS_CONFIG, None)?;
    }
    push_config(proposal, id, REGISTERED_LABELS_CONFIG, None)?;
    push_config(proposal, id, REGISTERED_ADDRESS_CONFIG, None)?;
    push_config(proposal, id, REGISTERED_WEIGHT_CONFIG, None)
}

/// Removes all settings of an id. Remove the registration first, so that no state has a draining
/// broker without its mark.
pub(super) fn push_settings_removal<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: NodeId,
) -> Result<(), EarlyReturn> {
    BROKER_CONFIGS.into_iter().try_for_each(|key| push_config(proposal, id, key, None))
}

/// For each drawn id that has settings but no registration, records the start of the absence, or
/// removes the settings if they have expired.
pub(super) fn expire_settings<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
) -> Result<(), EarlyReturn> {
    let image = proposal.image();
    let mut absent = Vec::new();
    for resource in image.configs().resources_of(ConfigKind::BROKER) {
        let id = NodeId(resource.name.parse().unwrap_or(-1));
        let config = |key| image.configs().get(resource, key);
        if id >= FIRST_DRAWN_ID
            && image.broker(id).is_none()
            && BROKER_CONFIGS.into_iter().any(|key| config(key).is_some())
            && *resource == broker_resource(id)
        {
            absent.push((
                id,
                config(UNREGISTERED_SINCE_CONFIG).and_then(|ms| ms.parse::<i64>().ok()),
            ));
        }
    }

    let now_ms = proposal.wall_time().0;
    for (id, since_ms) in absent {
        // Leave the rest to the next run, so that shard maintenance is not delayed and the batch
        // stays small enough.
        if proposal.is_budget_spent() {
            break;
        }

        match since_ms.and_then(|since_ms| now_ms.checked_sub(since_ms)) {
            Some(ms) if ms >= DRAWN_ID_RETENTION.as_millis() as i64 => {
                push_settings_removal(proposal, id)?;
            }
            Some(_) => {}
            None => {
                push_config(proposal, id, UNREGISTERED_SINCE_CONFIG, Some(&now_ms.to_string()))?
            }
        }
    }
    Ok(())
}

/// Sets or removes a configuration of a broker, unless that changes nothing.
pub(crate) fn push_config<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
    id: NodeId,
    key: &str,
    value: Option<&str>,
) -> Result<(), EarlyReturn> {
    let resource = broker_resource(id);
    if proposal.image().configs().get(&resource, key) == value {
        return Ok(());
    }
    proposal.push_metadata(config_record(&resource, key, value))
}
