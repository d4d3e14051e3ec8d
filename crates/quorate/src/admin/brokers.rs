//! The calls for brokers and workers. Marks, labels, weights and the balancer's pause are dynamic
//! configurations.

use std::collections::BTreeMap;

use quorate_metadata::ConfigResource;
use quorate_metadata::balancing::{
    BrokerMark, LABELS_CONFIG, MARK_CONFIG, PAUSED_CONFIG, WEIGHT_CONFIG, broker_resource,
    check_config, format_labels, parse_labels,
};
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{ApiKey, IncrementalAlterConfigsRequest, UnregisterBrokerRequest};
use quorate_types::{ErrorCode, NodeId};

use super::{AdminClient, AdminError, check_error};

/// Brokers and workers. Unless a method says otherwise, it needs AlterConfigs on the cluster.
impl AdminClient {
    /// Marks a broker or worker for draining: the node gives up its leaderships, shards and
    /// replicas, and is assigned no new ones. The mark stays until [`restore`](Self::restore), also
    /// if the node restarts.
    ///
    /// The controller then moves the leaderships and the shards. It also moves the replicas of a
    /// broker if `quorate.balancer.replace.after.ms` is set. Otherwise they move only while
    /// `quorate rebalance` runs.
    /// [`drain_progress`](quorate_metadata::MetadataImage::drain_progress) shows what is left.
    ///
    /// # Errors
    /// See [`AdminError`].
    pub async fn drain(&self, id: NodeId) -> Result<(), AdminError> {
        self.set_mark(id, Some(BrokerMark::Drain)).await
    }

    /// Demotes a broker or worker: the node gives up its leaderships and shards, but keeps its
    /// replicas. The mark stays until [`restore`](Self::restore). The call needs controllers, and
    /// also Read on the topic `quorate:observer`.
    ///
    /// # Errors
    /// [`AdminError::Draining`] if the node is draining.
    pub async fn demote(&self, id: NodeId) -> Result<(), AdminError> {
        // Kafka's controllers would store the mark and ignore it. Only those of quorate list
        // TransferLeader.
        let versions = self.controller_versions().await?;
        if !versions.api_keys.iter().any(|api| api.api_key == ApiKey::TransferLeader.code()) {
            return Err(AdminError::DemotionUnsupported);
        }

        if self.read_metadata().await?.broker_mark(id) == Some(BrokerMark::Drain) {
            return Err(AdminError::Draining { id });
        }
        self.set_mark(id, Some(BrokerMark::Demote)).await
    }

    /// Undoes a drain or a demotion, so that the broker or worker receives work again.
    ///
    /// # Errors
    /// See [`AdminError`].
    pub async fn restore(&self, id: NodeId) -> Result<(), AdminError> {
        self.set_mark(id, None).await
    }

    /// Sets and removes labels of a broker or worker, for example `("disk", "ssd")`, and keeps its
    /// other labels. Returns all labels that operators have set for the node.
    ///
    /// These labels override the labels that the node declares itself, which cannot be removed. The
    /// call reads the current labels and writes the new ones in two steps, so concurrent calls for
    /// one node can overwrite each other. It needs controllers, and also Read on the topic
    /// `quorate:observer`.
    ///
    /// # Errors
    /// [`AdminError::InvalidSetting`] if a name or a value is empty, or contains `,` or `=`.
    pub async fn update_labels(
        &self,
        id: NodeId,
        added: &[(&str, &str)],
        removed: &[&str],
    ) -> Result<BTreeMap<String, String>, AdminError> {
        self.update_labels_and_weight(id, added, removed, None).await
    }

    /// Like [`update_labels`](Self::update_labels), but also [sets the weight](Self::set_weight) if
    /// a weight is given. Both change atomically, so the balancer never sees the new labels with
    /// the old weight.
    ///
    /// # Errors
    /// The errors of `update_labels` and `set_weight`.
    pub async fn update_labels_and_weight(
        &self,
        id: NodeId,
        added: &[(&str, &str)],
        removed: &[&str],
        weight: Option<u32>,
    ) -> Result<BTreeMap<String, String>, AdminError> {
        // The stored text is a list with these separators, in which one label could pass for two.
        let has_separator = |text: &str| text.contains([',', '=']);
        if added.iter().any(|(name, value)| has_separator(name) || has_separator(value)) {
            let reason = "the name and the value of a label must not contain , or =".to_owned();
            return Err(AdminError::InvalidSetting { key: LABELS_CONFIG, reason });
        }

        let image = self.read_metadata().await?;
        let stored = image.configs().get(&broker_resource(id), LABELS_CONFIG).unwrap_or_default();
        let mut labels = parse_labels(stored).unwrap_or_default();
        labels.retain(|name, _| !removed.contains(&name.as_str()));
        for (name, value) in added {
            labels.insert(name.trim().to_owned(), value.trim().to_owned());
        }

        let text = (!labels.is_empty()).then(|| format_labels(&labels));
        let mut changes = vec![(LABELS_CONFIG, text)];
        changes.extend(weight.map(|weight| (WEIGHT_CONFIG, Some(weight.to_string()))));
        self.alter_configs(Some(id), changes).await?;
        Ok(labels)
    }

    /// Sets a node's share of the replicas, leaders or shards, relative to the default of 100. This
    /// weight overrides the weight that the broker or worker declares itself.
    ///
    /// # Errors
    /// [`AdminError::InvalidSetting`] unless the weight is between 1 and 1,000,000.
    pub async fn set_weight(&self, id: NodeId, weight: u32) -> Result<(), AdminError> {
        self.alter_configs(Some(id), vec![(WEIGHT_CONFIG, Some(weight.to_string()))]).await
    }

    /// Stops the controller's balancer and `quorate rebalance --continuous` from starting new
    /// moves. Moves in progress continue, and [`move_shard`](Self::move_shard) still works.
    ///
    /// **A pause also stops the controller's repair,** so the replicas of dead and draining brokers
    /// are not replaced meanwhile.
    ///
    /// # Errors
    /// See [`AdminError`].
    pub async fn pause_balancer(&self) -> Result<(), AdminError> {
        self.alter_configs(None, vec![(PAUSED_CONFIG, Some("true".to_owned()))]).await
    }

    /// Resumes balancing after a [pause](Self::pause_balancer).
    ///
    /// # Errors
    /// See [`AdminError`].
    pub async fn resume_balancer(&self) -> Result<(), AdminError> {
        self.alter_configs(None, vec![(PAUSED_CONFIG, None)]).await
    }

    /// Removes the registration, the labels, the weight and the mark of a broker or worker that is
    /// permanently gone. Stop the node's process first. The call needs Alter on the cluster.
    ///
    /// # Errors
    /// [`AdminError::Refused`] if the id is not registered, or the worker may still serve its
    /// shards.
    pub async fn unregister(&self, id: NodeId) -> Result<(), AdminError> {
        let request = UnregisterBrokerRequest { broker_id: id.0, ..Default::default() };
        let response = self.send(&request, |response| response.error_code).await?;
        Ok(check_error(response.error_code, &response.error_message)?)
    }

    async fn set_mark(&self, id: NodeId, mark: Option<BrokerMark>) -> Result<(), AdminError> {
        let value = mark.map(|mark| mark.name().to_owned());
        self.alter_configs(Some(id), vec![(MARK_CONFIG, value)]).await
    }

    /// Sets configurations of one broker or of all brokers in one request. A key without a value is
    /// removed.
    async fn alter_configs(
        &self,
        broker: Option<NodeId>,
        changes: Vec<(&'static str, Option<String>)>,
    ) -> Result<(), AdminError> {
        let mut configs = Vec::new();
        for (key, value) in changes {
            // Kafka's controllers accept any value for these keys.
            if let Some(value) = &value {
                check_config(broker, key, value).map_err(|error| AdminError::InvalidSetting {
                    key,
                    reason: error.to_string(),
                })?;
            }

            configs.push((key, value));
        }

        self.set_configs(broker.map_or_else(ConfigResource::cluster, broker_resource), configs)
            .await
    }

    /// Sets each key, or deletes it if its value is `None`.
    pub(crate) async fn set_configs(
        &self,
        resource: ConfigResource,
        changes: impl IntoIterator<Item = (&'static str, Option<String>)>,
    ) -> Result<(), AdminError> {
        let configs =
            changes.into_iter().map(|(key, value)| AlterableConfig::set_or_delete(key, value));
        let resource = AlterConfigsResource {
            resource_type: resource.kind.0,
            resource_name: resource.name.to_string(),
            configs: configs.collect(),
            ..Default::default()
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };

        let response = self
            .send(&request, |response| {
                response.responses.first().map_or(ErrorCode::None, |result| result.error_code)
            })
            .await?;
        let Some(result) = response.responses.first() else {
            return Err(AdminError::IncompleteResponse { api: ApiKey::IncrementalAlterConfigs });
        };
        Ok(check_error(result.error_code, &result.error_message)?)
    }
}
