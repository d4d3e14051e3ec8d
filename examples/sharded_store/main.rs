//! A key-value store whose shards move between workers: the program of `docs/shards.md`, which
//! explains it.
//!
//! Workers serve from memory, and append each write to a file in a directory that they share. The
//! library handles sessions, leases, handover and placement. A store keeps its number of shards,
//! because this program never moves keys between shards.
//!
//! While the controllers are down, a worker confirms with the file that it still owns a shard, and
//! keeps serving.
#![allow(missing_docs, reason = "items are public only for the tests and benchmarks")]

mod admin;
mod catalog;
mod client;
mod storage;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::{Parser, Subcommand};
use quorate::controller::Plugins;
use quorate::metadata::Topic;
use quorate::shards::{
    CloseReason, ConfirmError, Grant, OpenShard, ShardError, ShardInfo, ShardOwner, WorkerHandle,
    WorkerSpec,
};
use quorate::{ControllerSpec, ManagerClient, NodeId, StartMode};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Mutex;
use tokio::time::timeout;

pub use self::catalog::{Catalog, Request};
use self::catalog::{Files, OPENED, STORAGE, files_of};
use self::client::send;
use self::storage::{
    Description, Entry, ID_FILE, Log, description_of, read_first, to_line, tombstone_of,
};
pub use self::storage::{Directory, Storage};

// The worker.

/// How long a worker without a lease waits for the storage to confirm that it owns a shard.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of a worker, with variants to try what each costs.
#[derive(Default, clap::Args)]
pub struct StoreOptions {
    /// Acknowledges writes from memory, and flushes them when a shard closes. A crash loses them,
    /// and a lease is required
    #[arg(long)]
    pub buffer_writes: bool,
    /// Responds without checking that it still owns the shard, so reads can be stale
    #[arg(long)]
    pub without_confirmation: bool,
    /// Lets anybody who reaches this worker read and write all keys, also beyond loopback
    #[arg(long)]
    pub open_access: bool,
    /// Makes each warm-up this much slower
    #[arg(long, default_value_t = 0)]
    pub prepare_seconds: u64,
    /// Each shard's share of the worker's memory.
    #[arg(skip)]
    pub max_shard_bytes: Option<usize>,
    /// Records which shards have data. Programs that use the store without its manager have none.
    #[arg(skip)]
    pub catalog: Option<ManagerClient<Catalog>>,
}

pub struct Store<S> {
    storage: Arc<S>,
    options: StoreOptions,
    /// What `prepare` has read.
    prepared: Mutex<BTreeMap<String, Log>>,
}

pub struct Shard {
    /// The store's name and the index.
    name: String,
    file: String,
    epoch: i64,
    log: Mutex<Log>,
    /// The lines that `close` has to append.
    buffer: Mutex<String>,
}

impl<S> Store<S> {
    pub fn new(storage: Arc<S>, options: StoreOptions) -> Store<S> {
        Store { storage, options, prepared: Mutex::default() }
    }
}

impl<S: Storage> ShardOwner for Store<S> {
    type Shard = Shard;

    async fn prepare(&self, shard: &ShardInfo) -> Result<(), ShardError> {
        tokio::time::sleep(Duration::from_secs(self.options.prepare_seconds)).await;

        let (file, _) = file_of(shard)?;
        let mut log = Log::default();
        log.catch_up(&*self.storage, &file).await?;
        self.prepared.lock().await.insert(prepared_key(shard), log);
        Ok(())
    }

    async fn discard(&self, shard: &ShardInfo) {
        self.prepared.lock().await.remove(&prepared_key(shard));
    }

    async fn open(&self, shard: &ShardInfo, grant: Grant) -> Result<Shard, ShardError> {
        let mut log = self.prepared.lock().await.remove(&prepared_key(shard)).unwrap_or_default();
        let (file, files) = file_of(shard)?;
        let epoch = files.first_epoch + i64::from(grant.epoch().0);
        let was_opened = OPENED.get(shard.image(), &file)?.is_some();
        let needs_description = self.check_files(shard, &file, was_opened, &mut log).await?;

        // `write` appends the fence, and then reads the file to its end. The new owner therefore
        // sees every write that an earlier owner made before the fence.
        log.write(&*self.storage, &file, Entry { epoch, key_and_value: None }).await?;
        if log.epoch != epoch {
            return Err("a later owner has opened it".into());
        }

        // Write the description after the fence. In the opposite order, a crash between the two
        // writes would make a new shard look as if it had lost its data.
        if needs_description {
            let shards = topic_of(shard)?.partition_count() as i32;
            let store =
                Description { name: shard.topic().to_owned(), shards, prefix: files.prefix };
            self.storage.append(&description_of(&file), to_line(&store)?.into()).await?;
        }

        // The description can be lost together with the data, and the shard would then look new. So
        // record in the controllers that the shard was opened, before acknowledging any write.
        if !was_opened && let Some(catalog) = &self.options.catalog {
            catalog
                .call(&Request::MarkOpened { topic: shard.topic_id(), file: file.clone() })
                .await?;
        }

        let name = format!("{} {}", shard.topic(), shard.index());
        println!("opened {name}");
        Ok(Shard { name, file, epoch, log: Mutex::new(log), buffer: Mutex::default() })
    }

    async fn close(&self, shard: Shard, reason: CloseReason) -> Result<(), ShardError> {
        let buffer = std::mem::take(&mut *shard.buffer.lock().await);
        let tombstone = tombstone_of(&shard.file);
        if reason == CloseReason::Deleted {
            // Removing the file removes its fence, so first write a tombstone to stop old owners.
            self.storage.append(&tombstone, Vec::new()).await?;
        } else if !buffer.is_empty() && !self.storage.exists(&tombstone).await? {
            self.storage.append(&shard.file, buffer.into()).await?;
        }

        // Remove the files also if another worker has deleted the shard, because a late append by
        // this worker may have created the data file again.
        if self.storage.exists(&tombstone).await? {
            self.storage.remove(&shard.file).await?;
            self.storage.remove(&description_of(&shard.file)).await?;
        }
        println!("closed {}", shard.name);
        Ok(())
    }
}

fn topic_of(shard: &ShardInfo) -> Result<Topic<'_>, ShardError> {
    Ok(shard.image().topics().by_id(shard.topic_id()).ok_or("its topic is gone")?)
}

fn file_of(shard: &ShardInfo) -> Result<(String, Files), ShardError> {
    let files = files_of(shard.image(), topic_of(shard)?)?;
    Ok((format!("{}-{}", files.prefix, shard.index()), files))
}

fn prepared_key(shard: &ShardInfo) -> String {
    format!("{}-{}", shard.topic_id(), shard.index())
}

impl<S: Storage> Store<S> {
    /// Returns whether the shard needs a description. Fails if its data is lost or deleted, which
    /// would look like a new shard.
    async fn check_files(
        &self,
        shard: &ShardInfo,
        file: &str,
        was_opened: bool,
        log: &mut Log,
    ) -> Result<bool, ShardError> {
        let storage = &*self.storage;
        if let Some(bound) = STORAGE.get(shard.image(), &())?
            && read_first(storage, ID_FILE).await? != Some(bound.id)
        {
            return Err("the directory is not that of this cluster; check its mount".into());
        }

        if shard.image().is_being_deleted(shard.topic_id()) {
            return Ok(false);
        }
        if storage.exists(&tombstone_of(file)).await? {
            return Err("the store is deleted; after a restore, run `adopt`".into());
        }

        let description = read_first::<Description>(storage, &description_of(file)).await?;
        if description.is_none() && !was_opened {
            return Ok(true);
        }

        if storage.exists(file).await? {
            log.catch_up(storage, file).await?;
        }
        if !log.has_fence {
            // Advise a rename, because a worker could open a file that is only half copied.
            let remedy = "restore it under another name, and then rename it";
            return Err(format!("the data in {file} is missing; {remedy}").into());
        }
        Ok(description.is_none())
    }

    /// Reads a key, and returns the response. `NOT_OWNER` tells the client to ask the new owner.
    pub async fn get(&self, shard: &OpenShard<Shard>, key: &str) -> String {
        let value = shard.log.lock().await.values.get(key).cloned();

        // Confirm ownership after the read, because the process could be paused and lose the shard
        // after an earlier check. A missing key needs the confirmation too: `NONE` can be stale.
        match (self.confirm(shard).await, value) {
            (Err(_), _) => "NOT_OWNER".to_owned(),
            (Ok(()), Some(value)) => format!("VALUE {value}"),
            (Ok(()), None) => "NONE".to_owned(),
        }
    }

    /// Writes a key, and returns the response. After an error, the write's outcome is unknown.
    pub async fn put(
        &self,
        shard: &OpenShard<Shard>,
        key: &str,
        value: &str,
    ) -> io::Result<String> {
        let key_and_value = Some((key.to_owned(), value.to_owned()));
        let entry = Entry { epoch: shard.epoch, key_and_value };

        // Confirm ownership first, while the write can still be refused without any effect. A
        // former owner's append could also recreate the file of a deleted shard.
        if self.confirm(shard).await.is_err() {
            return Ok("NOT_OWNER".to_owned());
        }

        let mut log = shard.log.lock().await;
        let needed = log.bytes_with(key, value) + shard.buffer.lock().await.len();
        if let Some(max) = self.options.max_shard_bytes
            && needed > max.max(log.bytes)
        {
            return Ok(format!("ERROR the shard is full: it has room for {max} bytes"));
        }

        if self.options.buffer_writes {
            shard.buffer.lock().await.push_str(&to_line(&entry)?);
            log.insert(key.to_owned(), value.to_owned());
            return Ok("OK".to_owned());
        }
        let written = log.write(&*self.storage, &shard.file, entry).await;
        drop(log);

        match written {
            Ok(true) => {
                // The write is in the file, and the next owner may have read it. So a failed
                // confirmation means an unknown outcome, and must not return `NOT_OWNER`.
                self.confirm(shard).await.map_err(io::Error::other)?;
                Ok("OK".to_owned())
            }
            Ok(false) => Ok("NOT_OWNER".to_owned()),
            Err(error) => {
                // The memory may differ from the file now, so the shard has to be opened again.
                shard.grant().release(&error);
                Err(error)
            }
        }
    }

    /// Checks that no other worker has taken over the shard. A valid lease proves that; without a
    /// lease, the storage is checked for a newer fence.
    async fn confirm(&self, shard: &OpenShard<Shard>) -> Result<(), ConfirmError> {
        if self.options.without_confirmation {
            return Ok(());
        }
        // The storage cannot confirm what is only in a buffer.
        if self.options.buffer_writes {
            return Ok(shard.grant().check()?);
        }

        let check = || async { timeout(CONFIRM_TIMEOUT, self.is_newest_fence(shard)).await? };
        shard.grant().confirm(check).await
    }

    async fn is_newest_fence(&self, shard: &Shard) -> io::Result<bool> {
        let mut log = shard.log.lock().await;
        match log.catch_up(&*self.storage, &shard.file).await {
            Ok(_) if log.epoch == shard.epoch => drop(log),
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => return Ok(false),
        }

        // A late append can recreate a deleted file with this worker's epoch. A deletion writes its
        // tombstone first, so checking for the tombstone last detects that case.
        Ok(!self.storage.exists(&tombstone_of(&shard.file)).await?)
    }
}

/// The longest request.
const MAX_LINE_BYTES: u64 = 1 << 20;

async fn serve<S: Storage>(worker: WorkerHandle<Store<S>>, socket: TcpStream) -> io::Result<()> {
    let mut socket = BufReader::new(socket);
    let mut line = String::new();
    while (&mut socket).take(MAX_LINE_BYTES).read_line(&mut line).await? > 0 && line.ends_with('\n')
    {
        let words: Vec<&str> = line.trim_end().splitn(5, ' ').collect();
        let response = match words[..] {
            ["GET", name, shard, key] => match find_shard(&worker, name, shard) {
                Ok(shard) => worker.owner().get(&shard, key).await,
                Err(refusal) => refusal,
            },
            ["PUT", name, shard, key, value] => match find_shard(&worker, name, shard) {
                Ok(shard) => worker.owner().put(&shard, key, value).await?,
                Err(refusal) => refusal,
            },
            _ => "ERROR send PUT NAME SHARD KEY VALUE or GET NAME SHARD KEY".to_owned(),
        };
        socket.write_all(format!("{response}\n").as_bytes()).await?;
        line.clear();
    }
    Ok(())
}

/// Finds a shard by the text of the client's `route.shard()`. `Err` holds the response to send.
fn find_shard<S: Storage>(
    worker: &WorkerHandle<Store<S>>,
    name: &str,
    shard: &str,
) -> Result<OpenShard<Shard>, String> {
    let shard = shard.parse().map_err(|error| format!("ERROR {error}"))?;
    worker.unconfirmed_shard(name, shard).map_err(|_| "NOT_OWNER".to_owned())
}

pub async fn run_worker(
    spec: WorkerSpec,
    address: &str,
    storage: impl Storage,
    options: StoreOptions,
) -> anyhow::Result<()> {
    let listener = TcpListener::bind(address).await.with_context(|| address.to_owned())?;
    anyhow::ensure!(
        options.open_access || listener.local_addr()?.ip().to_canonical().is_loopback(),
        "anybody who reaches {address} could read and write all keys; if only trusted machines \
         reach the port, pass --open-access"
    );

    let spec = spec.with_address(listener.local_addr()?.to_string());
    let mut stop = pin!(stop_signal());
    let worker = tokio::select! {
        worker = spec.start(Store::new(Arc::new(storage), options)) => worker?,
        stop = &mut stop => return stop,
    };

    // A separate task accepts connections, so that the worker keeps serving during `leave`.
    let handle = worker.handle();
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((socket, _)) => drop(tokio::spawn(serve(handle.clone(), socket))),
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    });

    tokio::select! {
        stop = stop => stop?,
        () = worker.stopped() => {}
    }
    Ok(worker.leave().await?)
}

// The commands.

/// How long a new worker waits for the controllers.
const START_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Parser)]
#[command(about = "A key-value store whose shards move between workers")]
struct Args {
    /// The controllers with the ids 1, 2 and so on
    #[arg(long, global = true, default_value = "127.0.0.1:7201,127.0.0.1:7202,127.0.0.1:7203")]
    controllers: String,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs the controller with this id
    Controller {
        /// The position of this controller in --controllers, from 1
        id: i32,
        /// The directory for the metadata log of this controller
        directory: PathBuf,
        /// Listens here instead of at its address in --controllers, for example behind a proxy
        #[arg(long)]
        listen: Option<String>,
        /// Bootstraps a cluster with one controller. Give it only at the first start
        #[arg(long)]
        standalone: bool,
        /// Bootstraps a cluster if the directories of all controllers are empty. Give it only at
        /// the first start
        #[arg(long, conflicts_with = "standalone")]
        bootstrap: bool,
        /// Lets anybody who reaches this controller control the cluster, also beyond loopback
        #[arg(long)]
        open_access: bool,
        /// The time after which the shards of a silent worker move, if not the library's default
        #[arg(long)]
        session_seconds: Option<u64>,
    },
    /// Runs a worker, which leaves on SIGTERM
    Worker {
        /// The HOST:PORT at which this worker listens and clients reach it
        address: String,
        /// The directory for the data of the shards, which must be the same for all workers
        shared_directory: PathBuf,
        /// The most shards that this worker opens
        #[arg(long, default_value = "256")]
        max_shards: NonZeroUsize,
        /// The memory for keys and values, which is divided by --max-shards. Give all workers the
        /// same limits
        #[arg(long, default_value_t = 1024)]
        memory_mib: usize,
        #[command(flatten)]
        options: StoreOptions,
    },
    /// Creates a store
    Create { name: String, shards: i32 },
    /// Moves a shard to the worker at an address
    Move { name: String, shard: i32, address: String },
    /// Deletes a store with its files
    Delete {
        name: String,
        /// Ends a deletion that is stuck, and leaves the files of the failing shards behind
        #[arg(long)]
        force: bool,
    },
    /// After a restore, adopts the stores that the backup lacks, and repeats later deletions
    Adopt { shared_directory: PathBuf },
    /// Prints NAME SHARD ADDRESS for each open shard; SHARD is INDEX/SHARD_COUNT/TOPIC_ID, as in a
    /// request
    Routes,
    /// Sets the value of a key
    Put { name: String, key: String, value: String },
    /// Prints VALUE and the value of a key, or NONE
    Get { name: String, key: String },
    /// Does the same for each line of the standard input, and keeps its routes while the
    /// controllers are down
    GetLines { name: String },
}

pub async fn run_controller(mut spec: ControllerSpec) -> anyhow::Result<()> {
    spec.config.plugins = Plugins::default().with_manager(Catalog);
    let controller = spec.start().await?;
    tokio::select! {
        stop = stop_signal() => stop?,
        () = controller.stopped() => {}
    }
    Ok(controller.shutdown().await?)
}

async fn stop_signal() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminate.recv() => Ok(()),
        interrupt = tokio::signal::ctrl_c() => Ok(interrupt?),
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let Args { controllers, command } = Args::parse();
    let catalog = ManagerClient::<Catalog>::new(&controllers)?;
    let follow = || client::follow(&controllers);

    match command {
        Command::Controller {
            id,
            directory,
            listen,
            standalone,
            bootstrap,
            open_access,
            session_seconds,
        } => {
            let mut spec = ControllerSpec::new(NodeId(id), directory, &controllers)?;
            if standalone {
                spec = spec.with_start_mode(StartMode::Standalone);
            } else if bootstrap {
                spec = spec.with_start_mode(StartMode::BootstrapOrJoin);
            } else {
                // Empty directories can also mean lost disks. A new cluster would deny that any
                // store exists.
                spec = spec.with_start_mode(StartMode::JoinOnly);
            }

            if open_access {
                spec = spec.with_open_access();
            }
            if let Some(seconds) = session_seconds {
                spec.config.broker_session_timeout = Duration::from_secs(seconds);
            }
            if let Some(address) = listen {
                spec = spec.with_socket(std::net::TcpListener::bind(&address).context(address)?);
            }
            run_controller(spec).await?;
        }
        Command::Worker { address, shared_directory, max_shards, memory_mib, mut options } => {
            // Each shard gets a fixed share of the memory. The total then stays within the limit
            // even after a failover, when this worker opens the shards of several other workers.
            let spec = WorkerSpec::new(&controllers)?.with_max_shards(max_shards.get());
            options.max_shard_bytes = Some((memory_mib << 20) / max_shards);
            options.catalog = Some(catalog.clone());

            fs::create_dir_all(&shared_directory)?;
            let storage = Directory(shared_directory);
            admin::bind_storage(&catalog.with_timeout(START_TIMEOUT), &storage).await?;
            run_worker(spec, &address, storage, options).await?;
        }

        Command::Create { name, shards } => {
            admin::check_name(&follow().await?.image(), &name).await?;
            catalog.call(&Request::Create { name, shards }).await?;
        }
        Command::Move { name, shard, address } => {
            catalog.call(&Request::Move { name, shard, address }).await?
        }
        Command::Delete { name, force } => {
            admin::delete(&catalog, &follow().await?.image(), &name, force).await?;
        }
        Command::Adopt { shared_directory } => {
            admin::adopt(&catalog, &Directory(shared_directory), &follow().await?.image()).await?;
        }

        Command::Routes => {
            for route in follow().await?.all().iter().filter(|route| !route.is_last_owner) {
                writeln!(io::stdout(), "{} {} {}", route.topic, route.shard(), route.address)?;
            }
        }
        Command::Put { name, key, value } => {
            println!("{}", send(&follow().await?, "PUT", &name, &key, &value).await?)
        }
        Command::Get { name, key } => {
            println!("{}", send(&follow().await?, "GET", &name, &key, "").await?)
        }
        Command::GetLines { name } => {
            let routes = follow().await?;
            for key in io::stdin().lines() {
                println!("{}", send(&routes, "GET", &name, &key?, "").await?);
            }
        }
    }
    Ok(())
}
