//! The ids, ports and directories of the nodes. They are saved as `cluster.json` in the data
//! directory, so the same cluster can be restarted.

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, bail};
use quorate::FormatOptions;
use quorate_types::{DirectoryId, Endpoint, NodeId, Rng, VersionRange, Voter, VoterSet, WallTime};
use serde_json::{Value, json};

use crate::args::Args;

/// The name of the controllers' listener.
pub const CONTROLLER_LISTENER: &str = "CONTROLLER";
/// The name of the brokers' listener.
pub const BROKER_LISTENER: &str = "PLAINTEXT";
/// The host of all listeners.
pub const HOST: &str = "127.0.0.1";

/// The configuration of a node.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// The node's id.
    pub id: NodeId,
    /// The port; 0 until it is bound for the first time.
    pub port: u16,
    /// The id of the log directory.
    pub directory_id: DirectoryId,
    /// The log directory.
    pub log_dir: PathBuf,
}

impl NodeConfig {
    /// Binds the node's port.
    pub fn bind(&mut self) -> anyhow::Result<TcpListener> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, self.port))
            .with_context(|| format!("cannot listen on {HOST}:{}", self.port))?;
        self.port = listener.local_addr()?.port();
        Ok(listener)
    }

    /// The endpoint of a listener.
    pub fn endpoint(&self, listener: &str) -> Endpoint {
        Endpoint { name: listener.to_owned(), host: HOST.to_owned(), port: self.port }
    }

    /// The host and the port.
    pub fn address(&self) -> String {
        format!("{HOST}:{}", self.port)
    }

    /// The addresses of nodes, separated by commas.
    pub fn join_addresses<'a>(nodes: impl IntoIterator<Item = &'a NodeConfig>) -> String {
        nodes.into_iter().map(NodeConfig::address).collect::<Vec<_>>().join(",")
    }
}

/// The configuration of all nodes.
#[derive(Debug)]
pub struct Layout {
    /// The cluster's id.
    pub cluster_id: String,
    /// The controllers.
    pub controllers: Vec<NodeConfig>,
    /// The brokers.
    pub brokers: Vec<NodeConfig>,
    file: PathBuf,
    is_new: bool,
}

impl Layout {
    /// The cluster of a data directory, or a new one. An existing cluster cannot be started with a
    /// different size or on other ports.
    pub fn open(args: &Args, data_dir: &Path) -> anyhow::Result<Layout> {
        fs::create_dir_all(data_dir)
            .with_context(|| format!("cannot create {}", data_dir.display()))?;

        let file = data_dir.join("cluster.json");
        match fs::read_to_string(&file) {
            Ok(text) => Layout::read(args, data_dir, &file, &text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Layout::create(args, data_dir, &file)
            }
            Err(error) => Err(error).with_context(|| format!("cannot read {}", file.display())),
        }
    }

    fn create(args: &Args, data_dir: &Path, file: &Path) -> anyhow::Result<Layout> {
        let mut rng = Rng::new(getrandom::u64()?);
        let mut node = |kind: &str, index: u16, id: u16| NodeConfig {
            id: NodeId(i32::from(id)),
            port: args.base_port.map_or(0, |base| base.saturating_add(index)),
            directory_id: DirectoryId(rng.uuid()),
            log_dir: data_dir.join(format!("{kind}-{id}")),
        };

        let first_broker = args.controllers + 1;
        let controllers: Vec<NodeConfig> =
            (0..args.controllers).map(|index| node("controller", index, index + 1)).collect();
        let brokers = (0..args.brokers)
            .map(|index| node("broker", args.controllers + index, first_broker + index))
            .collect();

        Ok(Layout {
            cluster_id: rng.uuid().to_string(),
            controllers,
            brokers,
            file: file.to_owned(),
            is_new: true,
        })
    }

    fn read(args: &Args, data_dir: &Path, file: &Path, text: &str) -> anyhow::Result<Layout> {
        let invalid = || {
            format!(
                "{} is damaged or from a later version; use another data directory",
                file.display()
            )
        };
        let value: Value = serde_json::from_str(text).with_context(invalid)?;

        let nodes = |kind: &str| -> anyhow::Result<Vec<NodeConfig>> {
            let items = value[format!("{kind}s")].as_array().with_context(invalid)?;
            let mut nodes = Vec::new();
            for item in items {
                let id = i32::try_from(item["id"].as_i64().with_context(invalid)?)?;
                let port = u16::try_from(item["port"].as_i64().with_context(invalid)?)?;
                let directory = item["directory_id"].as_str().with_context(invalid)?;
                nodes.push(NodeConfig {
                    id: NodeId(id),
                    port,
                    directory_id: DirectoryId(directory.parse()?),
                    log_dir: data_dir.join(format!("{kind}-{id}")),
                });
            }
            Ok(nodes)
        };

        let layout = Layout {
            cluster_id: value["cluster_id"].as_str().with_context(invalid)?.to_owned(),
            controllers: nodes("controller")?,
            brokers: nodes("broker")?,
            file: file.to_owned(),
            is_new: false,
        };

        let controllers = layout.controllers.len();
        let brokers = layout.brokers.len();
        if controllers != usize::from(args.controllers) || brokers != usize::from(args.brokers) {
            bail!(
                "{} holds a cluster of {controllers} controllers and {brokers} brokers; start it with \
                 --controllers {controllers} --brokers {brokers}, or choose another directory",
                data_dir.display()
            );
        }

        // The voters find each other at the addresses in their log.
        let ports = layout.controllers.iter().chain(&layout.brokers).map(|node| node.port);
        if let Some(base) = args.base_port
            && ports.clone().ne((base..=u16::MAX).take(controllers + brokers))
        {
            bail!(
                "{} holds a cluster on the ports {:?}, which cannot change; start it without \
                 --base-port, or choose another directory",
                data_dir.display(),
                ports.collect::<Vec<_>>()
            );
        }
        Ok(layout)
    }

    /// Whether the cluster is new and not saved yet.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Saves the configuration, atomically. All ports must be known.
    pub fn save(&self) -> anyhow::Result<()> {
        let nodes = |nodes: &[NodeConfig]| -> Vec<Value> {
            nodes
                .iter()
                .map(|node| {
                    json!({
                        "id": node.id.0,
                        "port": node.port,
                        "directory_id": node.directory_id.to_string(),
                    })
                })
                .collect()
        };

        let value = json!({
            "cluster_id": self.cluster_id,
            "controllers": nodes(&self.controllers),
            "brokers": nodes(&self.brokers),
        });

        let temporary = self.file.with_extension("tmp");
        fs::write(&temporary, format!("{value:#}\n"))
            .and_then(|()| fs::rename(&temporary, &self.file))
            .with_context(|| format!("cannot write {}", self.file.display()))
    }

    /// The initial voters of the quorum.
    pub fn voters(&self) -> VoterSet {
        self.controllers
            .iter()
            .map(|node| {
                let voter = Voter {
                    directory: Some(node.directory_id),
                    endpoints: vec![node.endpoint(CONTROLLER_LISTENER)],
                    kraft_versions: VersionRange { min: 0, max: 1 },
                };
                (node.id, voter)
            })
            .collect()
    }

    /// Formats the directories that are not formatted yet.
    pub fn format_directories(&self, now: WallTime) -> anyhow::Result<()> {
        let voters = self.voters();
        let controllers = self.controllers.iter().map(|node| (node, Some(voters.clone())));
        let brokers = self.brokers.iter().map(|node| (node, None));

        for (node, initial_voters) in controllers.chain(brokers) {
            let mut options =
                FormatOptions::new(node.log_dir.clone(), self.cluster_id.clone(), node.id);
            options.directory = node.directory_id;
            options.initial_voters = initial_voters;
            options.format(now)?;
        }
        Ok(())
    }
}
