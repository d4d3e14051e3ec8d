//! AlterClientQuotas: quotas of users, clients and addresses. Each entity is handled independently.

mod mutation_quota;

use std::collections::{BTreeMap, BTreeSet};

use quorate_config::java::Host;
use quorate_engine::EarlyReturn;
use quorate_metadata::QuotaEntity;
use quorate_protocol::messages::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, EntityData, OpData, ResponseEntryData,
};
use quorate_protocol::records::{ClientQuotaRecord, VersionedRecord};
use quorate_types::ErrorCode;

pub(crate) use self::mutation_quota::{ControllerMutationQuota, ControllerMutationQuotaManager};
use crate::quorum_controller::Proposal;
use crate::records::version_0_record;
use crate::{ApiError, ItemError, RequestContext, error_code_and_message};

/// The entity type of addresses.
const IP_ENTITY: &str = "ip";

/// The values that a quota accepts, besides being positive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QuotaValueType {
    Any,
    Long,
    Int,
}

/// The quotas that an entity can have.
type QuotaKeys = &'static [(&'static str, QuotaValueType)];

/// The quotas of users and clients.
const USER_AND_CLIENT_QUOTAS: [(&str, QuotaValueType); 4] = [
    ("producer_byte_rate", QuotaValueType::Long),
    ("consumer_byte_rate", QuotaValueType::Long),
    ("request_percentage", QuotaValueType::Any),
    ("controller_mutation_rate", QuotaValueType::Any),
];
/// The quotas of addresses.
const IP_QUOTAS: [(&str, QuotaValueType); 1] = [("connection_creation_rate", QuotaValueType::Int)];

/// The host names in a request. Like Kafka, the controller accepts a name only if it has an
/// address. The server resolves the names first, and passes on the resolvable names in
/// [`RequestContext::resolved_hosts`].
pub fn hosts_to_resolve(request: &AlterClientQuotasRequest) -> BTreeSet<String> {
    request
        .entries
        .iter()
        .flat_map(|entry| &entry.entity)
        .filter(|part| part.entity_type == IP_ENTITY)
        .filter_map(|part| part.entity_name.clone())
        .filter(|host| Host::parse(host) == Host::Name)
        .collect()
}

/// Sets and removes quotas. As in Kafka, an entity has one result: a duplicate is rejected, but the
/// changes of the first entry stay.
pub(crate) fn alter_client_quotas(
    proposal: &mut Proposal<'_>,
    request: &AlterClientQuotasRequest,
    context: &RequestContext,
) -> Result<AlterClientQuotasResponse, EarlyReturn> {
    if request.validate_only {
        proposal.set_dry_run();
    }

    let mut places: BTreeMap<QuotaEntity, usize> = BTreeMap::new();
    let mut entries: Vec<ResponseEntryData> = Vec::with_capacity(request.entries.len());
    for entry in &request.entries {
        let entity = quota_entity_from_wire(&entry.entity);
        let earlier = places.get(&entity).and_then(|place| entries.get_mut(*place));
        let altered = match earlier {
            Some(_) => Err(invalid_quota_request("Ignoring duplicate entity").into()),
            None => alter_entity_quotas(proposal, &entity, &entry.ops, context),
        };

        let (error_code, error_message) = error_code_and_message(altered)?;
        if let Some(earlier) = earlier {
            earlier.error_code = error_code;
            earlier.error_message = error_message;
            continue;
        }

        let part = |(kind, name): (&str, Option<&str>)| EntityData {
            entity_type: kind.to_owned(),
            entity_name: name.map(str::to_owned),
            ..Default::default()
        };
        entries.push(ResponseEntryData {
            error_code,
            error_message,
            entity: entity.parts().map(part).collect(),
            ..Default::default()
        });
        places.insert(entity, entries.len() - 1);
    }
    Ok(AlterClientQuotasResponse { entries, ..Default::default() })
}

/// The entity of these parts. If a type occurs twice, the last one counts, as in Kafka.
fn quota_entity_from_wire(parts: &[EntityData]) -> QuotaEntity {
    parts.iter().map(|part| (part.entity_type.clone(), part.entity_name.clone())).collect()
}

fn alter_entity_quotas(
    proposal: &mut Proposal<'_>,
    entity: &QuotaEntity,
    ops: &[OpData],
    context: &RequestContext,
) -> Result<(), ItemError> {
    let keys = allowed_quota_keys(entity)?;
    if let Some(Some(host)) = entity.name(IP_ENTITY)
        && !is_resolvable_host(host, context)
        && !only_removes_quotas(proposal, entity, ops)
    {
        let message = format!("{host} is not a valid IP or resolvable host.");
        return Err(invalid_quota_request(message).into());
    }

    // All values are checked before the first is written, so an entity gets all changes or none.
    let mut changes: BTreeMap<&str, Option<f64>> = BTreeMap::new();
    for op in ops {
        let value = (!op.remove).then_some(op.value);
        if changes.insert(&op.key, value).is_some() {
            return Err(
                invalid_quota_request(format!("{} is changed more than once", op.key)).into()
            );
        }
        check_quota_value(op, keys)?;
    }

    for (key, value) in changes {
        let current = proposal.state().client_quotas().get(entity, key);
        if value.map(f64::to_bits) != current.map(f64::to_bits) {
            proposal.push(client_quota_record(entity, key, value))?;
        }
    }
    Ok(())
}

/// The quotas that the entity can have, if it is valid.
fn allowed_quota_keys(entity: &QuotaEntity) -> Result<QuotaKeys, ApiError> {
    for (kind, name) in entity.parts() {
        if !matches!(kind, "user" | "client-id" | IP_ENTITY) {
            return Err(invalid_quota_request(format!(
                "Unhandled client quota entity type: {kind}"
            )));
        }
        if name == Some("") {
            return Err(invalid_quota_request(format!("Empty {kind} not supported")));
        }
    }

    match (entity.parts().count(), entity.name(IP_ENTITY)) {
        (0, _) => Err(invalid_quota_request("Invalid empty client quota entity")),
        (_, None) => Ok(&USER_AND_CLIENT_QUOTAS),
        (1, Some(_)) => Ok(&IP_QUOTAS),
        (_, Some(_)) => Err(invalid_quota_request(
            "Invalid quota entity combination, IP entity shouldnot be combined with User or ClientId",
        )),
    }
}

/// Whether brokers can resolve the host. An unresolvable host keeps them from enforcing other
/// quotas.
fn is_resolvable_host(host: &str, context: &RequestContext) -> bool {
    match Host::parse(host) {
        Host::Address(_) => true,
        Host::Name => context.resolved_hosts.contains(host),
        Host::Invalid => false,
    }
}

/// Whether the request only removes quotas from an entity that has quotas. This must be possible
/// even if the host name no longer has an address, because brokers cannot load its quotas then.
fn only_removes_quotas(proposal: &Proposal<'_>, entity: &QuotaEntity, ops: &[OpData]) -> bool {
    let mut limits = proposal.state().client_quotas().limits(entity);
    ops.iter().all(|op| op.remove) && limits.next().is_some()
}

fn check_quota_value(op: &OpData, keys: QuotaKeys) -> Result<(), ApiError> {
    if op.remove {
        return Ok(());
    }
    let Some((_, limit)) = keys.iter().find(|(key, _)| *key == op.key) else {
        return Err(invalid_quota_request(format!("Invalid configuration key {}", op.key)));
    };

    if !op.value.is_finite() {
        return Err(invalid_quota_request(format!("Quota {} must be a finite number", op.key)));
    }
    if op.value <= 0.0 {
        return Err(invalid_quota_request(format!("Quota {} must be greater than 0", op.key)));
    }

    let (most, kind) = match limit {
        QuotaValueType::Any => return Ok(()),
        QuotaValueType::Long => (i64::MAX as f64, "a LONG"),
        QuotaValueType::Int => (f64::from(i32::MAX), "an INT"),
    };
    if op.value > most {
        return Err(invalid_quota_request(format!(
            "Proposed value for {} is too large for {kind}.",
            op.key
        )));
    }
    if (op.value % 1.0).abs() > 1e-6 {
        return Err(invalid_quota_request(format!("{} cannot be a fractional value.", op.key)));
    }
    Ok(())
}

fn invalid_quota_request(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

/// Sets a quota, or removes it if there is no value.
fn client_quota_record(entity: &QuotaEntity, key: &str, value: Option<f64>) -> VersionedRecord {
    let parts = entity.parts().map(|(kind, name)| quorate_protocol::records::EntityData {
        entity_type: kind.to_string(),
        entity_name: name.map(str::to_string),
        ..Default::default()
    });
    version_0_record(ClientQuotaRecord {
        entity: parts.collect(),
        key: key.to_string(),
        value: value.unwrap_or_default(),
        remove: value.is_none(),
        ..Default::default()
    })
}
