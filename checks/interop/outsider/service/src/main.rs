//! A replicated counter: `counter-service DIRECTORY` starts one node, adds 1 and prints the result.

use quorate_service::prelude::*;

struct Counter;

impl StateMachine for Counter {
    type State = i64;
    type Record = i64;
    type Request = i64;
    type Response = i64;

    fn apply(count: &mut i64, change: &i64) {
        *count += change;
    }

    fn snapshot(count: i64) -> impl Iterator<Item = i64> + Send + 'static {
        std::iter::once(count)
    }

    fn handle(&self, changes: &mut Changes<'_, Self>, change: &i64) -> Result<i64, EarlyReturn> {
        changes.push(*change)?;
        Ok(*changes.state())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = std::env::args().nth(1).ok_or("usage: counter-service DIRECTORY")?;
    let peers: Peers = "1@localhost:7201".parse()?;
    let spec = ServiceSpec::new(Counter, NodeId(1), directory, &peers);
    let counter = spec.with_start_mode(StartMode::Standalone).start().await?;
    println!("{}", counter.submit(1).await?);
    counter.shutdown().await?;
    Ok(())
}
