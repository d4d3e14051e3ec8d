//! Runs both programs in real processes, and kills, freezes and rolls back their nodes.
#![cfg(unix)]

mod damage;
mod in_process;
mod mistakes;
mod recovery;

use std::fs;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quorate_controller::feature_upgrade;
use quorate_metadata::Features;
use quorate_protocol::messages::{Response, UpdateFeaturesRequest};
use quorate_raft::conformance::RaftStorageSuite;
use quorate_types::NodeId;
use raft_processes::failover::cluster::{BROKERS, Cluster};
use raft_processes::failover::databases::DatabaseRequest;
use raft_processes::processes::{VOTERS, retry};
use raft_processes::storage::RedbStorage;
use tokio::time::Instant;

const FAILOVER: &str = env!("CARGO_BIN_EXE_failover");

fn check_storage(suite: RaftStorageSuite<Bytes>) {
    let directory = tempfile::tempdir().unwrap();
    suite.check(|name| RedbStorage::open(&directory.path().join(name))).unwrap();
}

#[test]
fn the_storage_conforms() {
    check_storage(RaftStorageSuite::new().cases(3));
}

#[test]
fn the_storage_reports_damage() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name);
    let open = |name: &str| RedbStorage::open(&file(name));
    let suite = RaftStorageSuite::new();
    suite
        .check_damage(open, |name| fs::read(file(name)), |name, bytes| fs::write(file(name), bytes))
        .unwrap();
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_the_storage_conforms() {
    check_storage(RaftStorageSuite::new());
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_both_demonstrations_succeed() {
    for program in [FAILOVER, env!("CARGO_BIN_EXE_numbers")] {
        let output = Command::new(program).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

/// A cluster, and the number of databases whose creation it has acknowledged.
struct Test {
    cluster: Cluster,
    created: usize,
}

impl Test {
    /// Each node has a snapshot of its own afterwards, from which it restarts.
    async fn start() -> Result<Test> {
        let mut test = Test { cluster: Cluster::start(FAILOVER.as_ref()).await?, created: 0 };
        test.create(15).await?;
        test.cluster.wait_for_primary("db-14", 11, 3).await?;
        Ok(test)
    }

    /// Returns the active controller.
    async fn create(&mut self, count: usize) -> Result<i32> {
        for _ in 0..count {
            self.cluster.create(&format!("db-{}", self.created)).await?;
            self.created += 1;
        }
        Ok(self.cluster.controllers[0])
    }

    /// Creates so many databases that the controllers delete the present records. That takes two
    /// snapshots, and each waits for the log to grow by the size of the previous snapshot, so the
    /// metadata must grow more than fourfold. Returns the active controller.
    async fn outgrow_the_log(&mut self) -> Result<i32> {
        self.create(6 * self.created).await
    }

    /// Restarts a broker. Returns its first image, which must have all acknowledged databases.
    async fn restart_broker(&mut self, id: i32) -> Result<String> {
        self.cluster.start_nodes([id])?;
        let first = self.cluster.processes.wait_for_line(id, "routes:").await?;
        assert_eq!(first.matches("db-").count(), self.created, "{first}");
        Ok(first)
    }

    async fn kill_and_restart_all(&mut self) -> Result<()> {
        self.cluster.processes.running.clear();
        self.cluster.start_nodes(self.cluster.controllers.clone())?;
        for id in BROKERS {
            self.restart_broker(id).await?;
        }
        Ok(())
    }

    async fn wait_for_exit(&mut self, id: i32) -> Result<ExitStatus> {
        let process = &mut self.cluster.processes.running.get_mut(&id).unwrap().0;
        retry(async || process.try_wait()?.context("the node still runs")).await
    }

    /// Waits until a node ends by itself with an error, and returns its log.
    async fn wait_for_failure(&mut self, id: i32) -> Result<String> {
        assert!(!self.wait_for_exit(id).await?.success());
        self.cluster.processes.log(id)
    }

    /// Stops nodes with SIGTERM, which must take them only a few seconds.
    async fn stop(&mut self, ids: &[i32]) -> Result<()> {
        let began = Instant::now();
        ids.iter().for_each(|id| self.signal(*id, "TERM"));
        for &id in ids {
            let status = self.wait_for_exit(id).await?;
            ensure!(status.success(), "node {id}: {status}\n{}", self.cluster.processes.log(id)?);
        }
        ensure!(began.elapsed() < Duration::from_secs(10), "the nodes stop too slowly");
        Ok(())
    }

    fn signal(&self, id: i32, signal: &str) {
        let command = format!("kill -{signal} {}", self.cluster.processes.running[&id].0.id());
        assert!(Command::new("sh").args(["-c", &command]).status().unwrap().success());
    }
}

#[tokio::test]
async fn killed_nodes_lose_nothing_and_publish_no_old_image() -> Result<()> {
    let mut test = Test::start().await?;
    let leader = test.create(1).await?;
    test.cluster.processes.kill(leader);
    test.cluster.processes.kill(11);

    test.cluster
        .call(&DatabaseRequest::SwitchOver { name: "db-0".into(), primary: NodeId(13) })
        .await?;
    test.create(3).await?;
    let first = test.restart_broker(11).await?;
    assert!(first.contains(r#""db-0": (Some(13)"#), "{first}");

    test.kill_and_restart_all().await
}

#[tokio::test]
async fn sigterm_hands_over_the_leaderships_and_proves_a_clean_stop_once() -> Result<()> {
    let mut test = Test::start().await?;
    let leader = test.create(1).await?;
    let epoch = test.cluster.processes.describe_quorum(leader).await?.leadership.epoch;

    // After a crash, the others would begin an election only after a timeout.
    test.stop(&[leader]).await?;
    let mut epochs = Vec::new();
    for id in VOTERS.into_iter().filter(|id| *id != leader) {
        epochs.push(test.cluster.processes.describe_quorum(id).await?.leadership.epoch);
    }
    assert!(epochs.iter().any(|later| *later > epoch), "{epochs:?} after {epoch}");

    test.create(1).await?;
    test.stop(&[11]).await?;
    let log = test.cluster.processes.log(11)?;
    let routes = log.lines().rfind(|line| line.contains("routes:")).unwrap();
    assert!(!routes.contains("Some(11)"), "{routes}");

    // The second start follows a crash.
    for is_clean in [true, false] {
        test.cluster.start_nodes([11])?;
        test.cluster.processes.wait_for_line(11, "Fenced(false)").await?;
        assert_eq!(test.cluster.processes.log(11)?.contains("has stopped cleanly"), is_clean);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "slow, so CI runs it"]
async fn slow_a_frozen_leader_is_replaced_and_catches_up_from_a_snapshot() -> Result<()> {
    let mut test = Test::start().await?;
    let frozen = test.create(1).await?;
    test.signal(frozen, "STOP");
    let successor = test.outgrow_the_log().await?;

    test.signal(frozen, "CONT");
    test.cluster.processes.wait_for_line(frozen, "loading snapshot").await?;

    // Now every commit needs the node that has installed the snapshot.
    test.cluster.processes.kill(successor);
    test.create(3).await?;
    test.kill_and_restart_all().await
}

#[tokio::test]
#[ignore = "slow, so CI runs it"]
async fn slow_a_new_voter_joins_from_a_snapshot_and_counts_for_the_majority() -> Result<()> {
    let mut test = Test::start().await?;
    test.create(15).await?;
    test.cluster.controllers.push(4);
    test.cluster.processes.format(4)?;
    test.cluster.start_nodes([4])?;
    test.cluster.processes.wait_for_line(4, "loading snapshot").await?;
    test.cluster.processes.wait_for_line(4, "4 voters").await?;

    // The frozen node needs a snapshot only if the leader has deleted the record that added the new
    // voter. From then on, only the snapshots name that voter.
    let frozen = test.create(1).await?;
    test.signal(frozen, "STOP");
    test.outgrow_the_log().await?;
    test.signal(frozen, "CONT");
    test.cluster.processes.wait_for_line(frozen, "loading snapshot").await?;

    // Now every commit needs the new voter, and the node that has installed the snapshot.
    let killed = if frozen == 1 { 2 } else { 1 };
    test.cluster.processes.kill(killed);
    test.cluster.controllers.retain(|id| *id != killed);
    test.create(3).await?;
    test.kill_and_restart_all().await
}

#[tokio::test]
#[ignore = "slow, so CI runs it"]
async fn slow_the_first_voter_returns_with_a_replaced_disk_only_after_formatting() -> Result<()> {
    let mut test = Test::start().await?;
    test.cluster.processes.kill(1);
    fs::remove_dir_all(test.cluster.processes.directory(1))?;

    test.cluster.start_nodes([1])?;
    let log = test.wait_for_failure(1).await?;
    assert!(log.contains("the storage is not formatted"), "{log}");
    assert!(!test.cluster.processes.directory(1).join("raft.redb").exists());

    test.cluster.processes.format(1)?;
    test.cluster.start_nodes([1])?;
    test.cluster.processes.wait_for_line(1, "3 voters, including this node").await?;

    // Now every commit needs the new disk.
    test.create(1).await?;
    test.cluster.processes.kill(2);
    test.create(3).await?;
    test.kill_and_restart_all().await
}

#[tokio::test]
#[cfg(target_os = "linux")]
#[ignore = "slow, so CI runs it"]
async fn slow_the_open_files_of_a_broker_do_not_grow_with_its_partitions() -> Result<()> {
    let mut test = Test::start().await?;
    test.create(385).await?;

    // The standby returns to all ISRs through its reports.
    test.restart_broker(12).await?;
    test.cluster.wait_for_primary("db-399", 11, 3).await?;

    for id in BROKERS {
        let process = test.cluster.processes.running[&id].0.id();
        let files = fs::read_dir(format!("/proc/{process}/fd"))?.count();
        assert!(files < 50, "broker {id} has {files} open files");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "slow, so CI runs it"]
async fn slow_an_old_version_stops_at_a_finalized_level() -> Result<()> {
    let mut test = Test::start().await?;
    test.cluster.max_level = 2;
    test.cluster.start_nodes(VOTERS.into_iter().chain(BROKERS))?;

    // The controller refuses the level until all nodes have registered again.
    retry(async || {
        let feature_updates = vec![feature_upgrade(Features::PROGRAM, 2)];
        let request = UpdateFeaturesRequest { feature_updates, ..Default::default() };
        let response = test.cluster.send(request.into()).await?;
        ensure!(
            matches!(&response, Response::UpdateFeatures(result) if result.error_code.is_none()),
            "{response:?}"
        );
        Ok(())
    })
    .await?;

    test.cluster.max_level = 1;
    for id in [test.cluster.controllers[1], 11] {
        test.cluster.start_nodes([id])?;
        let log = test.wait_for_failure(id).await?;
        assert!(log.contains("has finalized level 2"), "{log}");
        assert!(!log.contains("routes:"), "{log}");
    }
    Ok(())
}
