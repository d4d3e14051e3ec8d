//! Client quotas by entity.

use std::collections::BTreeMap;
use std::sync::Arc;

use im::OrdMap;
use quorate_protocol::records::{ClientQuotaRecord, EntityData};

use super::{range_after, set_value};
use crate::change::{Change, diff_entries, diff_maps};

/// The entity of a quota: types (`user`, `client-id`, `ip`) with names, in ascending order. `None`
/// is the default of the type.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuotaEntity(Arc<[(String, Option<String>)]>);

impl QuotaEntity {
    /// The types and names, by type.
    pub fn parts(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        self.0.iter().map(|(kind, name)| (kind.as_str(), name.as_deref()))
    }

    /// The name for that type: `Some(None)` for the default, `None` if the entity has no such type.
    pub fn name(&self, kind: &str) -> Option<Option<&str>> {
        self.parts().find(|(own, _)| *own == kind).map(|(_, name)| name)
    }

    fn to_entity_data(&self) -> Vec<EntityData> {
        let part = |(kind, name): (&str, Option<&str>)| EntityData {
            entity_type: kind.to_owned(),
            entity_name: name.map(str::to_owned),
            ..Default::default()
        };
        self.parts().map(part).collect()
    }
}

impl FromIterator<(String, Option<String>)> for QuotaEntity {
    fn from_iter<I: IntoIterator<Item = (String, Option<String>)>>(parts: I) -> QuotaEntity {
        // Entities are keys, and a slice is compared and cloned much faster than a map.
        QuotaEntity(BTreeMap::from_iter(parts).into_iter().collect())
    }
}

/// A limit. Two limits are equal if their bits are, so that images can be compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct QuotaValue(u64);

impl QuotaValue {
    /// Wraps the limit.
    pub fn new(value: f64) -> QuotaValue {
        QuotaValue(value.to_bits())
    }

    /// The limit.
    pub fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

impl std::fmt::Debug for QuotaValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.get().fmt(f)
    }
}

type Limits = Arc<BTreeMap<Arc<str>, QuotaValue>>;

/// All client quotas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientQuotas {
    by_entity: OrdMap<QuotaEntity, Limits>,
}

impl ClientQuotas {
    /// The limit of that entity with that key.
    pub fn get(&self, entity: &QuotaEntity, key: &str) -> Option<f64> {
        self.by_entity.get(entity)?.get(key).map(|value| value.get())
    }

    /// The entities with limits.
    pub fn entities(&self) -> impl Iterator<Item = &QuotaEntity> {
        self.by_entity.keys()
    }

    /// The limits of one entity, by key.
    pub fn limits(&self, entity: &QuotaEntity) -> impl Iterator<Item = (&str, f64)> {
        self.by_entity
            .get(entity)
            .into_iter()
            .flat_map(|limits| limits.iter().map(|(key, value)| (&**key, value.get())))
    }

    pub(crate) fn changes<'a>(
        &'a self,
        after: &'a ClientQuotas,
    ) -> impl Iterator<Item = QuotaChange<'a>> {
        diff_maps(&self.by_entity, &after.by_entity).map(|change| QuotaChange {
            entity: change.key,
            before: change.before,
            after: change.after,
        })
    }

    /// Sets or removes one limit.
    pub(crate) fn set(&mut self, record: &ClientQuotaRecord) {
        let entity: QuotaEntity = record
            .entity
            .iter()
            .map(|part| (part.entity_type.clone(), part.entity_name.clone()))
            .collect();
        let value = (!record.remove).then(|| QuotaValue::new(record.value));
        set_value(&mut self.by_entity, entity, &record.key, value);
    }

    /// The limits after that entity as records, one entity at a time.
    pub(crate) fn to_records(
        &self,
        after: Option<QuotaEntity>,
    ) -> impl Iterator<Item = (QuotaEntity, Vec<ClientQuotaRecord>)> {
        self.by_entity.range(range_after(after)).map(|(entity, limits)| {
            let records = limits.iter().map(|(key, value)| ClientQuotaRecord {
                entity: entity.to_entity_data(),
                key: key.to_string(),
                value: value.get(),
                ..Default::default()
            });
            (entity.clone(), records.collect())
        })
    }
}

/// An entity whose limits have changed.
#[derive(Debug, Clone, Copy)]
pub struct QuotaChange<'a> {
    entity: &'a QuotaEntity,
    before: Option<&'a Limits>,
    after: Option<&'a Limits>,
}

impl<'a> QuotaChange<'a> {
    /// The entity.
    pub fn entity(&self) -> &'a QuotaEntity {
        self.entity
    }

    /// The keys whose limits have changed. Updated and removed keys come before added keys, and
    /// each group is sorted.
    pub fn value_changes(&self) -> impl Iterator<Item = Change<&'a str, f64>> + use<'a> {
        diff_entries(self.before, self.after)
            .map(|change| change.map_key(|key| &**key).map(|value| value.get()))
    }
}
