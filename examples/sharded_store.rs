//! A key-value store whose shards move between workers: the program of `docs/shards.md`, which explains it.
//!
//! Workers serve from memory, and append each write to a file in a directory that they share. Sessions, leases, the
//! handover and the placement are the library's. A store keeps its number of shards: nothing here moves keys between them.
//!
//! While the controllers are down, a worker confirms with the file that it still owns a shard, and keeps serving.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Parser, Subcommand};
use quorate::manager::{
    ApiError, ErrorCode, Manager, ManagerClient, Plugins, Table, TopicSpec, Tx,
};
use quorate::shards::{
    CloseReason, ConfirmError, Grant, OpenShard, Route, Routes, ShardError, ShardInfo, ShardOwner,
    WorkerHandle, WorkerSpec,
};
use quorate::{ControllerSpec, NodeId, StartMode};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

// The control plane.

/// The prefix of each store's files, by the store's name.
const FILE_PREFIXES: Table<String, String> = Table::new("file-prefixes");

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Create { name: String, shards: i32 },
    Move { name: String, shard: i32, address: String },
    Delete { name: String },
}

pub(crate) struct Catalog;

impl Manager for Catalog {
    type Request = Request;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, request: Request) -> Result<(), ApiError> {
        match request {
            Request::Create { name, shards } => create_store(tx, &name, shards),
            Request::Move { name, shard, address } => {
                let image = tx.image().clone();
                let mut active = image.brokers().filter(|it| it.is_active()).map(|it| it.id);
                match active.find(|id| image.worker(*id).is_some_and(|it| it.address == address)) {
                    Some(worker) => tx.move_shard(&name, shard, worker),
                    None => Err(ApiError::new(ErrorCode::InvalidRequest, "no worker is there")),
                }
            }
            // The client has retried its request.
            Request::Delete { name } if tx.image().topics().by_name(&name).is_none() => Ok(()),
            Request::Delete { name } => tx.delete_topic(&name),
        }
    }
}

fn create_store(tx: &mut Tx<'_>, name: &str, shards: i32) -> Result<(), ApiError> {
    // The client has retried its request.
    if let Some(topic) = tx.image().topics().by_name(name)
        && topic.partition_count() == shards as usize
    {
        return Ok(());
    }

    // A name can be used again, so the files have the id too.
    let id = tx.create_topic(&TopicSpec::single_owner(name, shards))?;
    tx.put_for_topic(FILE_PREFIXES, id, &name.to_owned(), &format!("{name:.100}-{id}"))
}

// The data.

/// Files that all workers reach. An append is durable when it returns, and never overlaps another one. A read uses
/// no cache, and fails with `NotFound` if there is no such file.
pub(crate) trait Storage: Send + Sync + 'static {
    fn append(&self, file: &str, bytes: Vec<u8>) -> impl Future<Output = io::Result<()>> + Send;
    fn read(&self, file: &str, from: usize) -> impl Future<Output = io::Result<Vec<u8>>> + Send;
    fn remove(&self, file: &str) -> impl Future<Output = io::Result<()>> + Send;
}

/// A line in the file of a shard. An owner begins with one that has no key.
#[derive(Serialize, Deserialize)]
struct Entry {
    epoch: i32,
    key_and_value: Option<(String, String)>,
}

impl Entry {
    fn to_line(&self) -> io::Result<String> {
        Ok(format!("\n{}\n", serde_json::to_string(self)?))
    }
}

/// A shard's file in memory.
#[derive(Default)]
struct Log {
    end: usize,
    /// The largest epoch in the file.
    epoch: i32,
    values: BTreeMap<String, String>,
}

impl Log {
    /// Applies the new entries of the file, and returns the epoch of the first one that counts.
    async fn catch_up(&mut self, storage: &impl Storage, file: &str) -> io::Result<Option<i32>> {
        // The last known byte is read again, because a file that has lost its end must not look unchanged.
        let bytes = storage.read(file, self.end.saturating_sub(1)).await?;
        let known: &[u8] = if self.end == 0 { b"" } else { b"\n" };
        let Some(bytes) = bytes.strip_prefix(known) else {
            return Err(io::Error::new(ErrorKind::NotFound, format!("{file} was shortened")));
        };

        let mut first_epoch = None;
        for line in bytes.split_inclusive(|byte| *byte == b'\n').filter(|it| it.ends_with(b"\n")) {
            self.end += line.len();
            // A worker that is killed can leave a part of a line. It has not acknowledged that write.
            let Ok(entry) = serde_json::from_slice::<Entry>(line) else { continue };

            // This is the fence: an entry that follows one of a later owner does not count.
            if entry.epoch >= self.epoch {
                first_epoch.get_or_insert(entry.epoch);
                self.epoch = entry.epoch;
                self.values.extend(entry.key_and_value);
            }
        }
        Ok(first_epoch)
    }

    /// Appends an entry, and reads it back. Returns whether it is the first new one that counts.
    async fn write(
        &mut self,
        storage: &impl Storage,
        file: &str,
        entry: Entry,
    ) -> io::Result<bool> {
        storage.append(file, entry.to_line()?.into()).await?;
        Ok(self.catch_up(storage, file).await? == Some(entry.epoch))
    }
}

// The worker.

/// How long a worker without a lease waits for the storage to confirm it.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// Variants of a worker, to try what each costs.
#[derive(Default, clap::Args)]
pub(crate) struct StoreOptions {
    /// Acknowledges writes from memory, and flushes them when a shard closes. A crash loses them, and a lease is required
    #[arg(long)]
    pub(crate) buffer_writes: bool,
    /// Responds without checking that it still owns the shard, so reads can be stale
    #[arg(long)]
    pub(crate) without_confirmation: bool,
    /// Makes each warm-up this much slower
    #[arg(long, default_value_t = 0)]
    pub(crate) prepare_seconds: u64,
}

pub(crate) struct Store<S> {
    storage: Arc<S>,
    options: StoreOptions,
    /// What `prepare` has read.
    prepared: Mutex<BTreeMap<String, Log>>,
}

pub(crate) struct Shard {
    /// The store's name and the index.
    name: String,
    file: String,
    epoch: i32,
    log: Mutex<Log>,
    /// The lines that `close` has to append.
    buffer: Mutex<String>,
}

impl Shard {
    /// The file that outlives a deletion, with the epoch of the owner that has deleted the shard.
    fn tombstone(&self) -> String {
        format!("{}.deleted", self.file)
    }
}

impl<S> Store<S> {
    pub(crate) fn new(storage: Arc<S>, options: StoreOptions) -> Store<S> {
        Store { storage, options, prepared: Mutex::default() }
    }
}

impl<S: Storage> ShardOwner for Store<S> {
    type Shard = Shard;

    async fn prepare(&self, shard: &ShardInfo) -> Result<(), ShardError> {
        tokio::time::sleep(Duration::from_secs(self.options.prepare_seconds)).await;

        let file = file_of(shard)?;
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
        let file = file_of(shard)?;
        let epoch = grant.epoch().0;

        // `write` appends the fence, and then reads the file to its end. The new owner therefore sees
        // every write that an earlier owner made before the fence.
        log.write(&*self.storage, &file, Entry { epoch, key_and_value: None }).await?;
        if log.epoch != epoch {
            return Err("a later owner has opened it".into());
        }

        let name = format!("{} {}", shard.topic(), shard.index());
        println!("opened {name}");
        Ok(Shard { name, file, epoch, log: Mutex::new(log), buffer: Mutex::default() })
    }

    async fn close(&self, shard: Shard, reason: CloseReason) -> Result<(), ShardError> {
        let buffer = std::mem::take(&mut *shard.buffer.lock().await);
        if reason == CloseReason::Deleted {
            // The fence disappears with the file, so the tombstone takes its place first.
            let fence = Entry { epoch: shard.epoch, key_and_value: None };
            self.storage.append(&shard.tombstone(), fence.to_line()?.into()).await?;
            self.storage.remove(&shard.file).await?;
        } else if !buffer.is_empty() {
            self.storage.append(&shard.file, buffer.into()).await?;
        }
        println!("closed {}", shard.name);
        Ok(())
    }
}

fn file_of(shard: &ShardInfo) -> Result<String, ShardError> {
    // A topic that was not created by the manager has no entry.
    let prefix = FILE_PREFIXES.get(shard.image(), shard.topic())?;
    Ok(format!("{}-{}", prefix.unwrap_or_else(|| shard.topic_id().to_string()), shard.index()))
}

fn prepared_key(shard: &ShardInfo) -> String {
    format!("{}-{}", shard.topic_id(), shard.index())
}

impl<S: Storage> Store<S> {
    /// Returns the response. `NOT_OWNER` means that the client has to ask the new owner.
    pub(crate) async fn get(&self, shard: &OpenShard<Shard>, key: &str) -> String {
        let value = shard.log.lock().await.values.get(key).cloned();

        // The confirmation follows the read, because the process can be frozen between the two. "None" needs it too.
        match (self.confirm(shard).await, value) {
            (Err(_), _) => "NOT_OWNER".to_owned(),
            (Ok(()), Some(value)) => format!("VALUE {value}"),
            (Ok(()), None) => "NONE".to_owned(),
        }
    }

    /// Returns the response. After an error it is not known whether the write has happened.
    pub(crate) async fn put(
        &self,
        shard: &OpenShard<Shard>,
        key: &str,
        value: &str,
    ) -> io::Result<String> {
        let key_and_value = Some((key.to_owned(), value.to_owned()));
        let entry = Entry { epoch: shard.epoch, key_and_value };

        // Only now can the write still be refused. It would also create a deleted file again.
        if self.confirm(shard).await.is_err() {
            return Ok("NOT_OWNER".to_owned());
        }

        let mut log = shard.log.lock().await;
        if self.options.buffer_writes {
            shard.buffer.lock().await.push_str(&entry.to_line()?);
            log.values.extend(entry.key_and_value);
            return Ok("OK".to_owned());
        }
        let written = log.write(&*self.storage, &shard.file, entry).await;
        drop(log);

        match written {
            Ok(true) => {
                // The write is in the file, and a next owner may have read it. So a failure is no refusal.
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

    /// Checks that no other worker has served the shard yet: by the lease, or else with the storage.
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

        // A deletion writes the tombstone first. If there is none now, the file above was not one that a late append has
        // created again.
        let mut tombstone = Log::default();
        match tombstone.catch_up(&*self.storage, &shard.tombstone()).await {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(tombstone.epoch <= shard.epoch),
        }
    }
}

/// The longest request.
const LINE_BYTES_MAX: u64 = 1 << 20;

async fn serve<S: Storage>(worker: WorkerHandle<Store<S>>, socket: TcpStream) -> io::Result<()> {
    let mut socket = BufReader::new(socket);
    let mut line = String::new();
    while (&mut socket).take(LINE_BYTES_MAX).read_line(&mut line).await? > 0 && line.ends_with('\n')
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

/// `shard` is the text of the client's `route.shard()`. The error is the response.
fn find_shard<S: Storage>(
    worker: &WorkerHandle<Store<S>>,
    name: &str,
    shard: &str,
) -> Result<OpenShard<Shard>, String> {
    let shard = shard.parse().map_err(|error| format!("ERROR {error}"))?;
    worker.unconfirmed_shard(name, shard).map_err(|_| "NOT_OWNER".to_owned())
}

pub(crate) async fn run_worker(
    spec: WorkerSpec,
    address: &str,
    storage: impl Storage,
    options: StoreOptions,
) -> anyhow::Result<()> {
    let listener = TcpListener::bind(address).await.with_context(|| address.to_owned())?;
    let spec = spec.with_address(listener.local_addr()?.to_string());
    let mut stop = pin!(stop_signal());
    let worker = tokio::select! {
        worker = spec.start(Store::new(Arc::new(storage), options)) => worker?,
        stop = &mut stop => return stop,
    };

    // It keeps serving while it leaves.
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

/// A directory of a local file system, where appends of several processes do not overlap.
pub(crate) struct Directory(pub(crate) PathBuf);

impl Storage for Directory {
    async fn append(&self, file: &str, bytes: Vec<u8>) -> io::Result<()> {
        let directory = self.0.clone();
        let path = self.0.join(file);
        let append = move || {
            let mut file = OpenOptions::new().create(true).append(true).open(path)?;
            if file.metadata()?.len() == 0 {
                File::open(directory)?.sync_all()?;
            }
            file.write_all(&bytes)?;
            file.sync_data()
        };
        spawn_blocking(append).await?
    }

    async fn read(&self, file: &str, from: usize) -> io::Result<Vec<u8>> {
        let path = self.0.join(file);
        let read = move || {
            let mut file = File::open(path)?;
            let mut bytes = Vec::new();
            file.seek(SeekFrom::Start(from as u64))?;
            file.read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        spawn_blocking(read).await?
    }

    async fn remove(&self, file: &str) -> io::Result<()> {
        let path = self.0.join(file);
        spawn_blocking(move || fs::remove_file(path)).await?
    }
}

// The client.

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a request to the owner of its key, until an owner responds.
async fn send(
    routes: &Routes,
    verb: &str,
    name: &str,
    key: &str,
    value: &str,
) -> anyhow::Result<String> {
    if key.is_empty() || key.contains(char::is_whitespace) || value.contains('\n') {
        bail!("a key is one word, and a value is one line");
    }
    let hash = key.bytes().fold(0u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));

    let attempts = async {
        loop {
            let route = routes.owner_of_hash(name, hash.into()).await?;
            let line = format!("{verb} {name} {} {key} {value}\n", route.shard());
            match timeout(ATTEMPT_TIMEOUT, send_once(&route, &line)).await {
                Ok(Ok(response)) if response.starts_with("ERROR") => bail!(response),
                Ok(Ok(response)) if response != "NOT_OWNER" => return Ok(response),
                _ => routes.wait_before_retry(&route).await,
            }
        }
    };
    timeout(REQUEST_TIMEOUT, attempts).await.context("no worker has responded")?
}

async fn send_once(route: &Route, line: &str) -> io::Result<String> {
    let mut socket = BufReader::new(TcpStream::connect(&route.address).await?);
    socket.write_all(line.as_bytes()).await?;
    socket.lines().next_line().await?.ok_or(ErrorKind::UnexpectedEof.into())
}

// The commands.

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
        id: i32,
        directory: PathBuf,
        /// Listens here instead of at its address in --controllers, for example behind a proxy
        #[arg(long)]
        listen: Option<String>,
        /// Bootstraps a cluster with one controller. Give it only at the first start
        #[arg(long)]
        standalone: bool,
    },
    /// Runs a worker, which leaves on SIGTERM
    Worker {
        address: String,
        shared_directory: PathBuf,
        #[command(flatten)]
        options: StoreOptions,
    },
    /// Creates a store
    Create { name: String, shards: i32 },
    /// Moves a shard to the worker at an address
    Move { name: String, shard: i32, address: String },
    /// Deletes a store with its files
    Delete { name: String },
    /// Prints NAME SHARD ADDRESS for each open shard; SHARD is INDEX/SHARD_COUNT/TOPIC_ID, as in a request
    Routes,
    /// Sets the value of a key
    Put { name: String, key: String, value: String },
    /// Prints VALUE and the value of a key, or NONE
    Get { name: String, key: String },
    /// Does the same for each line of the standard input, and keeps its routes while the controllers are down
    GetLines { name: String },
}

pub(crate) async fn run_controller(spec: ControllerSpec) -> anyhow::Result<()> {
    let controller = spec.with_plugins(Plugins::default().with_manager(Catalog)).start().await?;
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
    let follow = async || {
        let routes = timeout(REQUEST_TIMEOUT, Routes::follow(&controllers)).await;
        anyhow::Ok(routes.context("no controller has responded")??)
    };

    match command {
        Command::Controller { id, directory, listen, standalone } => {
            let mut spec = ControllerSpec::new(NodeId(id), directory, &controllers)?;
            if standalone {
                spec = spec.with_start_mode(StartMode::Standalone);
            }
            if let Some(address) = listen {
                spec = spec.with_socket(std::net::TcpListener::bind(&address).context(address)?);
            }
            run_controller(spec.with_broker_session_timeout(Duration::from_secs(3))).await?;
        }
        Command::Worker { address, shared_directory, options } => {
            let spec = WorkerSpec::new(&controllers)?;
            fs::create_dir_all(&shared_directory)?;
            run_worker(spec, &address, Directory(shared_directory), options).await?;
        }

        Command::Create { name, shards } => catalog.call(&Request::Create { name, shards }).await?,
        Command::Move { name, shard, address } => {
            catalog.call(&Request::Move { name, shard, address }).await?
        }
        Command::Delete { name } => catalog.call(&Request::Delete { name }).await?,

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
