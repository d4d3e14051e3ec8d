//! The transport: JSON over TCP, with one connection for each request.
//!
//! Each node writes its address to a file in its directory, where the other nodes look it up.

use std::collections::BTreeSet;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};
use std::{fs, thread};

use quorate_raft::{OutboundId, RaftInput, RpcError, rpc};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::disk::Payload;

/// Without a limit, a peer could make this node allocate any amount of memory.
pub const MAX_MESSAGE_BYTES: u32 = 1024 * 1024;

#[derive(Serialize, Deserialize)]
pub enum Request {
    Raft(rpc::Request),
    /// Adds a number to the replicated set. A retry does no harm.
    Insert(u64),
    Status,
}

#[derive(Serialize, Deserialize)]
pub enum Response {
    Raft(rpc::PeerResponse<Payload>),
    Inserted,
    Status(Status),
}

#[derive(Serialize, Deserialize)]
pub struct Status {
    pub numbers: BTreeSet<u64>,
    /// How many chunks of snapshots this process has received.
    pub fetched_chunks: usize,
}

/// What the network's threads pass to the node.
pub enum Event {
    /// Dropping the sender closes the connection, so that the caller tries again.
    Request(Request, Sender<Response>),
    Raft(RaftInput<Payload>),
}

/// A request that Raft has sent.
pub struct Outbound {
    pub call: OutboundId,
    pub body: rpc::Request,
    pub deadline: Instant,
}

/// Accepts requests in the background.
pub fn listen(directory: &Path, events: Sender<Event>) -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    fs::write(directory.join("address"), listener.local_addr()?.to_string())?;

    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let events = events.clone();
            thread::spawn(move || serve(&stream, &events));
        }
    });
    Ok(())
}

fn serve(stream: &TcpStream, events: &Sender<Event>) -> anyhow::Result<()> {
    let (responder, response) = channel();
    events.send(Event::Request(read_message(stream)?, responder))?;
    Ok(write_message(stream, &response.recv()?)?)
}

/// Starts a thread that sends requests to one peer in order, and completes each exactly once.
pub fn connect(peer_directory: PathBuf, events: Sender<Event>) -> Sender<Outbound> {
    let (sender, requests) = channel();
    thread::spawn(move || {
        for Outbound { call, body, deadline } in requests {
            let timeout = deadline.saturating_duration_since(Instant::now());
            let result = match send(&peer_directory, &Request::Raft(body), timeout) {
                Ok(Response::Raft(response)) => Ok(response),
                Ok(_) => Err(RpcError::Malformed),
                Err(_) if Instant::now() >= deadline => Err(RpcError::TimedOut),
                Err(_) => Err(RpcError::Disconnected),
            };
            if events.send(Event::Raft(RaftInput::Response { call, result })).is_err() {
                return;
            }
        }
    });
    sender
}

/// Sends a request to the node with this directory, and waits for the response.
pub fn send(directory: &Path, request: &Request, timeout: Duration) -> io::Result<Response> {
    let address = fs::read_to_string(directory.join("address"))?;
    let address = address.parse().map_err(|_| ErrorKind::AddrNotAvailable)?;
    let stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;

    write_message(&stream, request)?;
    read_message(&stream)
}

/// The end of the stream marks the end of the message.
fn write_message(mut stream: &TcpStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(message)?)?;
    stream.shutdown(Shutdown::Write)
}

fn read_message<T: DeserializeOwned>(stream: &TcpStream) -> io::Result<T> {
    Ok(serde_json::from_reader(BufReader::new(stream.take(MAX_MESSAGE_BYTES.into())))?)
}
