//! The placer and the manager of the example `composed`, in the suite and on real sockets and
//! disks.

#[allow(dead_code, reason = "the full node replaces the function that composes the controller")]
#[path = "../../composed/search.rs"]
mod search;

use std::net::TcpListener;

use quorate::manager::{ManagerClient, Plugins};
use quorate::types::Endpoint;
use quorate::{BrokerSpec, ControllerSpec, NodeId};
use quorate_placement::conformance::PlacerSuite;
use search::{SCHEMAS, Search, SsdOnly};

#[test]
fn the_placer_conforms() {
    PlacerSuite::new().label("disk", &["ssd", "hdd"]).check(&SsdOnly).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_placer_and_manager_run_in_the_full_node() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let data = directory.path();

    let plugins = Plugins::default().with_placer(SsdOnly).with_manager(Search);
    let spec = ControllerSpec::standalone(data.join("controller"), "127.0.0.1:0")?;
    let controller = spec.with_plugins(plugins).start().await?;
    let address = controller.address().to_string();

    let mut brokers = Vec::new();
    for (id, disk) in [(11, "ssd"), (12, "ssd"), (13, "ssd"), (14, "hdd")] {
        let socket = TcpListener::bind("127.0.0.1:0")?;
        let port = socket.local_addr()?.port();
        let endpoint = Endpoint { name: "PLAINTEXT".into(), host: "127.0.0.1".into(), port };
        let spec = BrokerSpec::new(NodeId(id), data.join(format!("broker-{id}")), &address)?
            .with_listener(endpoint, socket)
            .with_label("disk", disk);
        brokers.push(quorate_examples::broker::start(spec).await?);
    }

    let client = ManagerClient::<Search>::new(&address)?;
    client.call(&("books".into(), "title, author".into())).await?;

    let image = controller.metadata().expect("the controller has responded").image;
    assert_eq!(SCHEMAS.get(&image, "books")?.unwrap(), "title, author");
    let replicas = [11, 12, 13, 14].map(|id| image.topics().broker_counts(NodeId(id)).replicas);
    assert_eq!(replicas, [3, 3, 3, 0]);
    Ok(())
}
