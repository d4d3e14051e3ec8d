//! Controllers on slow disks: all that arrives during one sync is handled before the next sync.
//!
//! This is a program of its own, because it installs a global subscriber.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Once};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use quorate_controller::manager::{Manager, Tx, decode_response, encode_request};
use quorate_controller::{ApiError, ControllerConfig, Plugins};
use quorate_metadata::Table;
use quorate_protocol::messages::{Request, Response};
use raft_processes::failover::controller;
use raft_processes::processes::{Processes, REQUEST_TIMEOUT, VOTERS, retry};
use raft_processes::raft_node::{NodeArgs, RunArgs};
use raft_processes::transport::{Message, Transport};
use tokio::sync::watch;
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context, SubscriberExt};

const CLIENTS: u32 = 32;
const REQUESTS_PER_CLIENT: u32 = 20;

static SYNC_COUNT: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// How long a sync takes on this thread, if the thread runs one of the very slow controllers.
    static VERY_SLOW_SYNC: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Makes each sync of the storage very slow, or counts it and makes it as slow as on a hard disk.
struct SlowDisk;

impl SlowDisk {
    fn install() {
        static ONCE: Once = Once::new();
        let subscriber = tracing_subscriber::registry().with(SlowDisk);
        ONCE.call_once(|| tracing::subscriber::set_global_default(subscriber).unwrap());
    }
}

impl<S: Subscriber> Layer<S> for SlowDisk {
    #[allow(clippy::disallowed_methods, reason = "a sync blocks its thread")]
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if event.metadata().target() == "raft_processes::storage" {
            if VERY_SLOW_SYNC.get().is_none() {
                SYNC_COUNT.fetch_add(1, Ordering::Relaxed);
            }
            thread::sleep(VERY_SLOW_SYNC.get().unwrap_or(Duration::from_millis(20)));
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

fn run_args(processes: &Processes, id: i32) -> Result<RunArgs> {
    let address = processes.address(id).parse()?;
    Ok(RunArgs {
        node: NodeArgs { id, directory: processes.directory(id), address },
        cluster_id: processes.cluster_id.clone(),
        bootstrap: vec![processes.address(1)],
        open_access: false,
    })
}

fn config() -> ControllerConfig {
    ControllerConfig::new(Plugins::default().with_manager(Numbers))
}

async fn insert(processes: &Processes, number: u32, timeout: Duration) -> Result<()> {
    let request = Request::from(encode_request::<Numbers>(&number, timeout)?);
    let bytes = request.encode_with_key(request.key().latest_version())?;
    let message = Message::Application(bytes.into());
    let response =
        Transport::new(&processes.cluster_id).call(processes.address(1), message, timeout);
    match Response::decode_with_key(&response.await?)? {
        (Response::CallManager(response), _) => Ok(decode_response::<Numbers>(response)?),
        other => bail!("an unexpected response: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_share_their_syncs() -> Result<()> {
    SlowDisk::install();
    let processes = Arc::new(Processes::create(env!("CARGO_BIN_EXE_failover"))?);
    let args = run_args(&processes, 1)?;

    // The controller blocks this thread during a sync, so the clients need threads of their own.
    let runtime = tokio::runtime::Handle::current();
    let clients = tokio::task::spawn_blocking(move || {
        thread::scope(|scope| {
            for client in 0..CLIENTS {
                let (runtime, processes) = (&runtime, &processes);
                scope.spawn(move || {
                    for index in 0..REQUESTS_PER_CLIENT {
                        let number = client * REQUESTS_PER_CLIENT + index;
                        runtime
                            .block_on(retry(async || {
                                insert(processes, number, REQUEST_TIMEOUT).await
                            }))
                            .unwrap();
                    }
                });
            }
        })
    });

    tokio::select! {
        result = controller::run(&args, config()) => result?,
        result = clients => result?,
    }

    // This includes the syncs of the example's frequent snapshots.
    let syncs = SYNC_COUNT.load(Ordering::Relaxed);
    println!("{syncs} syncs");
    assert!((REQUESTS_PER_CLIENT as usize..200).contains(&syncs), "{syncs} syncs for 640 requests");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[allow(clippy::disallowed_methods, reason = "each controller blocks a thread of its own")]
#[ignore = "slow, so CI runs it"]
async fn slow_three_controllers_commit_although_a_sync_takes_700_ms() -> Result<()> {
    SlowDisk::install();
    let processes = Processes::create(env!("CARGO_BIN_EXE_failover"))?;
    VOTERS.into_iter().skip(1).try_for_each(|id| processes.format(id))?;

    // The controllers end when the sender is dropped.
    let (sync_time, changes) = watch::channel(Duration::ZERO);
    let mut threads = Vec::new();
    for id in VOTERS {
        let (args, mut changes) = (run_args(&processes, id)?, changes.clone());
        let runtime = tokio::runtime::Handle::current();
        threads.push(thread::spawn(move || {
            VERY_SLOW_SYNC.set(Some(Duration::ZERO));
            let follow_changes = async {
                while changes.changed().await.is_ok() {
                    VERY_SLOW_SYNC.set(Some(*changes.borrow()));
                }
            };
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = follow_changes => Ok(()),
                    result = controller::run(&args, config()) => result,
                }
            })
        }));
    }

    retry(async || {
        ensure!(processes.describe_quorum(1).await?.voters.len() == 3);
        Ok(())
    })
    .await?;
    sync_time.send(Duration::from_millis(700))?;
    for number in 0..8 {
        insert(&processes, number, Duration::from_secs(10)).await?;
    }

    drop(sync_time);
    threads.into_iter().try_for_each(|thread| thread.join().unwrap())
}
