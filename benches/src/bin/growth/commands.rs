//! The scenarios of commands and requests.

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate::ObserverSpec;
use quorate_client::blocking::Client;
use quorate_protocol::codec::Message;
use quorate_protocol::messages::describe_configs::DescribeConfigsResource;
use quorate_protocol::messages::elect_leaders::TopicPartitions;
use quorate_protocol::messages::fetch::{FetchPartition, FetchTopic};
use quorate_protocol::messages::{DescribeConfigsRequest, ElectLeadersRequest, FetchRequest};
use quorate_types::NodeId;

use crate::cluster::Cluster;
use crate::{Args, Costs, median_ms, timed};

const MIB: f64 = (1 << 20) as f64;

/// The time that a command needs at least.
pub fn tiny_cluster(args: &Args, topics: usize) -> anyhow::Result<Costs> {
    let cluster = Cluster::start(args, 3)?;
    cluster.create_topics(topics, 1, 3)?;

    let time = |words| cluster.time(&format!("{words} --bootstrap-controller {}", cluster.address));
    let first_update = || {
        cluster.runtime.block_on(async {
            let mut observer = ObserverSpec::new(&cluster.address)?.start().await?;
            observer.next().await.context("the observer has stopped")??;
            Ok(observer.shutdown().await?)
        })
    };
    Ok(vec![
        ("`topics list`, ms", time("topics list")?),
        ("`brokers list`, ms", time("brokers list")?),
        ("`backup`, ms", time("backup -o backup")?),
        ("an observer's first update, ms", median_ms(first_update)?),
    ])
}

/// Each topic has ten partitions.
pub fn many_topics(args: &Args, topics: usize) -> anyhow::Result<Costs> {
    let cluster = Cluster::start(args, 12)?;
    cluster.create_topics(topics, 10, 3)?;
    let (_broker, broker_address) = cluster.start_broker()?;

    let at_controller = |words| format!("{words} --bootstrap-controller {}", cluster.address);
    let time = |words| cluster.time(&at_controller(words));
    let at_broker = format!("topics describe --bootstrap-server {broker_address}");
    Ok(vec![
        ("`topics list`, ms", time("topics list")?),
        ("`topics describe t0`, ms", time("topics describe t0")?),
        ("`topics describe`, ms", time("topics describe")?),
        ("the same, MiB", cluster.peak_mib(&at_controller("topics describe"))?),
        ("`topics describe --json`, ms", time("topics describe --json")?),
        ("the same, MiB", cluster.peak_mib(&at_controller("topics describe --json"))?),
        ("`topics describe` at a broker, ms", cluster.time(&at_broker)?),
        ("DescribeConfigs at a broker, ms", describe_configs(&broker_address, topics)?),
        ("`health`, ms", time("health")?),
        ("`topics elect` with nothing to do, ms", time("topics elect")?),
        ("`backup`, ms", time("backup -o backup")?),
        ("`snapshot show`, ms", cluster.time("snapshot show backup")?),
        ("`recover --execute`, ms", recover(cluster)?),
    ])
}

/// The request of `kafka-topics --describe`.
fn describe_configs(broker: &str, topics: usize) -> anyhow::Result<f64> {
    let resources = (0..topics).map(|number| DescribeConfigsResource {
        resource_type: 2,
        resource_name: format!("t{number}"),
        configuration_keys: None,
        ..Default::default()
    });
    let request = DescribeConfigsRequest { resources: resources.collect(), ..Default::default() };

    let client = Client::connect(broker)?;
    median_ms(|| {
        let response = client.send_to(NodeId(11), &request)?;
        let failure = response.results.iter().find(|result| !result.error_code.is_none());
        ensure!(failure.is_none(), "{failure:?}");
        Ok(())
    })
}

fn recover(mut cluster: Cluster) -> anyhow::Result<f64> {
    let settings = format!(
        "node.id=1\nprocess.roles=controller\nlisteners=CONTROLLER://{0}\nlog.dirs=recovered\n\
         controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers={0}\n",
        cluster.address
    );
    fs::write(cluster.directory.path().join("settings"), settings)?;

    cluster.controller = None;
    Ok(timed(|| cluster.run("recover --config settings --from backup --execute"))?.0)
}

/// ElectLeaders for the partitions of an unknown topic whose name has 30 KB.
pub fn long_names(args: &Args, partitions: usize) -> anyhow::Result<Costs> {
    let cluster = Cluster::start(args, 1)?;
    let partitions = (0..).take(partitions).collect();
    let topic = TopicPartitions { topic: "x".repeat(30_000), partitions, ..Default::default() };
    let request = ElectLeadersRequest { topic_partitions: Some(vec![topic]), ..Default::default() };

    let (ms, response) = timed(|| Ok(cluster.client.send_to_controller(&request)?))?;
    let bytes = response.to_bytes(2)?.len();
    Ok(vec![("ElectLeaders, ms", ms), ("its response, MiB", bytes as f64 / MIB)])
}

/// A consumer of the example broker.
pub fn consumer(args: &Args, partitions: usize) -> anyhow::Result<Costs> {
    let cluster = Cluster::start(args, 0)?;
    let (broker, address) = cluster.start_broker()?;
    cluster.create_topics(1, partitions, 1)?;

    let client = Client::connect(&address)?;
    let fetch = |count| {
        let topic_id = broker.metadata().image.topics().by_name("t0").context("no topic")?.id().0;
        let partitions =
            (0..).take(count).map(|partition| FetchPartition { partition, ..Default::default() });
        let topic = FetchTopic { topic_id, partitions: partitions.collect(), ..Default::default() };
        let response = client
            .send_to(NodeId(11), &FetchRequest { topics: vec![topic], ..Default::default() })?;

        let fetched = response.responses.iter().flat_map(|topic| &topic.partitions);
        ensure!(fetched.filter(|partition| partition.error_code.is_none()).count() == count);
        Ok(())
    };

    // The broker opens the logs in the background.
    for _ in (0..600).take_while(|_| fetch(partitions).is_err()) {
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(vec![
        ("a Fetch of one partition, ms", median_ms(|| fetch(1))?),
        ("a Fetch of all partitions, ms", median_ms(|| fetch(partitions))?),
    ])
}
