//! Replicates SQLite databases with `quorate::store::States`: three nodes in one process store
//! notes, restore them from a backup, and go on without their leader. The ledger shows the same API
//! in separate processes.

mod notes;

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use quorate::admin::{AdminClient, TopicSpec};
use quorate::routing::{Retry, Routes};
use quorate::store::{Freshness, States, StoreConfig, WriteIds};
use quorate::{BrokerSpec, ControllerSpec, NodeId};

use self::notes::Notes;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let controller = ControllerSpec::standalone(directory.path().join("1"), "127.0.0.1:0")?;
    let controller = controller.start().await?;
    let controllers = controller.address().to_string();

    let (mut nodes, mut brokers) = (BTreeMap::new(), BTreeMap::new());
    for id in [11, 12, 13].map(NodeId) {
        let spec = BrokerSpec::new(id, directory.path().join(id.to_string()), &controllers)?;
        let config = StoreConfig::new("127.0.0.1:0")?.with_capacity(100_000_000);
        let (states, broker) = States::<Notes>::start(spec.with_address("local"), config).await?;
        nodes.insert(id, states);
        brokers.insert(id, broker);
    }

    let admin = AdminClient::new(&controllers)?;
    admin.create_topic(TopicSpec::new("tenants", 4, 3)).await?;

    let routes = Routes::follow(&controllers).await?;
    let tenant = routes.owner("tenants", 0).await?;
    let mut ids = WriteIds::new();
    for text in ["buy milk", "call the plumber", "buy stamps"] {
        let id = ids.next_id();
        let submit = routes.call_partition(tenant.partition(), async |route| {
            Retry::if_retriable(nodes[&route.node].submit(route.partition(), id, text).await)
        });
        let (_, reply) = submit.await??;
        println!("note {}: {text}", str::from_utf8(&reply)?);
    }

    // A backup needs no code in the state.
    let backup = directory.path().join("tenants.backup");
    admin.backup_topic("tenants", &backup, drop).await?;
    admin.restore_topic(&backup, Some("restored"), drop).await?;

    let tenant = routes.owner("restored", 0).await?;
    brokers.remove(&tenant.node).context("the leader is no node")?.shutdown().await?;
    let search = routes.call_partition(tenant.partition(), async |route| {
        let search = |notes: &Notes| notes.search("buy");
        Retry::if_retriable(
            nodes[&route.node].read(route.partition(), Freshness::Latest, search).await,
        )
    });
    let found = search.await??.1?;
    println!("without node {}, a search finds {found:?}", tenant.node);
    ensure!(found == ["buy milk", "buy stamps"], "a note is lost");

    for broker in brokers.into_values() {
        broker.shutdown().await?;
    }
    Ok(controller.shutdown().await?)
}
