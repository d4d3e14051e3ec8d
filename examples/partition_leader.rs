//! Prints which broker leads a partition, whenever it changes:
//! `cargo run --example partition_leader localhost:9092 orders 3`.

use std::time::Duration;

use quorate_client::Client;

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [server, topic, partition] = &args[..] else {
        anyhow::bail!("usage: partition_leader HOST:PORT TOPIC PARTITION");
    };
    let partition = partition.parse()?;

    let client = Client::connect(server).await?;
    let mut last = None;
    loop {
        let leader = client.leader(topic, partition).await?;
        if last.as_ref() != Some(&leader) {
            println!("broker {} at {} leads {topic}-{partition}", leader.id, leader.address);
            last = Some(leader);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
