//! The marker of a cluster that was created with quorate's safer defaults.
//!
//! A default that changed at an upgrade could stop a running cluster. So the defaults are decided
//! when a cluster is created, and its first records store that decision. A cluster without the
//! marker keeps Kafka's defaults.
//!
//! The marker is a configuration, because every version of Kafka can read that record. Its resource
//! is a broker with a negative id. So no node applies it, no tool lists it among the cluster's
//! settings, and every controller refuses a request that names it.

use quorate_protocol::records::{ConfigRecord, VersionedRecord};

use crate::{ConfigKind, ConfigResource, MetadataImage};

/// Kafka's controller stops at a record whose broker name is no number.
const RESOURCE: &str = "-1";
const KEY: &str = "quorate.safe.defaults";

impl MetadataImage {
    /// Whether a full node of quorate 0.2 or later has created this cluster. A topic without a
    /// replication factor then gets three replicas.
    pub fn has_safe_defaults(&self) -> bool {
        self.configs().get(&ConfigResource::new(ConfigKind::BROKER, RESOURCE), KEY).is_some()
    }
}

/// The record that stores the marker.
pub fn safe_defaults_record() -> VersionedRecord {
    let record = ConfigRecord {
        resource_type: ConfigKind::BROKER.0,
        resource_name: RESOURCE.to_owned(),
        name: KEY.to_owned(),
        value: Some("1".to_owned()),
        ..Default::default()
    };
    VersionedRecord::new(0, record)
}
