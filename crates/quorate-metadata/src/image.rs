//! The metadata at one offset of the log.

use std::sync::Arc;

use im::OrdMap;
use quorate_types::{NodeId, RecoveryPoint};

use crate::balancing::BrokerSettings;
use crate::{
    Acls, BrokerRegistration, ClientQuotas, Cluster, Configs, ControllerRegistration,
    DelegationTokens, Features, ProducerIds, ScramCredentials, Tables, Topics,
};

/// The cluster metadata at one offset of the metadata log.
///
/// A clone copies a few pointers, and clones share everything that neither has changed. Only
/// records change an image, through [`MetadataStateMachine`](crate::MetadataStateMachine). An
/// image also keeps the [last recovery](Self::last_recovery) of the snapshot that it began with.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MetadataImage {
    pub(crate) features: Features,
    pub(crate) cluster: Cluster,
    pub(crate) topics: Topics,
    pub(crate) configs: Configs,
    pub(crate) client_quotas: ClientQuotas,
    pub(crate) producer_ids: ProducerIds,
    pub(crate) acls: Acls,
    pub(crate) scram: ScramCredentials,
    pub(crate) delegation_tokens: DelegationTokens,
    pub(crate) tables: Tables,
    /// The settings that are not the defaults, derived from `cluster` and `configs`. A choice of an
    /// owner reads them for every worker, and must neither parse nor copy their labels.
    pub(crate) broker_settings: OrdMap<NodeId, BrokerSettings>,
    /// This comes from the header of a snapshot, and not from a record.
    pub(crate) last_recovery: Option<Arc<RecoveryPoint>>,
}

impl MetadataImage {
    /// The finalized features, including `metadata.version`.
    pub fn features(&self) -> &Features {
        &self.features
    }

    /// Registered brokers and controllers.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// All registered brokers and workers, including fenced ones, in the order of their ids.
    pub fn brokers(&self) -> impl Iterator<Item = &BrokerRegistration> {
        self.cluster.brokers()
    }

    /// The number of registered brokers and workers, without iterating over them.
    pub fn broker_count(&self) -> usize {
        self.cluster.brokers.len()
    }

    /// The registration of a broker or worker, or `None` if the id is not registered.
    pub fn broker(&self, id: NodeId) -> Option<&BrokerRegistration> {
        self.cluster.broker(id)
    }

    /// All registered controllers, in the order of their ids. Registration is independent of being
    /// a voter.
    pub fn controllers(&self) -> impl Iterator<Item = &ControllerRegistration> {
        self.cluster.controllers()
    }

    /// The controller with that id.
    pub fn controller(&self, id: NodeId) -> Option<&ControllerRegistration> {
        self.cluster.controller(id)
    }

    /// Topics and partitions.
    pub fn topics(&self) -> &Topics {
        &self.topics
    }

    /// Dynamic configuration.
    pub fn configs(&self) -> &Configs {
        &self.configs
    }

    /// Client quotas.
    pub fn client_quotas(&self) -> &ClientQuotas {
        &self.client_quotas
    }

    /// The next producer id.
    pub fn producer_ids(&self) -> ProducerIds {
        self.producer_ids
    }

    /// Access control entries.
    pub fn acls(&self) -> &Acls {
        &self.acls
    }

    /// SCRAM credentials.
    pub fn scram(&self) -> &ScramCredentials {
        &self.scram
    }

    /// Delegation tokens.
    pub fn delegation_tokens(&self) -> &DelegationTokens {
        &self.delegation_tokens
    }

    /// The entries of users' tables.
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    /// The latest recovery from the loss of a majority, if this metadata stems from one. Changes
    /// from before that recovery may be missing. Every later snapshot names the recovery too.
    pub fn last_recovery(&self) -> Option<&RecoveryPoint> {
        self.last_recovery.as_deref()
    }

    /// Whether the cluster has a user's manager or workers with shards: a registered controller
    /// supports the feature for tables, or that feature is finalized.
    pub fn has_manager(&self) -> bool {
        self.features.has_tables()
            || self
                .controllers()
                .any(|controller| controller.features.contains_key(Features::TABLES))
    }
}
