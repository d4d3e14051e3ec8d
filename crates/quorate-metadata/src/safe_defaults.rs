//! The marker of a cluster that was created with quorate's safer defaults.
//!
//! A default that changed at an upgrade could stop a running cluster. So the defaults are decided
//! when a cluster is created, and its first records store that decision. A cluster without the
//! marker keeps Kafka's defaults.
//!
//! | Level | Written by | Adds |
//! |---|---|---|
//! | 1 | 0.2 | three replicas and a minimum ISR of 2 |
//! | 2 | 0.3 | nothing here; after a rollback, 0.3 keeps strangers out only from this level on |
//! | 3 | 0.4 | [`Features::VERSION`](crate::Features::VERSION) is finalized without an operator |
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
        self.safe_defaults_level() > 0
    }

    /// Which release has created this cluster: 1 for quorate 0.2, 2 for 0.3, 3 for 0.4, and 0 if
    /// the cluster has Kafka's defaults. The level never changes.
    pub fn safe_defaults_level(&self) -> u8 {
        let marker = self.configs().get(&ConfigResource::new(ConfigKind::BROKER, RESOURCE), KEY);
        marker.map_or(0, |level| level.parse().unwrap_or(1))
    }

    /// Whether a full node of quorate 0.4 or later has created this cluster.
    pub(crate) fn begins_with_quorate_version(&self) -> bool {
        self.safe_defaults_level() >= 3
    }
}

/// The record that stores the marker of a new cluster.
pub fn safe_defaults_record() -> VersionedRecord {
    let record = ConfigRecord {
        resource_type: ConfigKind::BROKER.0,
        resource_name: RESOURCE.to_owned(),
        name: KEY.to_owned(),
        value: Some("3".to_owned()),
        ..Default::default()
    };
    VersionedRecord::new(0, record)
}
