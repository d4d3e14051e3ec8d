//! The sections of an image except the topics: their content, how records change it, and the
//! records for a snapshot.

mod acl_index;
mod acls;
mod cluster;
mod configs;
mod delegation_tokens;
mod features;
mod producer_ids;
mod quotas;
mod scram;
mod tables;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use im::OrdMap;

pub use acls::{Acl, AclId, AclOperation, AclPermission, Acls, PatternType, ResourceType};
pub use cluster::{BrokerRegistration, Cluster, ControllerRegistration, RegisteredListener};
pub use configs::{ConfigChange, ConfigKind, ConfigResource, ConfigValues, Configs};
pub use delegation_tokens::{DelegationToken, DelegationTokens};
pub use features::Features;
pub use producer_ids::ProducerIds;
pub use quotas::{ClientQuotas, QuotaChange, QuotaEntity, QuotaValue};
pub use scram::ScramCredentials;
pub(crate) use tables::entry_record;
pub use tables::{TableKey, TableValue, Tables};

pub(crate) use scram::ScramCredentialId;

/// The range after that key; the whole range for `None`.
fn range_after<K>(after: Option<K>) -> (Bound<K>, Bound<K>) {
    (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)
}

/// Sets one value of `owner`, or removes it if there is no value. An owner without values is
/// removed.
fn set_value<K: Ord + Clone, V: Clone>(
    owners: &mut OrdMap<K, Arc<BTreeMap<Arc<str>, V>>>,
    owner: K,
    key: &str,
    value: Option<V>,
) {
    if let Some(value) = value {
        let values = owners.entry(owner).or_default();
        Arc::make_mut(values).insert(key.into(), value);
    } else if let Some(values) = owners.get_mut(&owner) {
        Arc::make_mut(values).remove(key);
        if values.is_empty() {
            owners.remove(&owner);
        }
    }
}
