//! Checks a store's settings and directories, and starts its broker and its thread.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_metadata::__private::store_settings;
use quorate_metadata::balancing::broker_resource;
#[cfg(feature = "http")]
use quorate_runtime::http::HttpServer;
use quorate_runtime::tls::ClientTls;
use quorate_runtime::{DirectoryError, PeerStream, SocketOptions, StartError, bind_listener};
use quorate_storage::vfs::{OsVfs, Vfs};
use quorate_storage::{StorageError, file_names};
use quorate_store::{STATES_MARKER, StateConfig, StoreStorage, is_log_file};
use quorate_types::{Address, NodeId};
use tokio::sync::{Semaphore, mpsc};

use super::connections::Connections;
use super::event_loop::StoreThread;
use super::scratch::SCRATCH;
use super::{MAX_REQUEST_MEMORY, Store};
use crate::box_future::BoxFuture;
use crate::nodes::run_blocking;
use crate::{BrokerSpec, RunningBroker};

/// The [label](BrokerSpec::with_label) under which a node advertises its address for the other
/// nodes.
pub const PEERS_LABEL: &str = store_settings::PEERS_LABEL;

/// What a [`Store`] needs beyond the settings of its broker.
#[derive(Debug, Clone)]
#[must_use]
pub struct StoreConfig {
    peers: Address,
    listen: Option<Address>,
    has_open_access: bool,
    capacity: Option<u64>,
    #[cfg(feature = "http")]
    http: Option<HttpServer>,
}

impl StoreConfig {
    /// The node listens for the other nodes at `host:port`, and advertises that address. If the
    /// port is 0, the system chooses one. Your clients never connect there.
    ///
    /// If the broker [presents a certificate](BrokerSpec::with_client_security) to the controllers,
    /// the nodes use that certificate for mutual TLS. Each then requires that the other one has
    /// Write on the topic `quorate:broker:ID`. Without a certificate, the address must be on
    /// loopback, unless you allow [open access](Self::with_open_access).
    ///
    /// # Errors
    /// If the address is invalid, or is a wildcard such as `0.0.0.0:7000`.
    pub fn new(peers: &str) -> Result<StoreConfig, StartError> {
        let address = Address::parse_listener(peers).map_err(StartError::invalid_config)?;
        if address.host.is_empty() || Address::is_wildcard(&address.host) {
            return Err(StartError::invalid_config(format!(
                "{peers} is a wildcard; use the host at which the other nodes reach this node, and \
                 StoreConfig::with_listen_address for all interfaces"
            )));
        }

        Ok(StoreConfig {
            peers: address,
            listen: None,
            has_open_access: false,
            capacity: None,
            #[cfg(feature = "http")]
            http: None,
        })
    }

    /// Listens at another address than the advertised one, for example in a container.
    ///
    /// # Errors
    /// If the address is invalid.
    pub fn with_listen_address(mut self, address: &str) -> Result<StoreConfig, StartError> {
        self.listen = Some(Address::parse_listener(address).map_err(StartError::invalid_config)?);
        Ok(self)
    }

    /// Allows a listener beyond loopback without TLS. Anybody who reaches it can then read all
    /// entries and states, and make the leader commit entries that no follower has.
    pub fn with_open_access(mut self) -> StoreConfig {
        self.has_open_access = true;
        self
    }

    /// Limits each log directory to so many bytes. Nodes that share a disk need a capacity, or all
    /// would count on the same free bytes.
    pub fn with_capacity(mut self, bytes: u64) -> StoreConfig {
        self.capacity = Some(bytes);
        self
    }

    /// Serves `/livez`, `/readyz` and `/metrics`, with the lag of each replica. This method needs
    /// the feature `http`.
    #[cfg(feature = "http")]
    pub fn with_http_server(mut self, server: HttpServer) -> StoreConfig {
        self.http = Some(server);
        self
    }

    /// Returns the socket, and the address to advertise.
    fn bind(&self, has_tls: bool) -> Result<(TcpListener, Address), StartError> {
        let address = self.listen.as_ref().unwrap_or(&self.peers);
        let socket = bind_listener(address, SocketOptions::default())
            .map_err(|error| StartError::Listen { address: address.clone(), error })?;

        let local = socket.local_addr()?;
        if !has_tls && !self.has_open_access && !local.ip().to_canonical().is_loopback() {
            return Err(StartError::invalid_config(format!(
                "the node has no certificate, so anybody who reaches {address} could read the store \
                 and make it lose writes; pass one to BrokerSpec::with_client_security, or, if only \
                 trusted machines reach the port, call StoreConfig::with_open_access"
            )));
        }

        let port = if self.peers.port == 0 { local.port() } else { self.peers.port };
        Ok((socket, Address::new(self.peers.host.clone(), port)))
    }
}

impl Store {
    /// Starts a broker whose replicas the store hosts, and returns when the node may lead. The call
    /// waits as [`BrokerSpec::start`] does.
    ///
    /// The store stops with the broker. Keep serving your clients until
    /// [`shutdown`](RunningBroker::shutdown) returns, which first moves the leaderships away.
    ///
    /// # Errors
    /// As [`BrokerSpec::start`]. Also if `spec` has a storage, if the address for the other nodes
    /// cannot be used, if a log directory has states or files that this release does not know, or
    /// if `spec` has [defaults](BrokerSpec::topic_defaults) that a store does not obey. Nothing is
    /// registered or changed then.
    pub async fn start(
        spec: BrokerSpec,
        config: StoreConfig,
    ) -> Result<(Store, RunningBroker), StartError> {
        start_boxed(spec, config, None).await
    }
}

pub(super) fn start_boxed(
    mut spec: BrokerSpec,
    config: StoreConfig,
    states: Option<StateConfig>,
) -> BoxFuture<'static, Result<(Store, RunningBroker), StartError>> {
    Box::pin(async move {
        if spec.storage.is_some() {
            let reason = "a store is its broker's storage; remove BrokerSpec::with_storage";
            return Err(StartError::invalid_config(reason));
        }
        if config.capacity == Some(0) {
            return Err(StartError::invalid_config("StoreConfig::with_capacity must not be 0"));
        }
        check_topic_defaults(&spec.topic_defaults)?;
        let tls = peer_tls(&spec)?;

        let directories = spec.log_dirs.clone();
        let metadata = spec.metadata_log_dir.clone();
        let (has_tls, has_states, bound) = (tls.is_some(), states.is_some(), config.clone());
        let (socket, advertised) = run_blocking(move || {
            directories.iter().try_for_each(|path| check_directory(path, &metadata, has_states))?;
            bound.bind(has_tls)
        })
        .await??;

        #[cfg(feature = "http")]
        if let Some(server) = &config.http {
            server.set_starting("the node registers and opens its logs");
        }
        let mut storage = StoreStorage::new(Arc::new(OsVfs));
        storage.capacity = config.capacity;
        storage.states = states;
        let replicas = storage.replicas().clone();
        let authorizer = spec.router.authorizer.clone().unwrap_or_default();
        spec.store_has_states = Some(has_states);
        let spec = spec.with_label(PEERS_LABEL, advertised.to_string()).with_storage(storage);
        let mut broker = spec.start().await?;

        let (events, inbox) = mpsc::unbounded_channel();
        let (memory, request_count) =
            (Arc::new(Semaphore::new(MAX_REQUEST_MEMORY)), Arc::default());
        let store = Store {
            events,
            memory,
            request_count,
            replicas: replicas.clone(),
            broker: broker.handle(),
        };
        let connections = Connections::new(&store, tls, authorizer, has_states);
        broker.attach(StoreThread::start(connections, replicas.clone(), socket, inbox)?);

        #[cfg(feature = "http")]
        if let Some(server) = config.http {
            super::metrics::serve(&server, &broker, replicas.clone());
            broker.attach(server);
        }
        Ok((store, broker))
    })
}

/// The TLS settings that have the node's certificate.
fn peer_tls(spec: &BrokerSpec) -> Result<Option<ClientTls>, StartError> {
    let candidates = [spec.inter_broker_security.tls(), spec.client_security.tls()];
    let tls = candidates.into_iter().flatten().find(|tls| tls.has_key());
    tls.map_or(Ok(()), PeerStream::validate_tls).map_err(|error| {
        StartError::invalid_config(format!("the node cannot accept the other nodes: {error}"))
    })?;
    Ok(tls.cloned())
}

fn check_topic_defaults(defaults: &BTreeMap<String, String>) -> Result<(), StartError> {
    let node = broker_resource(NodeId(0));
    let ignored = defaults.iter().filter(|(name, value)| {
        // A topic's own key has no effect here, whatever its value.
        let is_topic_key =
            store_settings::own_default(name).is_some() || *name == store_settings::RETENTION_MS;
        is_topic_key || !store_settings::is_obeyed(&node, name, value)
    });
    let names = Vec::from_iter(ignored.map(|(name, _)| name.as_str())).join(", ");
    if names.is_empty() {
        return Ok(());
    }

    let reason = store_settings::describe_refusal(&format!("the node's default {names}"));
    Err(StartError::invalid_config(reason))
}

/// With the files of another storage, the node would pass for one whose replicas are empty.
fn check_directory(
    directory: &Path,
    metadata_log_dir: &Path,
    has_states: bool,
) -> Result<(), StartError> {
    let entries = match OsVfs.list(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        // The broker takes an unreadable directory offline, unless it has the metadata.
        Err(_) if directory != metadata_log_dir => return Ok(()),
        Err(error) => {
            let path = directory.to_owned();
            return Err(StorageError::Io { operation: "list", path, error }.into());
        }
    };

    // A plain store would trim the entries that a state needs, and may have done so already.
    let is_marked = entries.iter().any(|entry| entry.name == STATES_MARKER);
    let has_logs = entries.iter().any(|entry| entry.name.ends_with(".segment"));
    if is_marked != has_states && (is_marked || has_logs) {
        let owner = if is_marked { "States" } else { "Store" };
        return Err(StartError::invalid_config(format!(
            "{directory:?} has the logs of a node that {owner}::start has started; start it in the \
             same way, or give this node an empty directory"
        )));
    }

    let of_broker = [
        file_names::META_PROPERTIES,
        file_names::METADATA_PARTITION_DIR,
        file_names::BOOTSTRAP_CHECKPOINT,
        "lost+found",
    ];
    let is_known = |name: &str| {
        is_log_file(name)
            || name.starts_with('.')
            || (is_marked && [STATES_MARKER, SCRATCH].contains(&name))
            || of_broker.contains(&name.strip_suffix(".tmp").unwrap_or(name))
            || metadata_log_dir.starts_with(directory.join(name))
    };
    match entries.into_iter().find(|entry| !is_known(&entry.name)) {
        Some(entry) => {
            let file: PathBuf = directory.join(entry.name);
            Err(DirectoryError::UnknownFile { file }.into())
        }
        None => Ok(()),
    }
}
