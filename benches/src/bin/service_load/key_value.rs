//! A key-value service as docs/service.md recommends it, and its three processes.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use quorate_service::prelude::*;

use crate::{Servers, free_addresses};

pub struct KeyValue;

#[derive(Clone, Serialize, Deserialize)]
pub struct Put {
    pub key: String,
    pub value: String,
}

impl StateMachine for KeyValue {
    type State = OrdMap<String, String>;
    type Record = Put;
    type Request = Put;
    type Response = ();

    fn apply(values: &mut Self::State, put: &Put) {
        values.insert(put.key.clone(), put.value.clone());
    }

    fn snapshot(values: Self::State) -> impl Iterator<Item = Put> + Send + 'static {
        values.into_iter().map(|(key, value)| Put { key, value })
    }

    fn handle(&self, changes: &mut Changes<'_, Self>, put: &Put) -> Result<(), EarlyReturn> {
        changes.push(put.clone())
    }
}

/// The arguments of a node's process.
#[derive(Debug, clap::Args)]
pub struct NodeArgs {
    id: i32,
    directory: PathBuf,
    peers: Peers,
    listener: String,
}

pub async fn run_node(args: NodeArgs) -> anyhow::Result<()> {
    let service = ServiceSpec::new(KeyValue, NodeId(args.id), args.directory, &args.peers)
        .with_start_mode(quorate_service::StartMode::BootstrapOrJoin)
        .with_open_access()
        .start()
        .await?;
    Ok(service.serve(&args.listener).await?)
}

/// Starts three nodes. Returns them and a client, which is not told the leader.
pub fn start(directory: &Path) -> anyhow::Result<(Servers, Client<KeyValue>)> {
    let (peers, listeners) = free_addresses()?;
    let peers = (1..).zip(peers).map(|(id, address)| format!("{id}@{address}"));
    let peers = peers.collect::<Vec<_>>().join(",");

    let mut servers = Servers::default();
    for (id, listener) in (1..).zip(&listeners) {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["node", &id.to_string()]).arg(directory.join(id.to_string()));
        servers.0.push(command.args([&peers, listener]).spawn().context("cannot start a node")?);
    }
    Ok((servers, Client::new(&listeners.join(","))))
}
