//! A worker whose storage can be broken while it runs. It keeps no data, so that many clusters fit
//! on one machine.
//!
//! A request is the line `GET TOPIC SHARD`, `PUT TOPIC SHARD` or `READY`, and the response is `OK`
//! or `REFUSED`.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate::shards::{
    CloseReason, Grant, ShardError, ShardInfo, ShardOwner, WorkerHandle, WorkerSpec,
};
use quorate::types::Rng;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::sleep;

use super::traffic::weight_of;

/// The error of a read-only storage.
pub const READ_ONLY: &str = "the storage is read-only";

const CORRUPT: &str = "the shard is corrupt";

/// How long a worker with [`Fault::CrashAfterOpen`] survives its first `open`.
const CRASH_DELAY: Duration = Duration::from_millis(500);

/// A worker that a shard kills adds a line with the shard's index to this file.
pub const DEATHS_FILE: &str = "deaths";

/// What one `open` needs of a [`Fault::SlowDisk`].
const DISK_TIME: Duration = Duration::from_millis(170);

/// What is wrong with a worker.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub enum Fault {
    #[default]
    None,
    /// `prepare` succeeds, and `open` fails.
    ReadOnly,
    /// `open` succeeds too. The first write fails, and releases the shard.
    FailingWrites,
    /// `prepare` succeeds, and `open` hangs until the repair.
    HangingOpens,
    /// `prepare` hangs too.
    Hanging,
    /// Concurrent opens share one disk evenly.
    SlowDisk,
    /// The process ends when it opens one of these shards.
    DeadlyShards(Vec<i32>),
    /// A request releases this shard, and its `open` fails.
    CorruptShard(i32),
    /// The process ends when it opens any shard.
    CrashInOpen,
    /// The process ends shortly after it has opened any shard.
    CrashAfterOpen,
}

/// What the shards report as their load.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub enum Loads {
    #[default]
    None,
    Zero,
    /// The requests of the last second.
    Requests,
    /// A rate that varies by half around 100 times the shard's weight. No client could load 200,000
    /// shards like that.
    SimulatedRequests,
}

/// The content of a worker's file of settings. Only the fault may change while it runs.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Settings {
    pub controllers: String,
    pub address: String,
    pub warm_up: Duration,
    pub loads: Loads,
    /// The process ends when it has more open shards.
    pub capacity: Option<usize>,
    /// The limit that it declares.
    pub max_shards: Option<usize>,
    pub fault: Fault,
}

struct Owner {
    settings: Settings,
    fault: watch::Receiver<Fault>,
    prepared: Mutex<BTreeSet<String>>,
    /// Each `open` that uses the disk holds a clone.
    disk: Arc<()>,
    /// Each open shard holds a clone.
    memory: Arc<()>,
    rng: Mutex<Rng>,
}

struct Shard {
    index: i32,
    requests: AtomicU64,
    _memory: Arc<()>,
}

impl Owner {
    async fn read(&self) -> Result<(), ShardError> {
        self.fault.clone().wait_for(|it| *it != Fault::Hanging).await?;
        if !self.settings.warm_up.is_zero() {
            sleep(self.settings.warm_up).await;
        }
        Ok(())
    }

    /// Waits while opens hang, and returns the fault after that.
    async fn wait_for_storage(&self) -> Result<Fault, ShardError> {
        let mut fault = self.fault.clone();
        let fault =
            fault.wait_for(|it| !matches!(it, Fault::Hanging | Fault::HangingOpens)).await?;
        Ok(fault.clone())
    }

    async fn use_disk(&self) {
        let user = self.disk.clone();
        let mut left = DISK_TIME;
        while !left.is_zero() {
            let user_count = Arc::strong_count(&user) as u32 - 1;
            let start = Instant::now();
            sleep((left * user_count).min(Duration::from_millis(50))).await;
            left = left.saturating_sub(start.elapsed() / user_count);
        }
    }

    fn take_prepared(&self, shard: &ShardInfo) -> bool {
        self.prepared.lock().unwrap().remove(&shard.to_string())
    }
}

impl ShardOwner for Owner {
    type Shard = Shard;

    async fn prepare(&self, shard: &ShardInfo) -> Result<(), ShardError> {
        self.read().await?;
        self.prepared.lock().unwrap().insert(shard.to_string());
        Ok(())
    }

    async fn discard(&self, shard: &ShardInfo) {
        self.take_prepared(shard);
    }

    async fn open(&self, shard: &ShardInfo, _: Grant) -> Result<Shard, ShardError> {
        if !self.take_prepared(shard) {
            self.read().await?;
        }

        match self.wait_for_storage().await? {
            Fault::ReadOnly => return Err(READ_ONLY.into()),
            Fault::SlowDisk => self.use_disk().await,
            Fault::DeadlyShards(indices) if indices.contains(&shard.index()) => die(shard.index()),
            Fault::CorruptShard(index) if index == shard.index() => return Err(CORRUPT.into()),
            Fault::CrashInOpen => die(shard.index()),
            Fault::CrashAfterOpen => {
                let index = shard.index();
                tokio::spawn(async move {
                    sleep(CRASH_DELAY).await;
                    die(index)
                });
            }
            _ => {}
        }

        let memory = self.memory.clone();
        let open_count = Arc::strong_count(&memory) - 1;
        if self.settings.capacity.is_some_and(|capacity| open_count > capacity) {
            die(shard.index());
        }
        Ok(Shard { index: shard.index(), requests: AtomicU64::new(0), _memory: memory })
    }

    async fn close(&self, _: Shard, _: CloseReason) -> Result<(), ShardError> {
        Ok(())
    }

    fn load(&self, shard: &Shard) -> Option<u64> {
        match self.settings.loads {
            Loads::None => None,
            Loads::Zero => Some(0),
            Loads::Requests => Some(shard.requests.swap(0, Relaxed)),
            Loads::SimulatedRequests => {
                Some(weight_of(shard.index) * (50 + self.rng.lock().unwrap().below(101)))
            }
        }
    }
}

/// Ends the process because of the shard with this index.
fn die(index: i32) -> ! {
    let file = OpenOptions::new().create(true).append(true).open(DEATHS_FILE);
    let written = file.and_then(|mut file| file.write_all(format!("{index}\n").as_bytes()));
    written.expect("the directory of the cluster is writable");
    std::process::exit(1)
}

/// `None` if the request is refused.
fn handle(worker: &WorkerHandle<Owner>, request: &str) -> Option<()> {
    let [verb, topic, routed] = Vec::from_iter(request.split(' '))[..] else {
        return None;
    };
    let shard = worker.shard(topic, routed.parse().ok()?).ok()?;
    shard.requests.fetch_add(1, Relaxed);

    if verb == "PUT"
        && let Fault::ReadOnly | Fault::FailingWrites = *worker.owner().fault.borrow()
    {
        shard.grant().release(READ_ONLY);
    }
    if *worker.owner().fault.borrow() == Fault::CorruptShard(shard.index) {
        shard.grant().release(CORRUPT);
    }
    shard.grant().check().ok()
}

async fn serve(worker: WorkerHandle<Owner>, socket: TcpStream) -> io::Result<()> {
    let mut lines = BufReader::new(socket).lines();
    while let Some(request) = lines.next_line().await? {
        let is_ok = match request.as_str() {
            "READY" => worker.status().await.is_ready(),
            _ => handle(&worker, &request).is_some(),
        };
        let response = if is_ok { "OK\n" } else { "REFUSED\n" };
        lines.get_mut().write_all(response.as_bytes()).await?;
    }
    Ok(())
}

fn read_settings(path: &Path) -> anyhow::Result<Settings> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

/// Runs a worker with the [`Settings`] in a file. It leaves on SIGTERM.
pub async fn run(path: PathBuf) -> anyhow::Result<()> {
    let settings = read_settings(&path)?;
    let (fault_sender, fault) = watch::channel(settings.fault.clone());
    tokio::spawn(async move {
        while let Ok(settings) = read_settings(&path) {
            fault_sender.send_if_modified(|it| {
                std::mem::replace(it, settings.fault.clone()) != settings.fault
            });
            sleep(Duration::from_millis(100)).await;
        }
    });

    let listener = TcpListener::bind(&settings.address).await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut spec = WorkerSpec::new(&settings.controllers)?
        .with_address(&settings.address)
        .with_label("disk", "ssd");
    if let Some(count) = settings.max_shards {
        spec = spec.with_max_shards(count);
    }

    let rng = Mutex::new(Rng::new(std::process::id().into()));
    let owner = Owner {
        settings,
        fault,
        prepared: Mutex::default(),
        disk: Arc::default(),
        memory: Arc::default(),
        rng,
    };
    let worker = spec.start(owner).await?;

    let handle = worker.handle();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(serve(handle.clone(), socket));
        }
    });

    tokio::select! {
        _ = terminate.recv() => {}
        () = worker.stopped() => {}
    }
    Ok(worker.leave().await?)
}
