//! Runs the nodes in virtual time, and prints each change of the metadata.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{bail, ensure};
use quorate_controller::feature_upgrade;
use quorate_controller::manager::{decode_response, encode_request};
use quorate_metadata::{ConfigKind, Delta, Loader, MetadataImage, MetadataVersion};
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_protocol::messages::{
    IncrementalAlterConfigsRequest, Request, Response, UpdateFeaturesRequest,
};
use quorate_types::{DirectoryId, ErrorCode, MonoTime, NodeId, Rng};

use crate::broker::BrokerNode;
use crate::controllers::Controllers;
use crate::search::Search;

const STEP: Duration = Duration::from_millis(10);

/// Matches a response to its request.
pub type CallId = u64;

pub struct Cluster {
    pub now: MonoTime,
    pub controllers: Controllers,
    pub brokers: BTreeMap<i32, BrokerNode>,
    /// The committed metadata, as any observer of the log sees it.
    pub image: MetadataImage,
    loader: Loader,
    rng: Rng,
}

impl Cluster {
    pub fn start(seed: u64) -> anyhow::Result<Cluster> {
        let now = MonoTime::ZERO;
        let mut rng = Rng::new(seed);
        let brokers = [(11, "ssd"), (12, "ssd"), (13, "ssd"), (14, "hdd")]
            .map(|(id, disk)| {
                let directory = DirectoryId(rng.uuid());
                (id, BrokerNode::start(NodeId(id), disk, directory, now, &mut rng))
            })
            .into();

        let controllers = Controllers::start(seed)?;
        let image = MetadataImage::default();
        let loader = Loader::new(Default::default());
        Ok(Cluster { now, controllers, brokers, image, loader, rng })
    }

    pub fn add_broker(&mut self, id: i32, disk: &str) {
        let directory = DirectoryId(self.rng.uuid());
        let broker = BrokerNode::start(NodeId(id), disk, directory, self.now, &mut self.rng);
        self.brokers.insert(id, broker);
    }

    pub fn run_for(&mut self, seconds: u64) -> anyhow::Result<()> {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            self.step()?;
        }
        Ok(())
    }

    pub fn step(&mut self) -> anyhow::Result<()> {
        self.now = self.now + STEP;
        self.controllers.run_until(self.now)?;
        for broker in self.brokers.values_mut() {
            broker.run(self.now, &mut self.controllers)?;
        }
        for follower in self.brokers.values() {
            self.brokers.values().for_each(|leader| follower.report_to(leader, self.now));
        }

        self.controllers.fetch(&mut self.loader)?;
        self.loader.publish(&mut |delta: &Delta, image: &MetadataImage, _| {
            print_delta(delta);
            self.image = image.clone();
        })?;
        Ok(())
    }

    pub fn create_index(&mut self, name: &str, schema: &str) -> anyhow::Result<()> {
        let request = encode_request::<Search>(&(name.into(), schema.into()), Duration::MAX)?;
        match self.call(request.into())? {
            Response::CallManager(response) => Ok(decode_response::<Search>(response)?),
            other => bail!("an unexpected response: {other:?}"),
        }
    }

    /// Sends one of Kafka's admin requests, and fails if the controller rejects it.
    pub fn execute(&mut self, request: Request) -> anyhow::Result<()> {
        let response = self.call(request)?;
        ensure!(error_code(&response) == ErrorCode::None, "the request failed: {response:?}");
        Ok(())
    }

    /// Retries a request until a controller responds.
    fn call(&mut self, request: Request) -> anyhow::Result<Response> {
        for _ in 0..10 {
            let call = self.controllers.send(request.clone());
            self.run_for(1)?;

            if let Some(response) = self.controllers.responses.remove(&call)
                && !needs_retry(&response)
            {
                return Ok(response);
            }
        }
        bail!("no controller has responded")
    }

    /// The number of partitions that a broker leads.
    pub fn leader_count(&self, broker: i32) -> usize {
        self.image.topics().broker_counts(NodeId(broker)).leaders
    }

    /// Checks that every partition has exactly these in-sync replicas, and that one of them leads.
    pub fn check_isrs(&self, expected: &[i32]) -> anyhow::Result<()> {
        ensure!(self.image.topics().iter().next().is_some(), "there is no topic");
        for (_, partition) in self.image.topics().iter().flat_map(|topic| topic.partitions()) {
            let has_leader = partition.leader.is_some_and(|id| expected.contains(&id.0));
            let has_isr = sorted_ids(&partition.isr) == expected;
            ensure!(has_leader && has_isr, "expected {expected:?}, but found {partition:?}");
        }
        Ok(())
    }
}

pub fn set_config_request(kind: ConfigKind, name: &str, key: &str, value: &str) -> Request {
    let config =
        AlterableConfig { name: key.into(), value: Some(value.into()), ..Default::default() };
    let resource = AlterConfigsResource {
        resource_type: kind.0,
        resource_name: name.into(),
        configs: vec![config],
        ..Default::default()
    };
    IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() }.into()
}

pub fn upgrade_request(level: i16) -> Request {
    let feature_updates = vec![feature_upgrade(MetadataVersion::FEATURE, level)];
    UpdateFeaturesRequest { feature_updates, ..Default::default() }.into()
}

/// Whether the controller has not handled the request, or has lost its leadership meanwhile.
pub fn needs_retry(response: &Response) -> bool {
    matches!(error_code(response), ErrorCode::NotController | ErrorCode::RequestTimedOut)
}

/// The first error in the response to an admin request.
pub fn error_code(response: &Response) -> ErrorCode {
    let mut first = ErrorCode::None;
    response.for_each_error_code(|code| {
        if first == ErrorCode::None {
            first = code;
        }
    });
    first
}

fn print_delta(delta: &Delta) {
    for change in delta.brokers() {
        let event = match (change.before, change.after) {
            (None, _) => "registered",
            (_, None) => "unregistered",
            (_, Some(broker)) if broker.fenced => "fenced",
            (_, Some(broker)) if broker.in_controlled_shutdown => "shutting down",
            _ => "unfenced",
        };
        println!("  broker {} is {event}", change.key);
    }

    for change in delta.partitions() {
        if let Some(topic) = delta.after().topics().by_id(change.key.topic)
            && let Some(partition) = change.after
        {
            let leader = partition.leader.map_or(-1, |id| id.0);
            let isr = sorted_ids(&partition.isr);
            println!("  {}-{}: leader {leader}, in sync {isr:?}", topic.name(), change.key.index);
        }
    }
}

fn sorted_ids(ids: &[NodeId]) -> Vec<i32> {
    let mut ids: Vec<i32> = ids.iter().map(|id| id.0).collect();
    ids.sort();
    ids
}
