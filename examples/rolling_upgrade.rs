//! Two versions of one program, which are upgraded and rolled back without losing a field: the
//! program of `docs/operations/upgrades.md`.
//!
//! Its manager stores the settings of a service, and version 2 adds the field `owner` to them. Its
//! workers are those of `sharded_store`. A real program has one version at a time; here `--release`
//! chooses it.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use anyhow::Context;
use clap::{Parser, Subcommand};
use quorate::admin::AdminClient;
use quorate::controller::manager::{Manager, Tx};
use quorate::controller::{ApiError, Plugins};
use quorate::metadata::Table;
use quorate::shards::WorkerSpec;
use quorate::{ControllerSpec, ManagerClient, NodeId, StartMode};
use quorate_examples::sharded_store;
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

pub(crate) mod v1 {
    use super::*;

    pub(crate) const LEVELS: RangeInclusive<i16> = 1..=1;
    const SETTINGS: Table<(), Settings> = Table::new("settings");

    #[derive(Debug, Default, Serialize, Deserialize)]
    pub(crate) struct Settings {
        pub(crate) quota: Option<u64>,
    }

    /// Updates the settings that are present in a request, and responds with all settings.
    pub(crate) struct Service;

    impl Manager for Service {
        type Request = Settings;
        type Response = Settings;

        fn handle(&self, tx: &mut Tx<'_>, change: Settings) -> Result<Settings, ApiError> {
            let mut settings = tx.get(SETTINGS, &())?.unwrap_or_default();
            settings.quota = change.quota.or(settings.quota);

            tx.put(SETTINGS, &(), &settings)?;
            Ok(settings)
        }
    }
}

pub(crate) mod v2 {
    use super::*;

    pub(crate) const LEVELS: RangeInclusive<i16> = 1..=2;
    const SETTINGS: Table<(), Settings> = Table::new("settings");

    #[derive(Debug, Default, Serialize, Deserialize)]
    pub(crate) struct Settings {
        pub(crate) quota: Option<u64>,
        /// Since level 2. Before that it is skipped, so that the entry keeps its old form.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub(crate) owner: Option<String>,
    }

    /// Below level 2 the response has no owner, which tells the client that none was stored.
    pub(crate) struct Service {
        /// Stores `owner` even below level 2, to show that this breaks a rollback.
        pub(crate) ignores_level: bool,
    }

    impl Manager for Service {
        type Request = Settings;
        type Response = Settings;

        fn handle(&self, tx: &mut Tx<'_>, change: Settings) -> Result<Settings, ApiError> {
            let mut settings = tx.get(SETTINGS, &())?.unwrap_or_default();
            settings.quota = change.quota.or(settings.quota);

            // At level 1 a controller of version 1 can become active, and cannot read the field.
            if tx.program_level() >= 2 || self.ignores_level {
                settings.owner = change.owner.or(settings.owner);
            }
            // An empty name removes the owner.
            settings.owner.take_if(|owner| owner.is_empty());

            tx.put(SETTINGS, &(), &settings)?;
            Ok(settings)
        }
    }
}

pub(crate) fn plugins(release: u8, ignores_level: bool) -> Plugins {
    let plugins = match release {
        1 => Plugins::default().with_manager(v1::Service),
        _ => Plugins::default().with_manager(v2::Service { ignores_level }),
    };
    plugins.with_program_levels(levels(release))
}

fn levels(release: u8) -> RangeInclusive<i16> {
    if release == 1 { v1::LEVELS } else { v2::LEVELS }
}

#[derive(Parser)]
#[command(about = "Two versions of one program, for an upgrade and a rollback")]
struct Args {
    /// The controllers with the ids 1, 2 and so on
    #[arg(long, global = true, default_value = "127.0.0.1:7201,127.0.0.1:7202,127.0.0.1:7203")]
    controllers: String,
    /// The version of a controller or worker
    #[arg(long, global = true, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    release: u8,
    /// Lets version 2 store the owner before level 2 is finalized
    #[arg(long, global = true)]
    ignore_level: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs the controller with this id
    Controller {
        id: i32,
        directory: PathBuf,
        /// Listens here instead of at its address in --controllers, for example behind a proxy
        #[arg(long)]
        listen: Option<String>,
        /// Permits a new cluster, unless the others have one. Addresses on loopback need no
        /// permission
        #[arg(long)]
        bootstrap: bool,
    },
    /// Runs a worker, which leaves on SIGTERM
    Worker { address: String, shared_directory: PathBuf },
    /// Creates a store for the workers
    Create { name: String, shards: i32 },
    /// Changes settings, and prints all as JSON
    Set {
        #[arg(long)]
        quota: Option<u64>,
        #[arg(long)]
        owner: Option<String>,
    },
}

async fn run_controller(mut spec: ControllerSpec) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    spec.config.broker_session_timeout = Duration::from_secs(3);
    let controller = spec.start().await?;
    tokio::select! {
        _ = terminate.recv() => {}
        () = controller.stopped() => {}
    }

    // If the controller has stopped at a level that it does not support, this returns the reason.
    Ok(controller.shutdown().await?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let Args { controllers, release, ignore_level, command } = Args::parse();

    match command {
        Command::Controller { id, directory, listen, bootstrap } => {
            let mut spec = ControllerSpec::new(NodeId(id), directory, &controllers)?;
            if bootstrap {
                spec = spec.with_start_mode(StartMode::BootstrapOrJoin);
            }
            if let Some(address) = listen {
                spec = spec.with_socket(std::net::TcpListener::bind(&address).context(address)?);
            }
            spec.config.plugins = plugins(release, ignore_level);
            run_controller(spec).await?;
        }
        Command::Worker { address, shared_directory } => {
            let spec = WorkerSpec::new(&controllers)?.with_program_levels(levels(release));
            fs::create_dir_all(&shared_directory)?;
            let storage = sharded_store::Directory(shared_directory);
            sharded_store::run_worker(spec, &address, storage, Default::default()).await?;
        }

        Command::Create { name, shards } => {
            AdminClient::new(&controllers)?.create_single_owner_topic(&name, shards).await?;
        }
        Command::Set { quota, owner } => {
            let client = ManagerClient::<v2::Service>::new(&controllers)?;
            let settings = client.call(&v2::Settings { quota, owner }).await?;
            println!("{}", serde_json::to_string(&settings)?);
        }
    }
    Ok(())
}
