//! A key-value store whose shards move between workers: the program of `docs/shards.md`, which explains it.
//!
//! Workers serve from memory, and append each write to a file in a directory that they share. Sessions, leases, the
//! handover and the placement are the library's. A store keeps its number of shards: nothing here moves keys between them.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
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
    CloseReason, Grant, OpenShard, Route, Routes, ShardError, ShardInfo, ShardOwner, WorkerHandle,
    WorkerSpec,
};
use quorate::{ControllerSpec, NodeId};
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

/// Files that all workers reach. An append is durable when it returns, and never overlaps another one.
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
        let bytes = storage.read(file, self.end).await?;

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
        let line = format!("\n{}\n", serde_json::to_string(&entry)?);
        storage.append(file, line.into()).await?;
        Ok(self.catch_up(storage, file).await? == Some(entry.epoch))
    }
}

// The worker.

pub(crate) struct Store<S> {
    storage: Arc<S>,
    /// What `prepare` has read.
    prepared: Mutex<BTreeMap<String, Log>>,
}

pub(crate) struct Shard {
    /// The store's name and the index.
    name: String,
    file: String,
    log: Mutex<Log>,
}

impl<S> Store<S> {
    pub(crate) fn new(storage: Arc<S>) -> Store<S> {
        Store { storage, prepared: Mutex::default() }
    }
}

impl<S: Storage> ShardOwner for Store<S> {
    type Shard = Shard;

    async fn prepare(&self, shard: &ShardInfo) -> Result<(), ShardError> {
        let (file, mut log) = (file_of(shard)?, Log::default());
        log.catch_up(&*self.storage, &file).await?;
        self.prepared.lock().await.insert(prepared_key(shard), log);
        Ok(())
    }

    async fn discard(&self, shard: &ShardInfo) {
        self.prepared.lock().await.remove(&prepared_key(shard));
    }

    async fn open(&self, shard: &ShardInfo, grant: Grant) -> Result<Shard, ShardError> {
        let mut log = self.prepared.lock().await.remove(&prepared_key(shard)).unwrap_or_default();
        let (file, epoch) = (file_of(shard)?, grant.epoch().0);

        // The fence comes before the last read, so no earlier owner can add a write that this one misses.
        log.write(&*self.storage, &file, Entry { epoch, key_and_value: None }).await?;
        if log.epoch != epoch {
            return Err("a later owner has opened it".into());
        }

        let name = format!("{} {}", shard.topic(), shard.index());
        println!("opened {name}");
        Ok(Shard { name, file, log: Mutex::new(log) })
    }

    /// Each write is in the file already. A store with a buffer would flush it here.
    async fn close(&self, shard: Shard, reason: CloseReason) -> Result<(), ShardError> {
        if reason == CloseReason::Deleted {
            self.storage.remove(&shard.file).await?;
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

        // The check follows the read, because the process can be frozen between the two.
        match (shard.grant().check(), value) {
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
        let entry = Entry { epoch: shard.grant().epoch().0, key_and_value };

        let mut log = shard.log.lock().await;
        match log.write(&*self.storage, &shard.file, entry).await {
            Ok(true) => Ok("OK".to_owned()),
            Ok(false) => Ok("NOT_OWNER".to_owned()),
            Err(error) => {
                // The memory may differ from the file now, so the shard has to be opened again.
                shard.grant().release(&error);
                Err(error)
            }
        }
    }
}

/// The longest request.
const LINE_BYTES_MAX: u64 = 1 << 20;

async fn serve<S: Storage>(worker: WorkerHandle<Store<S>>, socket: TcpStream) -> io::Result<()> {
    let (mut socket, mut line) = (BufReader::new(socket), String::new());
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
    worker.shard(name, shard).map_err(|_| "NOT_OWNER".to_owned())
}

pub(crate) async fn run_worker(
    spec: WorkerSpec,
    address: &str,
    storage: impl Storage,
) -> anyhow::Result<()> {
    let listener = TcpListener::bind(address).await.with_context(|| address.to_owned())?;
    let spec = spec.with_address(listener.local_addr()?.to_string());
    let mut stop = pin!(stop_signal());
    let worker = tokio::select! {
        worker = spec.start(Store::new(Arc::new(storage))) => worker?,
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
        let (directory, path) = (self.0.clone(), self.0.join(file));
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
            let (mut file, mut bytes) = (File::open(path)?, Vec::new());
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
    socket.lines().next_line().await?.ok_or(io::ErrorKind::UnexpectedEof.into())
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
    },
    /// Runs a worker, which leaves on SIGTERM
    Worker {
        address: String,
        shared_directory: PathBuf,
        /// Keeps serving while no controller responds, so reads can be stale
        #[arg(long)]
        without_lease: bool,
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
        Command::Controller { id, directory, listen } => {
            let mut spec = ControllerSpec::new(NodeId(id), directory, &controllers)?;
            if let Some(address) = listen {
                spec = spec.with_socket(std::net::TcpListener::bind(&address).context(address)?);
            }
            run_controller(spec.with_broker_session_timeout(Duration::from_secs(3))).await?;
        }
        Command::Worker { address, shared_directory, without_lease } => {
            let mut spec = WorkerSpec::new(&controllers)?;
            if without_lease {
                spec = spec.without_lease();
            }
            fs::create_dir_all(&shared_directory)?;
            run_worker(spec, &address, Directory(shared_directory)).await?;
        }

        Command::Create { name, shards } => catalog.call(&Request::Create { name, shards }).await?,
        Command::Move { name, shard, address } => {
            catalog.call(&Request::Move { name, shard, address }).await?
        }
        Command::Delete { name } => catalog.call(&Request::Delete { name }).await?,

        Command::Routes => {
            for route in follow().await?.all() {
                writeln!(io::stdout(), "{} {} {}", route.topic, route.shard(), route.address)?;
            }
        }
        Command::Put { name, key, value } => {
            println!("{}", send(&follow().await?, "PUT", &name, &key, &value).await?)
        }
        Command::Get { name, key } => {
            println!("{}", send(&follow().await?, "GET", &name, &key, "").await?)
        }
    }
    Ok(())
}
