//! The configuration of the example `composed` in a unit test, in the simulator, and on real
//! sockets and disks.

#[allow(dead_code, reason = "these clusters choose their own ids")]
#[path = "../../composed/search.rs"]
mod search;

use std::net::TcpListener;
use std::time::Duration;

use quorate::controller::manager::ManagerHarness;
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::metadata::balancing::BrokerMark;
use quorate::types::{Endpoint, ErrorCode};
use quorate::{BrokerSpec, ControllerSpec, ManagerClient, NodeId};
use quorate_placement::conformance::PlacerSuite;
use search::{SCHEMAS, Search, SsdOnly};

#[test]
fn the_placer_conforms() {
    PlacerSuite::new().label("disk", &["ssd", "hdd"]).check(&SsdOnly).unwrap();
}

#[test]
fn the_same_configuration_runs_in_a_unit_test() {
    let mut harness = ManagerHarness::<Search>::with_config(search::config(), 0);
    let index = ("books".into(), "title".into());
    for id in 1..=3 {
        harness.call(&index).unwrap_err();
        harness.add_broker(NodeId(10 + id), None, &[("disk", "hdd")]);
        harness.add_broker(NodeId(id), None, &[("disk", "ssd")]);
    }
    harness.call(&index).unwrap();
}

#[test]
fn the_placer_keeps_the_replicas_on_ssds_through_a_death_and_a_drain() {
    let mut harness = ManagerHarness::<Search>::with_config(search::config(), 0);
    (1..=3).for_each(|id| harness.add_broker(NodeId(id), None, &[("disk", "ssd")]));
    harness.call(&("books".into(), "title".into())).unwrap();
    for (id, disk) in [(4, "hdd"), (5, "ssd"), (6, "ssd")] {
        harness.add_broker(NodeId(id), None, &[("disk", disk)]);
    }

    harness.fence_broker(NodeId(1));
    harness.mark_broker(NodeId(2), Some(BrokerMark::Drain));
    harness.run_balancer(Duration::from_secs(40));
    let replicas = |id| harness.image().topics().broker_counts(NodeId(id)).replicas;
    assert_eq!([1, 2, 3, 4, 5, 6].map(replicas), [0, 0, 3, 0, 3, 3]);
}

#[test]
#[cfg(feature = "simulator")]
fn the_same_configuration_runs_in_the_simulator() {
    use quorate_sim::kafka::test_cluster::{TestCluster, broker};

    let mut cluster = TestCluster::formatted(1, 4);
    cluster.set_controller_config(search::config());
    for id in (1..=3).map(broker) {
        cluster.config(id).labels.insert("disk".into(), "ssd".into());
    }
    let active = cluster.start_until_ready();

    cluster.call_manager::<Search>(&("books".into(), "title".into())).unwrap();
    let topics = cluster.image(active).unwrap().topics();
    let replicas = |number| topics.broker_counts(broker(number)).replicas;
    assert_eq!([1, 2, 3, 4].map(replicas), [3, 3, 3, 0]);
}

#[test]
fn an_authorizer_in_a_unit_test_checks_only_the_client() {
    let mut config = search::config();
    config.authorizer = Some(AuthorizerConfig::new([Principal::user("admin")]));
    let mut harness = ManagerHarness::<Search>::with_config(config, 0);
    (1..=3).for_each(|id| harness.add_broker(NodeId(id), None, &[("disk", "ssd")]));

    let index = ("books".into(), "title".into());
    assert_eq!(harness.call(&index).unwrap_err().code, ErrorCode::ClusterAuthorizationFailed);
    harness.set_principal(Principal::user("admin"));
    harness.call(&index).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_configuration_runs_in_the_full_node() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let data = directory.path();

    let mut spec = ControllerSpec::standalone(data.join("controller"), "127.0.0.1:0")?;
    spec.config = search::config();
    let controller = spec.start().await?;
    let address = controller.address().to_string();

    let mut brokers = Vec::new();
    for (id, disk) in [(11, "ssd"), (12, "ssd"), (13, "ssd"), (14, "hdd")] {
        let socket = TcpListener::bind("127.0.0.1:0")?;
        let port = socket.local_addr()?.port();
        let endpoint = Endpoint { name: "PLAINTEXT".into(), host: "127.0.0.1".into(), port };
        let spec = BrokerSpec::new(NodeId(id), data.join(format!("broker-{id}")), &address)?
            .with_listener(endpoint, socket)
            .with_label("disk", disk);
        brokers.push(quorate_examples::broker::start_with_capacity(spec, Some(1 << 30)).await?);
    }

    let client = ManagerClient::<Search>::new(&address)?;
    client.call(&("books".into(), "title, author".into())).await?;

    let image = controller.metadata().expect("the controller has responded").image;
    assert_eq!(SCHEMAS.get(&image, "books")?.unwrap(), "title, author");
    let replicas = [11, 12, 13, 14].map(|id| image.topics().broker_counts(NodeId(id)).replicas);
    assert_eq!(replicas, [3, 3, 3, 0]);
    Ok(())
}
