//! A controller with the manager of the tenants.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use quorate::controller::Plugins;
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::{ControllerSpec, HttpServer, NodeId, StartMode};

use crate::Shutdown;
use crate::cluster::{AUTHORITY_FILE, Cluster, KEY_FILE};
use crate::tenants::Tenants;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    cluster: Cluster,
    /// The position of this controller's address in --controllers, from 1
    #[arg(long, env = "CONTROLLER_ID")]
    id: i32,
    /// Runs the only controller of a cluster. With an empty directory it starts a new cluster, also
    /// after a lost disk
    #[arg(long)]
    standalone: bool,
    /// Creates a new cluster if the directories of all controllers are empty. Give it only at the
    /// first start
    #[arg(long, env = "BOOTSTRAP")]
    bootstrap: bool,
    /// The directory of the metadata log
    #[arg(long)]
    directory: PathBuf,
    /// The address to bind, if it is not that in --controllers
    #[arg(long)]
    listen: Option<SocketAddr>,
    /// The address for probes, metrics and the status page
    #[arg(long)]
    http: Option<SocketAddr>,
    /// The time after which the shards of a silent worker move
    #[arg(long, default_value_t = 9)]
    session_seconds: u64,
}

pub async fn run(options: Options, shutdown: Shutdown) -> anyhow::Result<()> {
    let cluster = options.cluster;

    // Only administrators may call this manager, because a request can name any tenant's data.
    let plugins = Plugins::default().with_manager(Tenants);
    let mut spec = match options.standalone {
        true => ControllerSpec::standalone(options.directory, &cluster.controllers)?,
        false => ControllerSpec::new(NodeId(options.id), options.directory, &cluster.controllers)?,
    };
    spec.config.plugins = plugins;
    spec.config.broker_session_timeout = Duration::from_secs(options.session_seconds);

    // Empty directories can also mean lost disks. A new cluster would then deny that any tenant
    // exists.
    if !options.standalone {
        let mode = if options.bootstrap { StartMode::BootstrapOrJoin } else { StartMode::JoinOnly };
        spec = spec.with_start_mode(mode);
    }
    if let Some(id) = &cluster.cluster_id {
        spec = spec.with_cluster_id(id);
    }
    if let Some(address) = options.listen {
        spec = spec.with_socket(TcpListener::bind(address)?);
    }
    if let Some(address) = options.http {
        spec = spec.with_http_server(HttpServer::start(TcpListener::bind(address)?)?);
    }
    if let Some(directory) = &cluster.tls {
        // A new cluster has no ACLs, so the controllers and the administrator are super users.
        let super_users = ["CN=controller", "CN=admin"].map(Principal::user);
        spec = spec.with_tls_files(directory.join(KEY_FILE), directory.join(AUTHORITY_FILE))?;
        spec.config.authorizer = Some(AuthorizerConfig::new(super_users));
    }

    let Some(controller) = shutdown.interrupt(spec.start()).await.transpose()? else {
        return Ok(());
    };
    shutdown.interrupt(controller.stopped()).await;
    Ok(controller.shutdown().await?)
}
