//! Reads the brokers, replicas and sizes of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use quorate::client::ClientError;
use quorate::metadata::MetadataImage;
use quorate::protocol::messages::describe_configs::DescribeConfigsResourceResult;
use quorate::protocol::messages::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsResult,
};
use quorate::protocol::messages::list_partition_reassignments::OngoingPartitionReassignment;
use quorate::protocol::messages::{
    ApiRequest, DescribeClusterRequest, DescribeConfigsRequest, DescribeLogDirsRequest,
    DescribeLogDirsResponse, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    MetadataRequest, MetadataResponse,
};
use quorate::types::ErrorCode;

use super::super::{ClientArgs, RemoteError, check_error, error_text, reject_retriable_error};
use super::source::ClusterSource;
use super::throttle::{
    BROKER_RESOURCE, THROTTLE_RATE_KEYS, ThrottleRates, describe_configs_resource,
};
use crate::output::error_with_causes;

/// Larger clusters are rejected, since the planner compares all pairs of brokers.
const MAX_BROKERS: usize = 10_000;

/// The log directories that get no new replicas, from Kafka 4.3 on.
const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";

/// Most brokers learn of a change within this time.
pub const METADATA_PROPAGATION_TIME: Duration = Duration::from_millis(500);

/// The cluster at one point in time.
#[derive(Clone, Default)]
pub struct ClusterLayout {
    /// The running brokers by id.
    pub brokers: BTreeMap<i32, Broker>,
    /// Brokers that are registered but do not run, if [`ClusterLayout::read_fenced_brokers`] has
    /// been called.
    pub fenced_brokers: BTreeSet<i32>,
    /// The sorted names of the topics.
    pub topics: Vec<String>,
    /// The partitions, sorted by topic and index.
    pub partitions: Vec<Partition>,
    /// The metadata of the controllers, if the command may read it.
    pub image: Option<MetadataImage>,
}

#[derive(Clone, Default)]
pub struct Broker {
    pub host: String,
    pub rack: Option<String>,
    /// The log directories that work.
    pub directories: Vec<LogDirectory>,
    pub has_failed_directory: bool,
    /// Whether it does not support DescribeLogDirs. Then it counts as one directory with empty
    /// replicas.
    pub is_without_sizes: bool,
    /// The names of its replicas that Metadata does not list, usually because an ACL hides their
    /// topic.
    pub hidden_replicas: Vec<String>,
    /// The limits of its replication; `None` if the caller may not read the broker's configuration.
    pub throttle_rates: Option<ThrottleRates>,
    pub ejection: Option<Ejection>,
}

/// Why `--continuous` gives a running broker no replicas, and does not elect it.
#[derive(Clone)]
pub enum Ejection {
    /// It has not described its directories or settings, with this error.
    NoResponse(String),
    /// The moves to it have stalled.
    NoProgress,
}

#[derive(Clone)]
pub struct LogDirectory {
    pub path: String,
    /// The space of its volume, from Kafka 3.3 on.
    pub space: Option<VolumeSpace>,
    /// Whether it gets no new replicas.
    pub is_cordoned: bool,
}

#[derive(Clone, Copy)]
pub struct VolumeSpace {
    pub total_bytes: u64,
    pub free_bytes: u64,
}

impl VolumeSpace {
    pub fn of_directory(directory: &DescribeLogDirsResult) -> Option<VolumeSpace> {
        Some(VolumeSpace {
            total_bytes: u64::try_from(directory.total_bytes).ok()?,
            free_bytes: u64::try_from(directory.usable_bytes).ok()?,
        })
    }
}

impl Broker {
    /// Whether it gets no new replicas.
    pub fn is_cordoned(&self) -> bool {
        !self.directories.is_empty()
            && self.directories.iter().all(|directory| directory.is_cordoned)
    }
}

#[derive(Clone, Default)]
pub struct Partition {
    /// The index of the topic's name.
    pub topic: usize,
    pub index: i32,
    /// The brokers with a replica, beginning with the preferred leader. During a reassignment,
    /// those after it.
    pub replicas: Vec<i32>,
    /// The current leader, or -1.
    pub leader: i32,
    /// The in-sync replicas.
    pub isr: Vec<i32>,
    /// Whether it is being reassigned, or a replica is moving to another log directory.
    pub is_moving: bool,
    /// The brokers that get a replica by this reassignment.
    pub adding_replicas: Vec<i32>,
    /// The brokers that lose their replica by this reassignment.
    pub removing_replicas: Vec<i32>,
    /// The size of its largest replica.
    pub bytes: u64,
    /// Its replicas in the log directories of the running brokers.
    pub locations: Vec<ReplicaLocation>,
}

/// A replica in a log directory.
#[derive(Clone)]
pub struct ReplicaLocation {
    pub broker: i32,
    /// The index of the log directory.
    pub directory: usize,
    pub bytes: u64,
    /// Whether it is the copy that will replace the replica in another directory of the broker.
    pub is_future: bool,
}

impl Partition {
    /// The brokers that have a replica until a reassignment in progress is complete.
    pub fn current_replicas(&self) -> impl Iterator<Item = i32> {
        self.replicas.iter().chain(&self.removing_replicas).copied()
    }

    /// Whether a reassignment in progress adds or removes replicas.
    pub fn is_reassigning(&self) -> bool {
        !self.adding_replicas.is_empty() || !self.removing_replicas.is_empty()
    }

    /// Whether its reassignment can be cancelled without harm. A cancellation deletes the added
    /// replicas, and keeps all others.
    pub fn can_cancel(&self) -> bool {
        // An added replica that is in sync may soon be the only copy. Without a leader, it may be
        // so already although the ISR does not show it.
        let may_delete_data =
            self.leader < 0 || self.adding_replicas.iter().any(|id| self.isr.contains(id));

        // After a change of the target, the removed replicas include the earlier additions. A
        // cancellation would keep them, and so raise the replication factor.
        let keeps_more_replicas = self.removing_replicas.len() > self.adding_replicas.len();

        self.is_reassigning() && !may_delete_data && !keeps_more_replicas
    }

    /// Whether its reassignment waits for a broker that it also removes, which never ends. Kafka's
    /// controllers keep the additions of an old target if the new target adds no broker.
    pub fn is_endless(&self) -> bool {
        self.adding_replicas.iter().any(|id| self.removing_replicas.contains(id))
    }

    /// Takes over the state of a reassignment in progress.
    pub fn set_reassignment(&mut self, ongoing: OngoingPartitionReassignment) {
        self.is_moving = true;
        self.replicas = ongoing.replicas;
        self.adding_replicas = ongoing.adding_replicas;
        self.replicas.retain(|id| !ongoing.removing_replicas.contains(id));
        self.removing_replicas = ongoing.removing_replicas;
    }

    /// Where a broker has its replica after a move between directories that is in progress.
    pub fn location(&self, broker: i32) -> Option<&ReplicaLocation> {
        self.locations
            .iter()
            .filter(|location| location.broker == broker)
            .max_by_key(|location| location.is_future)
    }

    /// Whether a broker should have a replica, but none of its working log directories has it.
    pub fn is_offline(&self, broker: i32) -> bool {
        self.replicas.contains(&broker) && self.location(broker).is_none()
    }

    /// Changes it to the state after its reassignment is cancelled. The order of the replicas may
    /// be different then.
    pub fn revert_reassignment(&mut self) {
        let added = std::mem::take(&mut self.adding_replicas);
        self.replicas.append(&mut self.removing_replicas);
        self.replicas.retain(|id| !added.contains(id));
        self.locations.retain(|location| !added.contains(&location.broker));
        self.is_moving = self.locations.iter().any(|location| location.is_future);
    }
}

impl ClusterLayout {
    pub fn read_cluster(source: &ClusterSource) -> anyhow::Result<ClusterLayout> {
        let mut cluster = ClusterLayout::read_replicas(source)?;
        for id in cluster.brokers.keys().copied().collect::<Vec<_>>() {
            cluster.read_directories(&source.client, id)?;
        }
        Ok(cluster)
    }

    /// Asks each running broker for its directories and sizes, and ejects those that fail.
    ///
    /// If most of them fail, that is an error. The cause is then more likely this command's network
    /// or permissions, and the few other brokers would get all replicas.
    pub fn read_directories_or_eject(&mut self, client: &ClientArgs) -> anyhow::Result<()> {
        let mut failures = 0;
        for id in self.brokers.keys().copied().collect::<Vec<_>>() {
            let Err(error) = self.read_directories(client, id) else { continue };
            failures += 1;
            if failures > self.brokers.len() / 2 {
                return Err(error.context("most brokers do not describe their log directories"));
            }
            self.eject(id, Ejection::NoResponse(error_with_causes(&error)));
        }
        Ok(())
    }

    fn read_directories(&mut self, client: &ClientArgs, id: i32) -> anyhow::Result<()> {
        if client.uses_controllers() {
            self.add_broker_without_sizes(id, Some(&[]));
            return Ok(());
        }

        let configs = read_broker_configs(client, id)?;
        match describe_log_dirs(client, id, None) {
            Ok(described) => self.add_directories(id, configs.as_deref(), described.results),
            Err(error) if matches!(error.downcast_ref(), Some(ClientError::Unsupported { .. })) => {
                self.add_broker_without_sizes(id, configs.as_deref());
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Ejects a running broker, unless it is ejected already.
    pub fn eject(&mut self, id: i32, reason: Ejection) {
        if let Some(broker) = self.brokers.get_mut(&id) {
            broker.ejection.get_or_insert(reason);
        }
    }

    pub fn is_ejected(&self, id: i32) -> bool {
        self.brokers.get(&id).is_some_and(|broker| broker.ejection.is_some())
    }

    /// The running brokers whose directories and settings are known.
    pub fn responding_brokers(&self) -> impl Iterator<Item = (&i32, &Broker)> {
        let brokers = self.brokers.iter();
        brokers.filter(|(_, broker)| !matches!(broker.ejection, Some(Ejection::NoResponse(_))))
    }

    /// Gives a broker one directory, with the replicas that Metadata lists.
    pub fn add_broker_without_sizes(
        &mut self,
        id: i32,
        configs: Option<&[DescribeConfigsResourceResult]>,
    ) {
        self.add_directories(id, configs, vec![DescribeLogDirsResult::default()]);
        self.brokers.entry(id).and_modify(|broker| {
            broker.is_without_sizes = true;
            broker.directories.iter_mut().for_each(|directory| directory.space = None);
        });
        for partition in &mut self.partitions {
            if partition.current_replicas().any(|holder| holder == id) {
                let location =
                    ReplicaLocation { broker: id, directory: 0, bytes: 0, is_future: false };
                partition.locations.push(location);
            }
        }
    }

    /// Reads the cluster without the directories and sizes.
    pub fn read_replicas(source: &ClusterSource) -> anyhow::Result<ClusterLayout> {
        let client = &source.client;
        if client.uses_controllers() {
            return source.read_from_controllers();
        }

        let moving_before = list_reassignments(client)?.topics;
        let mut metadata = read_metadata(client)?;
        let image = source.read_image_and_omit_shards(&mut metadata)?;
        if metadata.brokers.len() > MAX_BROKERS {
            bail!("the cluster has more than {MAX_BROKERS} brokers");
        }

        let mut sorted = BTreeMap::new();
        for topic in metadata.topics {
            let name = topic.name.unwrap_or_default();
            if topic.error_code != ErrorCode::None {
                bail!("topic {name}: {}", topic.error_code);
            }
            sorted.insert(name, topic.partitions);
        }

        let mut cluster = ClusterLayout { image, ..Default::default() };
        for broker in metadata.brokers {
            let described = Broker { host: broker.host, rack: broker.rack, ..Default::default() };
            cluster.brokers.insert(broker.node_id, described);
        }
        for (name, mut partitions) in sorted {
            partitions.sort_by_key(|partition| partition.partition_index);
            let topic = cluster.topics.len();
            cluster.partitions.extend(partitions.into_iter().map(|partition| Partition {
                topic,
                index: partition.partition_index,
                replicas: partition.replica_nodes,
                leader: partition.leader_id,
                isr: partition.isr_nodes,
                ..Default::default()
            }));
            cluster.topics.push(name);
        }

        for (at, ongoing) in cluster.read_reassignments(client)? {
            cluster.partitions[at].set_reassignment(ongoing);
        }

        // The metadata may have been read just before one of these was completed.
        for topic in moving_before {
            for partition in topic.partitions {
                if let Some(at) = cluster.partition_position(&topic.name, partition.partition_index)
                {
                    cluster.partitions[at].is_moving = true;
                }
            }
        }
        Ok(cluster)
    }

    /// The position of a partition in `partitions`.
    pub fn partition_position(&self, topic: &str, index: i32) -> Option<usize> {
        let topic = self.topics.binary_search_by(|name| name.as_str().cmp(topic)).ok()?;
        let key = |partition: &Partition| (partition.topic, partition.index);
        self.partitions.binary_search_by_key(&(topic, index), key).ok()
    }

    /// The name of a partition, such as `orders-3`.
    pub fn partition_name(&self, partition: usize) -> String {
        let partition = &self.partitions[partition];
        format!("{}-{}", self.topics[partition.topic], partition.index)
    }

    /// The reassignments that are in progress now, by the positions of their partitions.
    pub fn read_reassignments(
        &self,
        client: &ClientArgs,
    ) -> anyhow::Result<BTreeMap<usize, OngoingPartitionReassignment>> {
        let mut reassignments = BTreeMap::new();
        for topic in list_reassignments(client)?.topics {
            for ongoing in topic.partitions {
                if let Some(at) = self.partition_position(&topic.name, ongoing.partition_index) {
                    reassignments.insert(at, ongoing);
                }
            }
        }
        Ok(reassignments)
    }

    /// Adds what a broker reports about itself.
    pub fn add_directories(
        &mut self,
        id: i32,
        configs: Option<&[DescribeConfigsResourceResult]>,
        described: Vec<DescribeLogDirsResult>,
    ) {
        let Some(mut broker) = self.brokers.remove(&id) else { return };
        broker.throttle_rates = configs.map(ThrottleRates::from_configs);
        let cordoned = configs
            .into_iter()
            .flatten()
            .find(|config| config.name == CORDONED_LOG_DIRS)
            .and_then(|config| config.value.as_deref())
            .unwrap_or("");

        for directory in described {
            if directory.error_code != ErrorCode::None {
                broker.has_failed_directory = true;
                continue;
            }
            for topic in &directory.topics {
                for replica in &topic.partitions {
                    let index = replica.partition_index;
                    let Some(at) = self.partition_position(&topic.name, index) else {
                        broker.hidden_replicas.push(format!("{}-{index}", topic.name));
                        continue;
                    };
                    let partition = &mut self.partitions[at];
                    let bytes = u64::try_from(replica.partition_size).unwrap_or(0);
                    partition.bytes = partition.bytes.max(bytes);
                    partition.is_moving |= replica.is_future_key;
                    partition.locations.push(ReplicaLocation {
                        broker: id,
                        directory: broker.directories.len(),
                        bytes,
                        is_future: replica.is_future_key,
                    });
                }
            }
            broker.directories.push(LogDirectory {
                space: VolumeSpace::of_directory(&directory),
                is_cordoned: is_cordoned(cordoned, &directory.log_dir),
                path: directory.log_dir,
            });
        }
        broker.hidden_replicas.sort_unstable();
        broker.hidden_replicas.dedup();
        self.brokers.insert(id, broker);
    }

    /// Reads which brokers are registered but do not run. Releases before 4.0 do not report them.
    pub fn read_fenced_brokers(&mut self, client: &ClientArgs) {
        let request = DescribeClusterRequest { include_fenced_brokers: true, ..Default::default() };
        if let Ok(response) = client.send_with_retries(&request, |_| ErrorCode::None) {
            let fenced = response.brokers.iter().filter(|broker| broker.is_fenced);
            self.fenced_brokers = fenced.map(|broker| broker.broker_id).collect();
        }
    }

    /// The names of the partitions that brokers have, but that Metadata does not list.
    pub fn hidden_partitions(&self) -> BTreeSet<&str> {
        let hidden = self.brokers.values().flat_map(|broker| &broker.hidden_replicas);
        hidden.map(String::as_str).collect()
    }

    /// Whether a broker runs, has replicas, or is known to be registered.
    pub fn has_broker(&self, id: i32) -> bool {
        self.brokers.contains_key(&id)
            || self.fenced_brokers.contains(&id)
            || self
                .partitions
                .iter()
                .flat_map(Partition::current_replicas)
                .any(|replica| replica == id)
    }

    /// The brokers that have replicas but do not run.
    pub fn stopped_brokers(&self) -> BTreeSet<i32> {
        let replicas = self.partitions.iter().flat_map(|partition| &partition.replicas);
        replicas.copied().filter(|id| !self.brokers.contains_key(id)).collect()
    }
}

/// Whether the value of `cordoned.log.dirs` names a directory. It has the spelling of `log.dirs`,
/// which may be relative or end with a slash, and brokers report absolute paths.
fn is_cordoned(cordoned: &str, directory: &str) -> bool {
    let mut paths = cordoned.split(',').map(str::trim).filter(|path| !path.is_empty());
    paths.any(|path| path == "*" || Path::new(directory).ends_with(path.trim_start_matches("./")))
}

/// The brokers and topics. A broker learns of changes later than the controller, which knows the
/// reassignments. A reassigned partition would still have its old and new replicas, so this waits
/// until the replicas do not change.
fn read_metadata(client: &ClientArgs) -> anyhow::Result<MetadataResponse> {
    let until = Instant::now() + client.timeout();
    let mut previous = None;
    loop {
        let request = MetadataRequest {
            topics: None,
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        let metadata = client.send_with_retries(&request, |_| ErrorCode::None)?;
        let mut replicas = BTreeMap::new();
        for topic in &metadata.topics {
            for partition in &topic.partitions {
                let key = (topic.name.clone(), partition.partition_index);
                replicas.insert(key, partition.replica_nodes.clone());
            }
        }
        if previous.as_ref() == Some(&replicas) || Instant::now() > until {
            return Ok(metadata);
        }
        previous = Some(replicas);
        std::thread::sleep(METADATA_PROPAGATION_TIME);
    }
}

/// The reassignments in progress.
fn list_reassignments(client: &ClientArgs) -> anyhow::Result<ListPartitionReassignmentsResponse> {
    let request = ListPartitionReassignmentsRequest {
        timeout_ms: client.timeout_ms(),
        topics: None,
        ..Default::default()
    };
    let response = send_to_controller(client, &request, |response| response.error_code)?;
    check_error(response.error_code, &response.error_message)?;
    Ok(response)
}

/// The log directories of a broker and their replicas of these partitions, or all replicas.
pub fn describe_log_dirs(
    client: &ClientArgs,
    broker: i32,
    topics: Option<Vec<DescribableLogDirTopic>>,
) -> anyhow::Result<DescribeLogDirsResponse> {
    let request = DescribeLogDirsRequest { topics, ..Default::default() };
    let response = client
        .send_to_broker(broker, &request)
        .with_context(|| format!("broker {broker} does not respond"))?;
    match response.error_code {
        ErrorCode::None => Ok(response),
        code => Err(anyhow!("broker {broker}: {code}")),
    }
}

/// Some settings of a broker, or `None` if the caller may not read them. Older releases do not have
/// all of them.
pub fn read_broker_configs(
    client: &ClientArgs,
    id: i32,
) -> anyhow::Result<Option<Vec<DescribeConfigsResourceResult>>> {
    let keys: Vec<&str> = THROTTLE_RATE_KEYS.into_iter().chain([CORDONED_LOG_DIRS]).collect();
    let request = DescribeConfigsRequest {
        resources: vec![describe_configs_resource(BROKER_RESOURCE, id.to_string(), &keys)],
        ..Default::default()
    };
    let response = client
        .send_to_broker(id, &request)
        .with_context(|| format!("broker {id} does not respond"))?;
    let result = response.results.into_iter().next().unwrap_or_default();
    match result.error_code {
        ErrorCode::None => Ok(Some(result.configs)),
        ErrorCode::ClusterAuthorizationFailed => Ok(None),
        code => bail!(
            "cannot read the configuration of broker {id}: {}",
            error_text(code, &result.error_message)
        ),
    }
}

/// Sends a request that only the controller can handle. `error` is the error code of a response.
///
/// With KRaft every broker forwards it, and Metadata names a random broker as the controller, which
/// may be one that does not respond. So the named one is asked only after a refusal, which comes
/// from the other brokers of a ZooKeeper cluster.
pub fn send_to_controller<R: ApiRequest>(
    client: &ClientArgs,
    request: &R,
    error: impl Fn(&R::Response) -> ErrorCode,
) -> anyhow::Result<R::Response> {
    if client.uses_controllers() {
        return client.send_with_retries(request, error);
    }

    client.retry_until_success(|client| {
        let mut response = client.send(request)?;
        if error(&response) == ErrorCode::NotController {
            let controller = client.metadata()?.controller;
            let unknown = || RemoteError::Retriable(anyhow!("there is no active controller"));
            response = client.send_to(controller.ok_or_else(unknown)?, request)?;
        }
        reject_retriable_error(error(&response))?;
        Ok(response)
    })
}
