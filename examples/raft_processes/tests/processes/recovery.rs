//! The cluster loses two of its three controllers, and is recovered from the other nodes.

use std::process::Command;
use std::{fs, mem};

use anyhow::{Result, ensure};
use raft_processes::encoding::{decode, encode};
use raft_processes::failover::broker::{AgentRequest, Routes};
use raft_processes::failover::cluster::BROKERS;
use raft_processes::processes::{Process, Processes, VOTERS, retry};

use crate::{FAILOVER, Test};

async fn lose_majority() -> Result<Test> {
    let mut test = Test::start().await?;

    // The controller that survives misses the last databases, which only the brokers know.
    test.cluster.processes.kill(3);
    test.create(3).await?;
    test.cluster.wait_for_primary("db-17", 11, 3).await?;

    for id in [1, 2] {
        test.cluster.processes.kill(id);
        fs::remove_dir_all(test.cluster.processes.directory(id))?;
    }
    Ok(test)
}

/// Follows the guide, and waits until each database has a primary and all its standbys.
async fn recover(test: &mut Test) -> Result<()> {
    let processes = &mut test.cluster.processes;
    let killed = fs::read(processes.directory(3).join("raft.redb"))?;
    processes.recover(&[3, 11, 12, 13])?;
    ensure!(fs::read(processes.directory(3).join("old.redb"))? == killed, "a source has changed");

    let report = processes.log(1)?;
    let is_source = |id| report.contains(&format!("the metadata of node {id}/"));
    ensure!(BROKERS.into_iter().any(is_source) && !report.contains("missing"), report);

    for id in VOTERS.into_iter().skip(1).chain(BROKERS) {
        processes.format(id)?;
    }
    test.cluster.start_nodes(VOTERS.into_iter().chain(BROKERS))?;

    let processes = &test.cluster.processes;
    for id in BROKERS {
        processes.wait_for_line(id, "Fenced(false)").await?;
    }
    let routes = async || -> Result<Routes> {
        decode(&processes.call(11, encode(&AgentRequest::Routes)?).await?)
    };
    ensure!(report.contains("The ISRs may be outdated"), report);
    ensure!(routes().await?.values().all(|(primary, _)| primary.is_none()));

    retry(async || {
        let mut elect = Command::new(FAILOVER);
        elect.args(["elect", "--server=12", "--cluster-id", &processes.cluster_id]);
        let output = elect.args(["--controller", &processes.address(1)]).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    })
    .await?;
    retry(async || {
        let routes = routes().await?;
        let is_healthy =
            routes.values().all(|(primary, in_sync)| *primary == Some(12) && *in_sync == 3);
        ensure!(is_healthy && routes.len() == test.created, "{routes:?}");
        Ok(())
    })
    .await?;

    // The cluster survives the loss of its leader only if the others know all three voters too.
    for id in VOTERS {
        processes.wait_for_line(id, "3 voters").await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_operator_chooses_the_primaries_after_a_recovery_without_a_majority() -> Result<()> {
    let mut test = lose_majority().await?;
    test.stop(&BROKERS).await?;

    recover(&mut test).await?;

    // The new cluster survives the loss of the node that has recovered it.
    test.cluster.processes.kill(1);
    test.create(1).await.map(drop)
}

#[tokio::test]
#[ignore = "slow, so CI runs it"]
async fn slow_killed_brokers_are_elected_after_the_recovery_and_an_old_node_stays_out() -> Result<()>
{
    let mut test = lose_majority().await?;
    let old_id = test.cluster.processes.cluster_id.clone();
    test.cluster.processes.running.clear();

    recover(&mut test).await?;

    // The old controller 3 returns on another machine.
    let processes = &mut test.cluster.processes;
    let directory = processes.directory(4);
    fs::create_dir_all(&directory)?;
    fs::copy(processes.directory(3).join("old.redb"), directory.join("raft.redb"))?;
    let mut command = Command::new(FAILOVER);
    command.args(["controller", "--id=3", "--cluster-id", &old_id, "--directory"]).arg(&directory);
    command.args(["--address", &processes.address(4), "--bootstrap", &processes.address(1)]);
    let old = command.stderr(fs::File::create(directory.join("node.log"))?).spawn()?;
    processes.running.insert(4, Process(old));

    processes.wait_for_line(4, &format!("belongs to the cluster {}", processes.cluster_id)).await?;
    test.create(1).await.map(drop)
}

#[tokio::test]
#[ignore = "slow, so CI runs it"]
async fn slow_a_cluster_is_recovered_although_all_nodes_have_new_addresses() -> Result<()> {
    let mut test = lose_majority().await?;
    test.stop(&BROKERS).await?;

    // Only the ports of this second cluster are used. The old ports stay reserved and silent.
    let old = mem::replace(&mut test.cluster.processes, Processes::create(FAILOVER)?);
    let new = &test.cluster.processes;
    assert_ne!(old.address(1), new.address(1));
    fs::remove_dir_all(new.directory(1))?;
    for id in BROKERS.into_iter().chain([3]) {
        fs::rename(old.directory(id), new.directory(id))?;
    }

    recover(&mut test).await?;

    // The other voters must find each other at their new addresses too.
    test.cluster.processes.kill(1);
    test.create(1).await.map(drop)
}

#[tokio::test]
async fn the_storage_of_a_running_node_and_a_missing_file_are_refused() -> Result<()> {
    let mut processes = Processes::create(FAILOVER)?;
    processes.start(1, "controller")?;
    processes.wait_for_line(1, "active in epoch").await?;

    for (source, reason) in [(1, "still running"), (2, "No such file")] {
        let mut command = Command::new(FAILOVER);
        command.args(["recover", "--id=3", "--address", &processes.address(3), "--directory"]);
        command.arg(processes.directory(3));
        let output =
            command.arg("--from").arg(processes.directory(source).join("raft.redb")).output()?;

        let error = String::from_utf8(output.stderr)?;
        assert!(!output.status.success() && error.contains(reason), "{error}");
        assert!(!processes.directory(3).exists());
    }
    Ok(())
}
