//! Reads the brokers, replicas and sizes of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use quorate::protocol::messages::describe_log_dirs::DescribableLogDirTopic;
use quorate::protocol::messages::{
    ApiRequest, DescribeConfigsRequest, DescribeLogDirsRequest, DescribeLogDirsResponse,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, MetadataRequest,
    MetadataResponse,
};
use quorate::types::ErrorCode;

use super::super::{ClientArgs, RequestError, error_text, reject_retriable_error};
use super::throttle::{BROKER_RESOURCE, THROTTLE_RATE_KEYS, UNLIMITED, describe_configs_resource};

/// Larger clusters are rejected, since the planner compares all pairs of brokers.
const BROKERS_MAX: usize = 10_000;

/// The log directories that get no new replicas, from Kafka 4.3 on.
const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";

/// Most brokers learn of a change within this time.
const METADATA_PROPAGATION_TIME: Duration = Duration::from_millis(500);

/// The cluster at one point in time.
pub struct ClusterLayout {
    /// The running brokers by id.
    pub brokers: BTreeMap<i32, Broker>,
    /// The sorted names of the topics.
    pub topics: Vec<String>,
    /// The partitions, sorted by topic and index.
    pub partitions: Vec<Partition>,
}

pub struct Broker {
    pub rack: Option<String>,
    /// The log directories that work.
    pub directories: Vec<LogDirectory>,
    /// The limits of its replication in bytes per second, in the order of [`THROTTLE_RATE_KEYS`].
    pub throttle_rates: [Option<u64>; 3],
}

pub struct LogDirectory {
    pub path: String,
    /// The free space, from Kafka 3.3 on.
    pub free_bytes: Option<u64>,
    /// Whether it gets no new replicas.
    pub is_cordoned: bool,
}

impl Broker {
    /// Whether it gets no new replicas.
    pub fn is_cordoned(&self) -> bool {
        !self.directories.is_empty() && self.directories.iter().all(|it| it.is_cordoned)
    }
}

pub struct Partition {
    /// The index of the topic's name.
    pub topic: usize,
    pub index: i32,
    /// The brokers with a replica, beginning with the preferred leader. During a reassignment, those after it.
    pub replicas: Vec<i32>,
    /// The current leader, or -1.
    pub leader: i32,
    /// Whether it is being reassigned.
    pub is_moving: bool,
    /// The brokers that get a replica by this reassignment.
    pub adding_replicas: Vec<i32>,
    /// The size of its largest replica.
    pub bytes: u64,
    /// The brokers of the replicas, and the indices of their log directories.
    pub directories: Vec<(i32, usize)>,
}

impl Partition {
    /// Whether a broker should have a replica, but none of its working log directories has it.
    pub fn is_offline(&self, broker: i32) -> bool {
        self.replicas.contains(&broker) && !self.directories.iter().any(|(id, _)| *id == broker)
    }
}

impl ClusterLayout {
    pub fn read_cluster(client: &ClientArgs) -> anyhow::Result<ClusterLayout> {
        let mut cluster = ClusterLayout::read_replicas(client)?;
        cluster.read_directories(client)?;
        Ok(cluster)
    }

    /// Reads the cluster without the directories and sizes.
    pub fn read_replicas(client: &ClientArgs) -> anyhow::Result<ClusterLayout> {
        let moving_before = list_reassignments(client)?.topics;
        let metadata = read_metadata(client)?;
        if metadata.brokers.len() > BROKERS_MAX {
            bail!("the cluster has more than {BROKERS_MAX} brokers");
        }
        let mut sorted = BTreeMap::new();
        for topic in metadata.topics {
            let name = topic.name.unwrap_or_default();
            if topic.error_code != ErrorCode::None {
                bail!("topic {name}: {}", topic.error_code);
            }
            sorted.insert(name, topic.partitions);
        }
        let mut cluster =
            ClusterLayout { brokers: BTreeMap::new(), topics: Vec::new(), partitions: Vec::new() };
        for broker in metadata.brokers {
            let described =
                Broker { rack: broker.rack, directories: Vec::new(), throttle_rates: [None; 3] };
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
                is_moving: false,
                adding_replicas: Vec::new(),
                bytes: 0,
                directories: Vec::new(),
            }));
            cluster.topics.push(name);
        }
        cluster.read_reassignments(client)?;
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

    fn read_reassignments(&mut self, client: &ClientArgs) -> anyhow::Result<()> {
        for topic in list_reassignments(client)?.topics {
            for ongoing in topic.partitions {
                if let Some(at) = self.partition_position(&topic.name, ongoing.partition_index) {
                    let partition = &mut self.partitions[at];
                    partition.is_moving = true;
                    partition.replicas = ongoing.replicas;
                    partition.adding_replicas = ongoing.adding_replicas;
                    partition.replicas.retain(|id| !ongoing.removing_replicas.contains(id));
                }
            }
        }
        Ok(())
    }

    fn read_directories(&mut self, client: &ClientArgs) -> anyhow::Result<()> {
        let ids: Vec<i32> = self.brokers.keys().copied().collect();
        for id in ids {
            let configs = read_broker_configs(client, id)?;
            let cordoned = configs.get(CORDONED_LOG_DIRS).map_or("", String::as_str);
            let described = describe_log_dirs(client, id, None)?;
            let mut directories = Vec::new();
            for directory in described.results {
                if directory.error_code != ErrorCode::None {
                    continue;
                }
                let replicas = directory.topics.iter().flat_map(|topic| {
                    let partitions = topic.partitions.iter();
                    partitions.map(|replica| (topic.name.as_str(), replica))
                });
                for (topic, replica) in replicas.filter(|(_, replica)| !replica.is_future_key) {
                    if let Some(at) = self.partition_position(topic, replica.partition_index) {
                        let partition = &mut self.partitions[at];
                        let bytes = u64::try_from(replica.partition_size).unwrap_or(0);
                        partition.bytes = partition.bytes.max(bytes);
                        partition.directories.push((id, directories.len()));
                    }
                }
                let mut cordoned = cordoned.split(',').map(str::trim);
                directories.push(LogDirectory {
                    free_bytes: u64::try_from(directory.usable_bytes).ok(),
                    is_cordoned: cordoned.any(|path| path == "*" || path == directory.log_dir),
                    path: directory.log_dir,
                });
            }
            if let Some(broker) = self.brokers.get_mut(&id) {
                broker.directories = directories;
                broker.throttle_rates = THROTTLE_RATE_KEYS.map(|key| {
                    let rate = configs.get(key).and_then(|value| value.parse().ok());
                    rate.filter(|rate| *rate != UNLIMITED)
                });
            }
        }
        Ok(())
    }

    /// The brokers that have replicas but do not run.
    pub fn stopped_brokers(&self) -> BTreeSet<i32> {
        let replicas = self.partitions.iter().flat_map(|partition| &partition.replicas);
        replicas.copied().filter(|id| !self.brokers.contains_key(id)).collect()
    }
}

/// The brokers and topics. A broker learns of changes later than the controller, which knows the reassignments. A
/// reassigned partition would still have its old and new replicas, so this waits until the replicas do not change.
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
pub fn list_reassignments(
    client: &ClientArgs,
) -> anyhow::Result<ListPartitionReassignmentsResponse> {
    let request = ListPartitionReassignmentsRequest {
        timeout_ms: client.timeout_ms(),
        topics: None,
        ..Default::default()
    };
    let response = send_to_controller(client, &request, |response| response.error_code)?;
    match response.error_code {
        ErrorCode::None => Ok(response),
        code => Err(anyhow!(error_text(code, &response.error_message))),
    }
}

/// The log directories of a broker and their replicas of these partitions, or all replicas.
pub fn describe_log_dirs(
    client: &ClientArgs,
    broker: i32,
    topics: Option<Vec<DescribableLogDirTopic>>,
) -> anyhow::Result<DescribeLogDirsResponse> {
    let request = DescribeLogDirsRequest { topics, ..Default::default() };
    let response = client.send_to_broker(broker, &request)?;
    match response.error_code {
        ErrorCode::None => Ok(response),
        code => Err(anyhow!("broker {broker}: {code}")),
    }
}

/// The values of some settings of a broker. Older releases do not have all of them.
fn read_broker_configs(client: &ClientArgs, id: i32) -> anyhow::Result<BTreeMap<String, String>> {
    let keys: Vec<&str> = THROTTLE_RATE_KEYS.into_iter().chain([CORDONED_LOG_DIRS]).collect();
    let request = DescribeConfigsRequest {
        resources: vec![describe_configs_resource(BROKER_RESOURCE, id.to_string(), &keys)],
        ..Default::default()
    };
    let response = client.send_to_broker(id, &request)?;
    let configs = response.results.into_iter().flat_map(|it| it.configs);
    let with_value = configs.filter_map(|config| Some((config.name, config.value?)));
    Ok(with_value.collect())
}

/// Sends a request to the broker that is the controller of a ZooKeeper cluster. In other clusters, Metadata names any
/// broker as the controller, and every broker forwards such requests. `error` is the error code of a response.
pub fn send_to_controller<R: ApiRequest>(
    client: &ClientArgs,
    request: &R,
    error: impl Fn(&R::Response) -> ErrorCode,
) -> anyhow::Result<R::Response> {
    client.repeat_until_success(|client| {
        let controller = client.metadata()?.controller;
        let unknown = || RequestError::Retriable(anyhow!("there is no active controller"));
        let response = client.send_to(controller.ok_or_else(unknown)?, request)?;
        reject_retriable_error(error(&response))?;
        Ok(response)
    })
}
