//! What an operator or a client sees after a mistake, and after the loss of the majority.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_protocol::messages::{CreateTopicsRequest, Request, Response};
use quorate_types::{ErrorCode, NodeId};
use raft_processes::failover::cluster::{BROKERS, Cluster};
use raft_processes::processes::{Process, Processes, VOTERS, retry};
use tokio::time::Instant;

use crate::FAILOVER;

/// Formats and starts a node with the directory and the address of `slot`, but with these options.
fn start_with(
    processes: &mut Processes,
    slot: i32,
    role: &str,
    [id, cluster_id, bootstrap]: [&str; 3],
) -> Result<()> {
    let directory = processes.directory(slot);
    let command = |subcommand: &str| {
        let mut command = Command::new(FAILOVER);
        command.args(subcommand.split(' ')).arg("--directory").arg(&directory);
        command.args([
            "--id",
            id,
            "--cluster-id",
            cluster_id,
            "--address",
            &processes.address(slot),
        ]);
        command
    };
    ensure!(command("format").output()?.status.success());

    let log = File::create(directory.join("node.log"))?;
    let child = command(role).args(["--bootstrap", bootstrap]).stderr(log).spawn()?;
    processes.running.insert(slot, Process(child));
    Ok(())
}

/// Waits for a warning with all these texts, which is due within ten seconds.
async fn expect_warning(processes: &Processes, id: i32, texts: &[&str]) -> Result<()> {
    let began = Instant::now();
    retry(async || {
        let log = processes.log(id)?;
        let mut warnings = log.lines().filter(|line| line.contains("WARN"));
        let warning = warnings.find(|line| texts.iter().all(|text| line.contains(text)));
        warning.map(drop).with_context(|| format!("node {id} has not warned of {texts:?}:\n{log}"))
    })
    .await?;

    ensure!(began.elapsed() < Duration::from_secs(10), "node {id} warns too late");
    Ok(())
}

/// Checks that nodes with a lasting problem do not flood their logs.
async fn expect_quiet_logs(processes: &Processes, ids: &[i32]) -> Result<()> {
    let before: Vec<String> = ids.iter().map(|id| processes.log(*id)).collect::<Result<_>>()?;
    tokio::time::sleep(Duration::from_secs(2)).await;

    for (id, before) in ids.iter().zip(before) {
        let added = &processes.log(*id)?[before.len()..];
        ensure!(added.lines().count() <= 2, "node {id} floods its log:\n{added}");
    }
    Ok(())
}

#[tokio::test]
async fn a_node_with_a_wrong_address_cluster_id_or_node_id_warns() -> Result<()> {
    let mut cluster = Cluster::start(FAILOVER.as_ref()).await?;
    let processes = &mut cluster.processes;
    let cluster_id = &processes.cluster_id.clone();
    let voters = &VOTERS.map(|id| processes.address(id)).join(",");
    let unused = &processes.address(15);

    start_with(processes, 4, "controller", ["4", cluster_id, unused])?;
    start_with(processes, 5, "controller", ["5", "mistyped", voters])?;
    start_with(processes, 6, "controller", ["1", cluster_id, voters])?;
    start_with(processes, 7, "controller", ["2", cluster_id, voters])?;
    start_with(processes, 8, "broker --priority=1", ["11", cluster_id, voters])?;
    start_with(processes, 9, "broker --priority=1", ["3", cluster_id, voters])?;

    expect_warning(processes, 4, &["no leader", unused, "refused"]).await?;
    expect_warning(processes, 5, &["no leader", "belongs to the cluster", cluster_id]).await?;
    expect_warning(processes, 6, &["another process is voter 1"]).await?;
    expect_warning(processes, 7, &["another process is voter 2"]).await?;
    expect_warning(processes, 8, &["DUPLICATE_BROKER_REGISTRATION"]).await?;
    expect_warning(processes, 9, &["a duplicate id"]).await?;
    expect_quiet_logs(processes, &[1, 2, 3, 4, 5, 6, 7, 8]).await?;

    // The cluster itself is not disturbed.
    cluster.create("orders").await?;
    for id in VOTERS {
        let log = cluster.processes.log(id)?;
        ensure!(!log.contains("a duplicate id"), "{log}");
    }
    Ok(())
}

#[tokio::test]
async fn the_survivors_warn_about_a_lost_majority_and_describe_the_quorum() -> Result<()> {
    let mut cluster = Cluster::start(FAILOVER.as_ref()).await?;
    let leader = retry(async || {
        let leader = cluster.processes.describe_quorum(1).await?.leadership.leader;
        let NodeId(leader) = leader.context("there is no leader")?;
        ensure!(cluster.processes.describe_quorum(leader).await?.voters.len() == 3);
        Ok(leader)
    })
    .await?;

    let processes = &mut cluster.processes;
    let followers: Vec<i32> = VOTERS.into_iter().filter(|id| *id != leader).collect();
    followers.iter().for_each(|id| processes.kill(*id));

    // The leader resigns after a few seconds without a majority.
    retry(async || {
        ensure!(processes.describe_quorum(leader).await?.error == ErrorCode::NotLeaderOrFollower);
        Ok(())
    })
    .await?;

    let [first, second] = [0, 1].map(|index| processes.address(followers[index]));
    expect_warning(processes, leader, &["a majority of the voters", &first, &second]).await?;
    expect_warning(processes, BROKERS[0], &["a majority of the voters"]).await?;
    expect_quiet_logs(processes, &[leader, BROKERS[0]]).await
}

#[tokio::test]
async fn a_response_has_the_version_of_its_request_and_an_unknown_version_is_named() -> Result<()> {
    let mut processes = Processes::create(FAILOVER)?;
    processes.start(1, "controller")?;
    processes.wait_for_line(1, "active in epoch").await?;

    let request = Request::from(CreateTopicsRequest::default());
    let versions = request.key().versions().context("a known API")?;
    for version in [versions.min, versions.max] {
        let bytes = request.encode_with_key(version)?;
        let response = retry(async || processes.call(1, bytes.clone().into()).await).await?;
        assert_eq!(Response::decode_with_key(&response)?.1, version);
    }

    let mut newer = request.encode_with_key(versions.max)?;
    newer[3] = 99;
    let error = retry(async || {
        let error = processes.call(1, newer.clone().into()).await.err().context("a response")?;
        ensure!(error.to_string().starts_with("refused"), error);
        Ok(error)
    });
    assert!(error.await?.to_string().contains("99"));
    Ok(())
}
