//! Three members of etcd, and their load. The Go program in `benches/etcd_load` sends it with
//! etcd's official client.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Deserialize;

use crate::{KEY_BYTES, Load, LoadResult, Servers, VALUE_BYTES, free_addresses};

const CLIENT_SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/etcd_load");
const CLIENT_PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/etcd_load");

/// Builds the Go program, unless it is up to date.
pub fn build_client() -> anyhow::Result<()> {
    let status = Command::new("go")
        .args(["build", "-buildvcs=false", "-o", CLIENT_PROGRAM, "."])
        .current_dir(CLIENT_SOURCE)
        .status()
        .context("cannot run go; install it, or use --systems quorate")?;
    ensure!(status.success(), "cannot build {CLIENT_SOURCE}");
    Ok(())
}

/// The version of the program `etcd`.
pub fn version() -> anyhow::Result<String> {
    let output = Command::new("etcd").arg("--version").output();
    let output = output.context("cannot run etcd; install it, or use --systems quorate")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    Ok(version.context("etcd --version prints no version")?.to_owned())
}

/// Starts three members with the default settings. Returns them and their client.
pub fn start(directory: &Path) -> anyhow::Result<(Servers, EtcdClient)> {
    let (peers, listeners) = free_addresses()?;
    let cluster = peers.iter().enumerate().map(|(index, peer)| format!("m{index}=http://{peer}"));
    let cluster = cluster.collect::<Vec<_>>().join(",");

    let mut servers = Servers::default();
    for (index, (peer, listener)) in peers.iter().zip(&listeners).enumerate() {
        let mut command = Command::new("etcd");
        command
            .arg(format!("--name=m{index}"))
            .arg(format!("--data-dir={}/m{index}", directory.display()))
            .arg(format!("--listen-peer-urls=http://{peer}"))
            .arg(format!("--initial-advertise-peer-urls=http://{peer}"))
            .arg(format!("--listen-client-urls=http://{listener}"))
            .arg(format!("--advertise-client-urls=http://{listener}"))
            .arg(format!("--initial-cluster={cluster}"))
            .stderr(Stdio::null());
        servers.0.push(command.spawn().context("cannot start etcd")?);
    }

    Ok((servers, EtcdClient { listeners }))
}

pub struct EtcdClient {
    listeners: Vec<String>,
}

/// What the Go program prints.
#[derive(Deserialize)]
struct Report {
    elapsed_us: u64,
    latencies_us: Vec<u64>,
}

impl EtcdClient {
    /// Blocks until the load has ended. The wait for a leader is not part of the measured time.
    pub fn run_load(&self, load: Load) -> anyhow::Result<LoadResult> {
        let output = Command::new(CLIENT_PROGRAM)
            .arg(format!("-tasks={}", load.tasks))
            .arg(format!("-duration={}us", load.duration.as_micros()))
            .arg(format!("-keys={}", load.keys))
            .arg(format!("-key-bytes={KEY_BYTES}"))
            .arg(format!("-value-bytes={VALUE_BYTES}"))
            .args(&self.listeners)
            .output()
            .context("cannot run etcd_load")?;
        ensure!(output.status.success(), "etcd_load: {}", String::from_utf8_lossy(&output.stderr));

        let report: Report = serde_json::from_slice(&output.stdout)?;
        Ok(LoadResult {
            elapsed: Duration::from_micros(report.elapsed_us),
            latencies: report.latencies_us.into_iter().map(Duration::from_micros).collect(),
        })
    }
}
