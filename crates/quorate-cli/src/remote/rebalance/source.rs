//! What only the controllers know: the labels, weights and marks of brokers, the settings of topics
//! that a placer reads, and which brokers are workers. Kafka's brokers hide the values of keys that
//! they do not know.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Args;
use quorate::metadata::balancing::BrokerMark;
use quorate::metadata::{BrokerRegistration, Features, MetadataImage};
use quorate::placement::UsableBroker;
use quorate::protocol::messages::{ApiVersionsRequest, MetadataResponse};
use quorate::types::{ErrorCode, NodeId};

use super::super::{ClientArgs, parse_server};
use super::cluster::{Broker, ClusterLayout, Partition};

/// Says what is missing without the controllers.
pub const NO_CONTROLLERS: &str =
    "without --controllers, the labels, weights, marks and placement rules are not known";

/// The brokers to connect to, and the controllers if they can be reached.
#[derive(Debug, Args)]
pub struct ClusterSource {
    #[command(flatten)]
    pub client: ClientArgs,
    /// Also read labels, weights, marks, placement rules and whether balancing is paused from these
    /// controllers. With ACLs, the principal needs Read on the topic quorate:observer.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = parse_server, conflicts_with = "bootstrap_controller")]
    controllers: Vec<String>,
    /// The connection settings for the controllers, if they differ from --command-config.
    #[arg(long, value_name = "FILE", requires = "controllers")]
    controller_config: Option<PathBuf>,
}

impl ClusterSource {
    pub fn has_controllers(&self) -> bool {
        !self.controllers.is_empty() || self.client.uses_controllers()
    }

    /// Reads a cluster from its controllers alone.
    pub fn read_from_controllers(&self) -> anyhow::Result<ClusterLayout> {
        let image = self.client.read_metadata()?;

        // A move can fill a disk, so the free space is checked wherever brokers can report it.
        if has_kafka_brokers(&image) {
            bail!("controllers do not know the sizes of replicas; use --bootstrap-server");
        }
        Ok(ClusterLayout::from_image(&image))
    }

    /// Reads the metadata of the controllers, which is then at least as new as `described`.
    ///
    /// Metadata shows shards as replicas and their workers as brokers, so a plan would mix them
    /// with the real ones. They are removed from `described`. Without the controllers, a cluster
    /// with shards is refused.
    pub fn read_image_and_omit_shards(
        &self,
        described: &mut MetadataResponse,
    ) -> anyhow::Result<Option<MetadataImage>> {
        if !self.has_controllers() {
            return self.reject_shards(described).map(|()| None);
        }

        let servers = self.controllers.join(",");
        let image = self.client.read_metadata_of(&servers, self.controller_config.as_deref());
        let image = image.context("cannot read the metadata of --controllers")?;
        // The marks of another cluster would drain brokers of this one.
        for broker in &described.brokers {
            let registration = image.broker(NodeId(broker.node_id));
            let mut listeners =
                registration.iter().flat_map(|registration| &registration.endpoints);
            if !listeners.any(|listener| {
                listener.host == broker.host && i32::from(listener.port) == broker.port
            }) {
                bail!(
                    "broker {} at {}:{} is not registered at {servers}. Are they the controllers of this cluster?",
                    broker.node_id,
                    broker.host,
                    broker.port
                );
            }
        }

        described.brokers.retain(|broker| image.worker(NodeId(broker.node_id)).is_none());
        described.topics.retain(|topic| {
            let topic = topic.name.as_ref().and_then(|name| image.topics().by_name(name));
            topic.is_some_and(|topic| !topic.is_single_owner())
        });
        Ok(Some(image))
    }

    fn reject_shards(&self, described: &MetadataResponse) -> anyhow::Result<()> {
        let request = ApiVersionsRequest::from_quorate();
        let versions = self.client.send_with_retries(&request, |_| ErrorCode::None)?;
        if !versions.finalized_features.iter().any(|feature| feature.name == Features::TABLES) {
            return Ok(());
        }

        let topics: Vec<_> =
            described.topics.iter().filter_map(|topic| topic.name.as_deref()).collect();
        let owners =
            self.client.administer(async |admin| admin.are_single_owner(&topics).await)??;
        for (name, is_single_owner) in topics.iter().zip(owners) {
            match is_single_owner {
                Ok(false) => {}
                Ok(true) => bail!(
                    "{name} is a single-owner topic, and only the controllers know which brokers are its workers. \
                     Add --controllers, and the command leaves shards and workers alone"
                ),
                Err(error) => bail!("cannot tell whether the topic {name} has shards: {error}"),
            }
        }
        Ok(())
    }
}

impl ClusterLayout {
    /// The brokers and replicas in the metadata of the controllers, without directories and sizes.
    pub fn from_image(image: &MetadataImage) -> ClusterLayout {
        let mut cluster = ClusterLayout { image: Some(image.clone()), ..Default::default() };
        for broker in image.data_brokers() {
            if broker.fenced {
                cluster.fenced_brokers.insert(broker.id.0);
            } else {
                let rack = broker.rack.as_deref().map(str::to_owned);
                cluster.brokers.insert(broker.id.0, Broker { rack, ..Default::default() });
            }
        }

        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
        for topic in image.topics().iter().filter(|topic| !topic.is_single_owner()) {
            for (index, partition) in topic.partitions() {
                cluster.partitions.push(Partition {
                    topic: cluster.topics.len(),
                    index,
                    replicas: ids(&partition.target_replicas()),
                    leader: NodeId::to_wire(partition.leader),
                    isr: ids(&partition.isr),
                    is_moving: !partition.adding.is_empty() || !partition.removing.is_empty(),
                    adding_replicas: ids(&partition.adding),
                    removing_replicas: ids(&partition.removing),
                    ..Default::default()
                });
            }
            cluster.topics.push(topic.name().to_string());
        }
        cluster
    }

    /// Whether an operator has paused the balancer.
    pub fn is_paused(&self) -> bool {
        self.image.as_ref().is_some_and(|image| image.balancer_settings().is_paused)
    }

    /// Whether the controller rebalances, or its repair is on and a broker that is down or draining
    /// has replicas that the repair can move. A partition without a leader may stay where it is for
    /// ever.
    pub fn is_controller_moving(&self) -> bool {
        let Some(settings) = self.image.as_ref().map(MetadataImage::balancer_settings) else {
            return false;
        };

        let is_leaving =
            |id| !self.brokers.contains_key(&id) || self.mark(id) == Some(BrokerMark::Drain);
        let with_leader = self.partitions.iter().filter(|partition| partition.leader >= 0);
        let has_repair = settings.replace_after.is_some()
            && with_leader.flat_map(Partition::current_replicas).any(is_leaving);
        has_repair || settings.is_rebalancing()
    }

    /// Whether the controller's rebalancing would give replicas to this broker if it were empty.
    pub fn is_refilled(&self, id: i32) -> bool {
        self.image.as_ref().is_some_and(|image| {
            let broker = image.broker(NodeId(id));
            image.balancer_settings().is_rebalancing()
                && image.may_receive_replicas(NodeId(id))
                && broker.is_some_and(|broker| broker.is_active())
        })
    }

    /// The mark of a broker. A marked broker gets no replicas, and is not elected.
    pub fn mark(&self, id: i32) -> Option<BrokerMark> {
        self.image.as_ref()?.broker_mark(NodeId(id))
    }

    /// The running brokers that are marked for a drain. One that is down is replaced like any
    /// other.
    pub fn draining_brokers(&self) -> BTreeSet<i32> {
        let ids = self.brokers.keys().copied();
        ids.filter(|id| self.mark(*id) == Some(BrokerMark::Drain)).collect()
    }

    /// A broker as a placer sees it. It need not run.
    pub fn usable_broker(&self, id: i32) -> UsableBroker {
        match &self.image {
            Some(image) => usable_broker(image, NodeId(id)),
            None => UsableBroker::new(
                id,
                self.brokers.get(&id).and_then(|broker| broker.rack.as_deref()),
            ),
        }
    }
}

/// Whether any broker that stores replicas has a Kafka listener.
pub fn has_kafka_brokers(image: &MetadataImage) -> bool {
    kafka_brokers(image).next().is_some()
}

/// The registered brokers that store replicas and have a Kafka listener.
pub fn kafka_brokers(image: &MetadataImage) -> impl Iterator<Item = &BrokerRegistration> {
    image.data_brokers().filter(|broker| !broker.endpoints.is_empty())
}

/// A broker or worker as a placer sees it.
pub fn usable_broker(image: &MetadataImage, id: NodeId) -> UsableBroker {
    let settings = image.broker_settings(id);
    let rack = image.broker(id).and_then(|broker| broker.rack.as_deref());
    let mut broker = UsableBroker::new(id.0, rack).with_weight(settings.weight);
    broker.labels = settings.labels;
    broker
}
