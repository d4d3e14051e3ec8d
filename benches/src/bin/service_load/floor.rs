//! The floor of the load: three processes that do nothing but the syncs and the round trips.
//!
//! The leader sends all bytes that have arrived to both followers, and all three append and sync
//! them. When the leader and the first follower are done, each complete put gets one byte as its
//! response. Nothing is decoded, checked, kept in memory or written to a snapshot, and the client
//! has no timeouts and retries nothing.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};

use crate::{KEY_BYTES, Servers, VALUE_BYTES, free_addresses};

const PUT_BYTES: usize = KEY_BYTES + VALUE_BYTES;

/// The arguments of a server's process.
#[derive(Debug, clap::Args)]
pub struct FloorArgs {
    file: PathBuf,
    listener: String,
    /// Only the leader has them.
    followers: Vec<String>,
}

/// Serves one connection: that of the client, or that of the leader. The response to the leader is
/// a byte for each put too.
pub fn run_server(args: FloorArgs) -> anyhow::Result<()> {
    let mut file = File::create(&args.file)?;
    let listener = TcpListener::bind(&args.listener)?;
    let mut followers: Vec<TcpStream> = args.followers.iter().map(|it| connect(it)).collect();
    if let Some(second) = followers.get(1) {
        let mut responses = second.try_clone()?;
        std::thread::spawn(move || std::io::copy(&mut responses, &mut std::io::sink()));
    }
    let (mut stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;

    let mut buffer = vec![0; 1024 * 1024];
    let mut total_bytes = 0;
    while let received @ 1.. = stream.read(&mut buffer)? {
        for follower in &mut followers {
            follower.write_all(&buffer[..received])?;
        }
        file.write_all(&buffer[..received])?;
        file.sync_data()?;

        let puts = (total_bytes + received) / PUT_BYTES - total_bytes / PUT_BYTES;
        total_bytes += received;
        if let Some(first) = followers.first_mut() {
            first.read_exact(&mut buffer[..puts])?;
        }
        stream.write_all(&buffer[..puts])?;
    }
    Ok(())
}

/// Waits until the server listens.
fn connect(address: &str) -> TcpStream {
    loop {
        match TcpStream::connect(address) {
            Ok(stream) if stream.set_nodelay(true).is_ok() => return stream,
            _ => std::thread::sleep(Duration::from_millis(10)),
        }
    }
}

/// Starts three servers. Returns them and a client of their leader.
pub async fn start(directory: &Path) -> anyhow::Result<(Servers, FloorClient)> {
    let (addresses, _) = free_addresses()?;
    let mut servers = Servers::default();
    for (index, address) in addresses.iter().enumerate() {
        let followers = if index == 0 { &addresses[1..] } else { &[] };
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("floor").arg(directory.join(index.to_string())).arg(address).args(followers);
        servers.0.push(command.spawn().context("cannot start a server")?);
    }

    let stream = loop {
        match tokio::net::TcpStream::connect(&addresses[0]).await {
            Ok(stream) => break stream,
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    };
    stream.set_nodelay(true)?;
    let (puts, queue) = mpsc::unbounded_channel();
    tokio::spawn(run_connection(stream, queue));
    Ok((servers, FloorClient(puts)))
}

/// A key with its value, and the receiver of the response.
type QueuedPut = (String, oneshot::Sender<()>);

/// Clones share the connection.
#[derive(Clone)]
pub struct FloorClient(mpsc::UnboundedSender<QueuedPut>);

impl FloorClient {
    pub async fn put(&self, key: String, value: &str) -> anyhow::Result<()> {
        let (to, response) = oneshot::channel();
        // If the connection is closed, `to` is dropped.
        let _ = self.0.send((key + value, to));
        response.await.context("the leader has closed the connection")
    }
}

async fn run_connection(
    mut stream: tokio::net::TcpStream,
    mut queue: mpsc::UnboundedReceiver<QueuedPut>,
) -> anyhow::Result<()> {
    let mut pending = VecDeque::new();
    let mut responses = [0; 4096];
    loop {
        tokio::select! {
            first = queue.recv() => {
                // Other tasks may be about to add their puts.
                tokio::task::yield_now().await;
                let (mut bytes, to) = first.context("the client is dropped")?;
                pending.push_back(to);
                while let Ok((put, to)) = queue.try_recv() {
                    bytes += &put;
                    pending.push_back(to);
                }
                stream.write_all(bytes.as_bytes()).await?;
            }
            count = stream.read(&mut responses) => {
                let count = count?;
                ensure!(count > 0, "the leader has closed the connection");
                for to in pending.drain(..count) {
                    let _ = to.send(());
                }
            }
        }
    }
}
