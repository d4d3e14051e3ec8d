//! The requests that arrive during one sync of a controller share the next sync.
//!
//! This is a program of its own, because it installs a global subscriber.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use quorate_controller::manager::{Manager, Tx, decode_response, encode_request};
use quorate_controller::{ApiError, ControllerConfig, Plugins};
use quorate_metadata::Table;
use quorate_protocol::messages::{Request, Response};
use raft_processes::failover::controller;
use raft_processes::processes::{Processes, REQUEST_TIMEOUT, retry};
use raft_processes::raft_node::{NodeArgs, RunArgs};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context, SubscriberExt};

const CLIENTS: u32 = 32;
const REQUESTS_PER_CLIENT: u32 = 20;

static SYNC_COUNT: AtomicUsize = AtomicUsize::new(0);

/// Counts the storage's syncs, and makes each as slow as on a hard disk.
struct SlowDisk;

impl<S: Subscriber> Layer<S> for SlowDisk {
    #[allow(clippy::disallowed_methods, reason = "a sync blocks its thread")]
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if event.metadata().target() == "raft_processes::storage" {
            SYNC_COUNT.fetch_add(1, Ordering::Relaxed);
            thread::sleep(Duration::from_millis(20));
        }
    }
}

struct Numbers;

impl Manager for Numbers {
    type Request = u32;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, number: u32) -> Result<(), ApiError> {
        tx.put(Table::<u32, u32>::new("numbers"), &number, &number)
    }
}

async fn insert(processes: &Processes, number: u32) -> Result<()> {
    let request = Request::from(encode_request::<Numbers>(&number, REQUEST_TIMEOUT)?);
    let bytes = request.encode_with_key(request.key().latest_version())?;
    match Response::decode_with_key(&processes.call(1, bytes.into()).await?)? {
        (Response::CallManager(response), _) => Ok(decode_response::<Numbers>(response)?),
        other => bail!("an unexpected response: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_share_their_syncs() -> Result<()> {
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(SlowDisk))?;

    let processes = Arc::new(Processes::create(env!("CARGO_BIN_EXE_failover"))?);
    let address = processes.address(1);
    let args = RunArgs {
        node: NodeArgs { id: 1, directory: processes.directory(1), address: address.parse()? },
        cluster_id: processes.cluster_id.clone(),
        bootstrap: vec![address],
    };

    // The controller blocks this thread during a sync, so the clients need threads of their own.
    let runtime = tokio::runtime::Handle::current();
    let clients = tokio::task::spawn_blocking(move || {
        thread::scope(|scope| {
            for client in 0..CLIENTS {
                let (runtime, processes) = (&runtime, &processes);
                scope.spawn(move || {
                    for index in 0..REQUESTS_PER_CLIENT {
                        let number = client * REQUESTS_PER_CLIENT + index;
                        runtime.block_on(retry(async || insert(processes, number).await)).unwrap();
                    }
                });
            }
        })
    });

    let config = ControllerConfig::new(Plugins::default().with_manager(Numbers));
    tokio::select! {
        result = controller::run(&args, config) => result?,
        result = clients => result?,
    }

    // This includes the syncs of the example's frequent snapshots.
    let syncs = SYNC_COUNT.load(Ordering::Relaxed);
    println!("{syncs} syncs");
    assert!((REQUESTS_PER_CLIENT as usize..200).contains(&syncs), "{syncs} syncs for 640 requests");
    Ok(())
}
