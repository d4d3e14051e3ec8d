//! A lock service on three nodes: `lock_service serve 1 data/1`, and 2 and 3 in other terminals,
//! then `lock_service acquire job alice 60000`. A lock ends when it is released or its time is
//! over.
//!
//! The service is bootstrapped when all three run with empty directories. Later two are enough, and
//! a node whose directory was emptied joins again.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use quorate_service::prelude::*;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Lease {
    owner: String,
    expires_at_ms: i64,
    /// The fencing token. It grows with each lease, so storage can reject writes of earlier owners.
    token: i64,
}

#[derive(Clone, Serialize, Deserialize)]
enum Change {
    Held(String, Lease),
    Freed(String),
}

#[derive(Subcommand, Serialize, Deserialize)]
enum Request {
    /// Acquires or extends a lock
    Acquire { name: String, owner: String, ttl_ms: i64 },
    /// Releases a lock
    Release { name: String, owner: String },
    /// Lists all locks
    List,
}

#[derive(Debug, Serialize, Deserialize)]
enum Response {
    Granted { token: i64 },
    HeldBy(String),
    Released,
    Locks(OrdMap<String, Lease>),
}

struct Locks;

impl StateMachine for Locks {
    type State = OrdMap<String, Lease>;
    type Record = Change;
    type Request = Request;
    type Response = Response;

    fn apply(locks: &mut Self::State, change: &Change) {
        match change {
            Change::Held(name, lease) => {
                locks.insert(name.clone(), lease.clone());
            }
            Change::Freed(name) => {
                locks.remove(name);
            }
        }
    }

    fn snapshot(locks: Self::State) -> impl Iterator<Item = Change> + Send + 'static {
        locks.into_iter().map(|(name, lease)| Change::Held(name, lease))
    }

    fn handle(
        &self,
        changes: &mut Changes<'_, Self>,
        request: &Request,
    ) -> Result<Response, EarlyReturn> {
        match request {
            Request::Acquire { name, owner, ttl_ms } => {
                if let Some(other) = other_owner(changes, name, owner) {
                    return Ok(Response::HeldBy(other));
                }

                let token = changes.next_offset().0;
                let expires_at_ms = changes.now_ms().saturating_add(*ttl_ms);
                let lease = Lease { owner: owner.clone(), expires_at_ms, token };
                changes.push(Change::Held(name.clone(), lease))?;
                Ok(Response::Granted { token })
            }
            Request::Release { name, owner } => {
                if let Some(other) = other_owner(changes, name, owner) {
                    return Ok(Response::HeldBy(other));
                }

                changes.push(Change::Freed(name.clone()))?;
                Ok(Response::Released)
            }
            Request::List => Ok(Response::Locks(changes.state().clone())),
        }
    }

    fn tick_interval(&self) -> Option<Duration> {
        Some(Duration::from_secs(1))
    }

    /// Removes the leases that have expired.
    fn tick(&self, changes: &mut Changes<'_, Self>) -> Result<(), EarlyReturn> {
        for (name, lease) in changes.state().clone() {
            if lease.expires_at_ms <= changes.now_ms() {
                changes.push(Change::Freed(name))?;
            }
        }
        Ok(())
    }
}

/// The owner of a lock, unless that is `requester`. An expired lease does not count, although it
/// stays in the state until the next tick.
fn other_owner(changes: &Changes<'_, Locks>, name: &str, requester: &str) -> Option<String> {
    let lease = changes.state().get(name)?;
    if lease.owner == requester || lease.expires_at_ms <= changes.now_ms() {
        return None;
    }
    Some(lease.owner.clone())
}

#[derive(Parser)]
struct Args {
    /// The addresses at which the nodes 1, 2 and 3 serve clients
    #[arg(long, default_value = "localhost:7001,localhost:7002,localhost:7003")]
    servers: String,
    /// The addresses for traffic between the nodes
    #[arg(long, default_value = "1@localhost:7101,2@localhost:7102,3@localhost:7103")]
    peers: Peers,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs node 1, 2 or 3 with its files in a directory
    Serve {
        id: i32,
        directory: String,
        /// Permits a new service, unless the others have one. Addresses on loopback need no
        /// permission
        #[arg(long)]
        bootstrap: bool,
        /// Lets anybody who reaches this node use it, also beyond loopback
        #[arg(long)]
        open_access: bool,
    },
    #[command(flatten)]
    Request(Request),
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let Args { servers, peers, command } = Args::parse();
    let request = match command {
        Command::Request(request) => request,
        Command::Serve { id, directory, bootstrap, open_access } => {
            let Some((_, address)) = (1..).zip(servers.split(',')).find(|(node, _)| *node == id)
            else {
                anyhow::bail!("--servers has no address for node {id}");
            };

            tracing_subscriber::fmt().init();
            let mode = if bootstrap { StartMode::BootstrapOrJoin } else { StartMode::Auto };
            let mut spec = ServiceSpec::new(Locks, NodeId(id), directory, &peers);
            if open_access {
                spec = spec.with_open_access();
            }
            let locks = spec.with_start_mode(mode).start().await?;
            locks.serve(address).await?;
            return Ok(ExitCode::SUCCESS);
        }
    };

    let client = Client::<Locks>::new(&servers);
    let response = client.submit(request).await?;
    println!("{}", serde_json::to_string(&response)?);

    match response {
        Response::HeldBy(_) => Ok(ExitCode::FAILURE),
        _ => Ok(ExitCode::SUCCESS),
    }
}

#[cfg(test)]
#[path = "tests/unit/lock_simulation.rs"]
mod tests;
