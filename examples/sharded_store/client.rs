//! The client: it finds the owner of a key, and retries while the shard moves.

use std::io::{self, ErrorKind};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate::client::Client;
use quorate::routing::{Route, Routes};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Loads the routes. That can take long on a slow link, so this function keeps waiting as long as
/// an active controller responds.
pub(super) async fn follow(controllers: &str) -> anyhow::Result<Routes> {
    let mut loading = pin!(Routes::follow(controllers));
    loop {
        if let Ok(routes) = timeout(REQUEST_TIMEOUT, &mut loading).await {
            return Ok(routes?);
        }

        let client = Client::connect(controllers).await.context("no controller has responded")?;
        let cluster_id = client.cluster_id().context("the controllers have formed no cluster")?;
        let end = client.committed_metadata_end(cluster_id, Duration::ZERO).await;
        end.context("no active controller has responded")?;
        tracing::info!("the routes are still loading");
    }
}

/// Sends a request to the owner of its key, until an owner responds. A write fails instead if its
/// outcome is unknown.
pub(super) async fn send(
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
        let topic = routes.owner_of_hash(name, hash.into()).await?.shard().topic_id;
        loop {
            let route = routes.owner_of_hash(name, hash.into()).await?;
            if verb == "PUT" && route.shard().topic_id != topic {
                bail!("the store was deleted and created again meanwhile");
            }

            let line = format!("{verb} {name} {} {key} {value}\n", route.shard());
            if let Some(response) = send_once(&route, &line, verb == "PUT").await? {
                return Ok(response);
            }
            routes.wait_before_retry(&route).await;
        }
    };
    timeout(REQUEST_TIMEOUT, attempts).await.context("no worker has responded")?
}

/// Returns `None` if the request can be sent again.
async fn send_once(route: &Route, line: &str, is_write: bool) -> anyhow::Result<Option<String>> {
    let Ok(Ok(socket)) = timeout(ATTEMPT_TIMEOUT, TcpStream::connect(&route.address)).await else {
        return Ok(None);
    };

    let limit = if is_write { WRITE_TIMEOUT } else { ATTEMPT_TIMEOUT };
    match timeout(limit, exchange(socket, line)).await {
        Ok(Ok(response)) if response.starts_with("ERROR") => bail!(response),
        Ok(Ok(response)) => Ok(Some(response).filter(|response| response != "NOT_OWNER")),
        // The worker may have stored the value. A second attempt could then overwrite what another
        // client has written since.
        _ if is_write => {
            bail!("the worker has not responded, so the value may or may not be stored")
        }
        _ => Ok(None),
    }
}

async fn exchange(socket: TcpStream, line: &str) -> io::Result<String> {
    let mut socket = BufReader::new(socket);
    socket.write_all(line.as_bytes()).await?;
    socket.lines().next_line().await?.ok_or(ErrorKind::UnexpectedEof.into())
}
