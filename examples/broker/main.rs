//! A Kafka broker that stores records, configured by a properties file as for Kafka.
//!
//! ```text
//! quorate format --config broker.properties --cluster-id ID
//! cargo run --release --example broker -- broker.properties
//! ```
//!
//! If several brokers share a disk, give each a capacity in bytes as a second argument.
//!
//! `mod.rs` beside this file describes what the broker does, and what it leaves out.

use anyhow::Context;
use quorate::BrokerSpec;
use tokio::signal::unix::{SignalKind, signal};

/// Replaces glibc's allocator, which retains several times the memory in use after a burst of large
/// requests.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let usage = "usage: broker FILE.properties [CAPACITY_IN_BYTES]";
    let spec = BrokerSpec::from_properties(std::env::args().nth(1).context(usage)?)?;
    let capacity = std::env::args().nth(2).map(|bytes| bytes.parse()).transpose().context(usage)?;

    let (broker, _task) = quorate_examples::broker::start_with_capacity(spec, capacity).await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tracing::info!("broker {} serves records", broker.id());

    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        () = broker.stopped() => {}
    }

    // This moves the leaderships away and syncs the logs, or reports why the broker has stopped.
    Ok(broker.shutdown().await?)
}
