//! The data node's server, and its protocol: one line of JSON for a request, and one for the
//! response.

use std::time::Duration;

use anyhow::ensure;
use quorate::metadata::PartitionId;
use quorate::store::{Entry, Freshness, States, StoreError, Token, WriteId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::accounts::{Accounts, Reply, Transfer};

const MAX_LINE_BYTES: u64 = 32 << 20;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
pub enum Request {
    Transfer(WriteId, Transfer),
    Balance(Freshness, String),
    Next(Option<Token>),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Response {
    Transferred(Reply),
    Balance(Option<Token>, u64),
    Entries(Vec<Entry>),
}

pub async fn accept(listener: TcpListener, states: States<Accounts>) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => drop(tokio::spawn(serve(socket, states.clone()))),
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}");
                sleep(Duration::from_millis(250)).await;
            }
        }
    }
}

async fn serve(socket: TcpStream, states: States<Accounts>) -> anyhow::Result<()> {
    let mut socket = BufReader::new(socket);
    loop {
        let (partition, request) = timeout(IDLE_TIMEOUT, receive(&mut socket)).await??;
        let response = handle(&states, partition, request).await;
        timeout(IDLE_TIMEOUT, send(&mut socket, &response)).await??;
    }
}

async fn handle(
    states: &States<Accounts>,
    partition: PartitionId,
    request: Request,
) -> Result<Response, StoreError> {
    match request {
        Request::Transfer(id, transfer) => {
            let command =
                serde_json::to_vec(&transfer).expect("a transfer has only text and numbers");
            let (_, reply) = states.submit(partition, id, command).await?;
            Ok(Response::Transferred(serde_json::from_slice(&reply).expect("the state wrote it")))
        }
        Request::Balance(freshness, account) => {
            let read = move |accounts: &Accounts| accounts.balance(&account);
            let (token, balance) = states.read(partition, freshness, read).await?;
            Ok(Response::Balance(token, balance))
        }
        Request::Next(after) => Ok(Response::Entries(states.next(partition, after).await?)),
    }
}

/// Sends a request once. A real client would keep its connection.
pub async fn call_node(
    address: &str,
    partition: PartitionId,
    request: &Request,
) -> anyhow::Result<Result<Response, StoreError>> {
    let mut socket = BufReader::new(TcpStream::connect(address).await?);
    send(&mut socket, &(partition, request)).await?;
    receive(&mut socket).await
}

async fn send(socket: &mut BufReader<TcpStream>, message: &impl Serialize) -> anyhow::Result<()> {
    let line = serde_json::to_string(message)? + "\n";
    Ok(socket.write_all(line.as_bytes()).await?)
}

async fn receive<T: DeserializeOwned>(socket: &mut BufReader<TcpStream>) -> anyhow::Result<T> {
    let mut line = String::new();
    socket.take(MAX_LINE_BYTES).read_line(&mut line).await?;
    ensure!(line.ends_with('\n'), "the connection has ended, or a line is too long");
    Ok(serde_json::from_str(&line)?)
}
