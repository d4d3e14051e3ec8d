//! Builds the records of ACLs and quotas.

use quorate_controller::records::version_0_record;
use quorate_metadata::{AclId, QuotaEntity};
use quorate_protocol::records::{
    ClientQuotaRecord, EntityData, RemoveAccessControlEntryRecord, VersionedRecord,
};

pub(crate) fn remove_acl_record(id: AclId) -> VersionedRecord {
    version_0_record(RemoveAccessControlEntryRecord { id: id.0, ..Default::default() })
}

/// Sets a quota, or removes it if there is no value.
pub(crate) fn client_quota_record(
    entity: &QuotaEntity,
    key: &str,
    value: Option<f64>,
) -> VersionedRecord {
    let parts = entity.parts().map(|(kind, name)| EntityData {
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
