//! A replicated job queue on `quorate::store::States`. Three nodes in one process deliver a delayed
//! job and the job of a worker that has died, although their leader stops meanwhile.
//!
//! The ledger shows the same API in separate processes.

mod queue;

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use quorate::admin::{AdminClient, TopicSpec};
use quorate::routing::{Retry, Routes};
use quorate::store::{Freshness, States, StoreConfig, WriteIds};
use quorate::{BrokerSpec, ControllerSpec, NodeId};

use self::queue::{Command, Job, Queue};

/// A producer or a worker. A real one sends its requests to `route.address`.
struct Client<'a> {
    routes: &'a Routes,
    nodes: &'a BTreeMap<NodeId, States<Queue>>,
    ids: WriteIds,
}

impl Client<'_> {
    async fn submit(&mut self, command: &Command) -> anyhow::Result<()> {
        let id = self.ids.next_id();
        let submit = self.routes.call("jobs", 0, async |route| {
            Retry::if_retriable(
                self.nodes[&route.node].submit(route.partition(), id, command).await,
            )
        });
        submit.await??;
        Ok(())
    }

    /// Blocks until the queue has a job for this worker.
    async fn next_job(
        &mut self,
        worker: &'static str,
        finished: Option<Job>,
    ) -> anyhow::Result<Job> {
        self.submit(&Command::Next { worker: worker.to_owned(), finished }).await?;
        loop {
            let wait = self.routes.call("jobs", 0, async |route| {
                let (node, key) = (&self.nodes[&route.node], Some(worker.as_bytes()));
                let find = move |queue: &Queue| queue.given.get(worker).cloned();
                Retry::if_retriable(
                    node.wait(route.partition(), Freshness::Latest, key, find).await,
                )
            });
            if let (_, Some(job)) = wait.await?? {
                return Ok(job);
            }
        }
    }
}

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
        let (states, broker) = States::<Queue>::start(spec.with_address("local"), config).await?;
        nodes.insert(id, states);
        brokers.insert(id, broker);
    }
    AdminClient::new(&controllers)?.create_topic(TopicSpec::new("jobs", 1, 3)).await?;

    let routes = Routes::follow(&controllers).await?;
    let mut client = Client { routes: &routes, nodes: &nodes, ids: WriteIds::new() };
    for (text, delay_ms) in [("send the invoice", 0), ("send a reminder", 1000)] {
        client.submit(&Command::Put { text: text.to_owned(), delay_ms }).await?;
    }

    let abandoned = client.next_job("ann", None).await?;
    println!("ann takes the job {:?}, and dies", abandoned.text);
    let leader = routes.owner("jobs", 0).await?.node;
    brokers.remove(&leader).context("the leader is no node")?.shutdown().await?;
    println!("the leader, node {leader}, has stopped");

    let first = client.next_job("bob", None).await?;
    println!("bob runs the job {:?}", first.text);
    let second = client.next_job("bob", Some(first.clone())).await?;
    println!("bob runs the job {:?}", second.text);
    ensure!(first.text != second.text, "a job is lost");

    for broker in brokers.into_values() {
        broker.shutdown().await?;
    }
    Ok(controller.shutdown().await?)
}

#[test]
fn the_queue_delivers_a_delayed_and_an_abandoned_job_across_a_failover() {
    main().unwrap();
}
