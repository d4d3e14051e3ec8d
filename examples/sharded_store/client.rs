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

/// Sends a request to the owner of its key, until an owner responds.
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
