//! The processes of a cluster, and the network between them.
//!
//! In a network namespace each process runs as a user of its own, so that a routing rule can drop
//! its packets.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use quorate::ManagerClient;
use quorate::admin::AdminClient;
use quorate::client::Client;
use quorate::metadata::ConfigKind;
use quorate::metadata::balancing::PAUSED_CONFIG;
use quorate::protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate::protocol::messages::{
    DescribeClusterRequest, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use quorate::routing::Routes;
use quorate_examples::sharded_store::{Catalog, Request};
use tempfile::TempDir;

/// The port of a controller whose advertised port is that of a proxy.
pub const PROXIED_PORT: u16 = 7201;

/// That of the network 0, which is the only one with partitions.
const CONTROLLER_NETWORK: &str = "127.0.1.0/24";
const FIRST_USER: u32 = 20_000;

/// Runs this program again in a network of its own. `None` if that is not allowed.
pub fn run_isolated(filter: &str) -> anyhow::Result<Option<ExitCode>> {
    if run_command("unshare --net ip link set lo up").is_err() {
        return Ok(None);
    }

    let mut command = Command::new("unshare");
    let status =
        command.arg("--net").arg(std::env::current_exe()?).args([filter, "--isolated"]).status()?;
    Ok(Some(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE }))
}

/// Lets rules come before the routes of local addresses.
pub fn set_up_network() -> anyhow::Result<()> {
    run_command("ip link set lo up && ip rule add pref 100 lookup local && ip rule del pref 0")
}

fn run_command(script: &str) -> anyhow::Result<()> {
    let output = Command::new("sh").args(["-c", script]).output()?;
    ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Drops packets until it is dropped.
pub struct Partition(Vec<String>);

impl Partition {
    fn new(selectors: Vec<String>) -> anyhow::Result<Partition> {
        for selector in &selectors {
            run_command(&format!("ip rule add pref 10 {selector} blackhole"))?;
        }
        Ok(Partition(selectors))
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        for selector in &self.0 {
            // The rule ends with the namespace at the latest.
            let _ = run_command(&format!("ip rule del pref 10 {selector} blackhole"));
        }
    }
}

/// A process, which is killed when this is dropped.
pub struct Process {
    child: Child,
    user: u32,
    pub address: String,
}

impl Process {
    pub fn signal(&self, name: &str) -> anyhow::Result<()> {
        run_command(&format!("kill -{name} {}", self.child.id()))
    }

    pub fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Lets a worker leave, and waits for its end.
    pub async fn terminate(mut self) -> anyhow::Result<()> {
        self.signal("TERM")?;
        wait_until("a worker has left", || self.has_ended()).await?;
        ensure!(self.child.wait()?.success(), "the worker {} has failed to leave", self.address);
        Ok(())
    }

    /// Cuts a worker off from the controllers, but not from its clients.
    pub fn cut_off_from_controllers(&self) -> anyhow::Result<Partition> {
        Partition::new(vec![format!("uidrange {0}-{0} to {CONTROLLER_NETWORK}", self.user)])
    }

    /// Cuts a controller off from everything.
    pub fn cut_off(&self) -> anyhow::Result<Partition> {
        let (host, _) = self.address.split_once(':').context("an address has a port")?;
        Partition::new(vec![format!("uidrange {0}-{0}", self.user), format!("to {host}")])
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// How a cluster differs from that of the example.
#[derive(Clone, Copy)]
pub struct Setup {
    /// The second byte of its loopback addresses.
    pub network: u8,
    pub is_isolated: bool,
    /// Whether the controllers listen on [`PROXIED_PORT`].
    pub has_proxies: bool,
    pub session: Duration,
    pub warm_up: Duration,
    pub has_lease: bool,
    pub has_shared_directory: bool,
}

impl Setup {
    pub fn controllers(&self) -> String {
        [1, 2, 3].map(|id| format!("127.{}.1.{id}:7200", self.network)).join(",")
    }

    pub fn worker_address(&self, number: usize) -> String {
        format!("127.{}.2.{number}:7300", self.network)
    }
}

pub struct Cluster {
    pub controllers: Vec<Process>,
    pub workers: Vec<Process>,
    pub routes: Routes,
    pub catalog: ManagerClient<Catalog>,
    pub admin: AdminClient,
    pub client: Client,
    launcher: Launcher,
}

impl Cluster {
    /// Three controllers, without workers.
    pub async fn start(setup: Setup) -> anyhow::Result<Cluster> {
        let mut launcher = Launcher { setup, directory: TempDir::new()?, process_count: 0 };
        fs::create_dir(launcher.path("shared"))?;
        for name in ["", "shared"] {
            fs::set_permissions(launcher.path(name), Permissions::from_mode(0o777))?;
        }

        let addresses = setup.controllers();
        let mut controllers = Vec::new();
        for (id, address) in (1..).zip(addresses.split(',')) {
            let session_ms = setup.session.as_millis();
            let mut args = format!("controller {id} controller-{id} {addresses} {session_ms}");
            if setup.has_proxies {
                args += &format!(" --bind 127.{}.1.{id}:{PROXIED_PORT}", setup.network);
            }
            controllers.push(launcher.start(address, &args)?);
        }
        Ok(Cluster {
            controllers,
            workers: Vec::new(),
            routes: Routes::follow(&addresses).await?,
            catalog: ManagerClient::new(&addresses)?,
            admin: AdminClient::new(&addresses)?,
            client: Client::connect_lazily(&addresses, Default::default())?,
            launcher,
        })
    }

    pub async fn set_balancer_paused(&self, is_paused: bool) -> anyhow::Result<()> {
        self.set_config(ConfigKind::BROKER, "", PAUSED_CONFIG, &is_paused.to_string()).await
    }

    pub async fn set_config(
        &self,
        kind: ConfigKind,
        resource: &str,
        key: &str,
        value: &str,
    ) -> anyhow::Result<()> {
        let config = AlterableConfig {
            name: key.to_owned(),
            value: Some(value.to_owned()),
            ..Default::default()
        };
        let resource = AlterConfigsResource {
            resource_type: kind.0,
            resource_name: resource.to_owned(),
            configs: vec![config],
            ..Default::default()
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        let is_refused = |response: &IncrementalAlterConfigsResponse| {
            response.responses.iter().any(|it| !it.error_code.is_none())
        };
        let response = self.client.send_with_retries(&request, is_refused).await?;
        anyhow::ensure!(!is_refused(&response), "the setting is refused: {response:?}");
        Ok(())
    }

    /// A directory on the disk of the controllers.
    pub fn directory(&self) -> PathBuf {
        self.launcher.path("")
    }

    /// Lets the directory outlast the cluster.
    pub fn keep_directory(&mut self) -> PathBuf {
        self.launcher.directory.disable_cleanup(true);
        self.directory()
    }

    /// The cluster's id, and the position of the active controller.
    pub async fn describe_controllers(&self) -> anyhow::Result<(String, usize)> {
        let request = DescribeClusterRequest {
            endpoint_type: DescribeClusterRequest::CONTROLLERS,
            ..Default::default()
        };
        let response = self.client.send(&request).await?;
        let active = usize::try_from(response.controller_id - 1).context("there is no leader")?;
        Ok((response.cluster_id, active))
    }

    /// Runs this program with other arguments in the cluster's directory.
    pub fn start_process(&mut self, address: &str, args: &str) -> anyhow::Result<Process> {
        self.launcher.start(address, args)
    }

    /// Starts workers, and waits until they can get shards.
    pub async fn add_workers(&mut self, count: usize) -> anyhow::Result<()> {
        let setup = self.launcher.setup;
        for _ in 0..count {
            let address = setup.worker_address(self.launcher.process_count as usize);
            let mut args =
                format!("worker {address} {} {}", setup.controllers(), setup.warm_up.as_millis());
            args += if setup.has_shared_directory { " --shared-directory shared" } else { "" };
            args += if setup.has_lease { "" } else { " --without-lease" };
            self.workers.push(self.launcher.start(&address, &args)?);
        }

        let is_active = |process: &Process| {
            let image = self.routes.image();
            let mut workers =
                image.brokers().filter(|it| it.is_active()).filter_map(|it| it.worker.as_ref());
            workers.any(|worker| worker.address == process.address)
        };
        wait_until("the workers are active", || self.workers.iter().all(is_active)).await
    }

    /// Creates a store, and waits until its shards are open.
    pub async fn create_store(&self, name: &str, shards: i32) -> anyhow::Result<()> {
        self.catalog.call(&Request::Create { name: name.to_owned(), shards }).await?;
        for index in 0..shards {
            self.routes.owner(name, index).await?;
        }
        Ok(())
    }
}

struct Launcher {
    setup: Setup,
    directory: TempDir,
    process_count: u32,
}

impl Launcher {
    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn start(&mut self, address: &str, args: &str) -> anyhow::Result<Process> {
        self.process_count += 1;
        let user = FIRST_USER + self.process_count;

        // The workers write each other's files.
        let mut command = Command::new("sh");
        command.args(["-c", &format!("umask 0; exec \"$0\" {args}")]).arg(std::env::current_exe()?);
        command.current_dir(self.directory.path()).stdout(Stdio::null());
        command.stderr(File::create(self.path(&format!("{}.log", self.process_count)))?);
        if self.setup.is_isolated {
            command.uid(user);
        }
        Ok(Process { child: command.spawn()?, user, address: address.to_owned() })
    }
}

pub async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) -> anyhow::Result<()> {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() > Duration::from_secs(60) {
            bail!("a minute has passed before {what}");
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}
