//! Nodes in the test's own process, for what their programs never do by themselves.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use quorate_raft::{CommittedData, RaftBatch};
use raft_processes::failover::controller::MAX_BATCH_BYTES;
use raft_processes::processes::Processes;
use raft_processes::raft_node::{NodeArgs, RaftNode, RunArgs};

use crate::FAILOVER;

async fn start(processes: &Processes, id: i32, is_controller: bool) -> Result<RaftNode> {
    let address = processes.address(id).parse()?;
    let args = RunArgs {
        node: NodeArgs { id, directory: processes.directory(id), address },
        cluster_id: processes.cluster_id.clone(),
        bootstrap: vec![processes.address(1)],
        open_access: false,
    };
    RaftNode::start(&args, is_controller).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_batch_replicates() -> Result<()> {
    let processes = Processes::create(FAILOVER)?;
    processes.format(2)?;
    let mut leader = start(&processes, 1, true).await?;
    let mut observer = start(&processes, 2, false).await?;

    // As a list of numbers, each of these bytes would take two.
    leader.run_raft(|_| {})?;
    let now = leader.now();
    let raft = leader.stored.raft_mut();
    let payload = Bytes::from(vec![0xff; MAX_BATCH_BYTES]);
    let batch = RaftBatch::data(raft.log_end(), 1, raft.epoch(), payload);
    raft.append(now, batch.epoch, batch.base, vec![batch.clone()])?;

    let deadline = observer.now() + Duration::from_secs(60);
    while observer.stored.raft().high_watermark() < Some(batch.end) {
        assert!(observer.now() < deadline, "the batch does not arrive");
        leader.run_raft(|_| {})?;
        observer.run_raft(|_| {})?;
        tokio::select! {
            result = leader.wait(None) => result?,
            result = observer.wait(None) => result?,
        };
    }

    assert!(observer.stored.read_committed(batch.base)? == Some(CommittedData::Batch(batch)));
    Ok(())
}

#[tokio::test]
async fn a_node_listens_beyond_loopback_only_with_open_access() {
    for (open_access, cause) in [(false, "--open-access"), (true, "cannot start from")] {
        let address = "0.0.0.0:0".parse().unwrap();
        let node = NodeArgs { id: 1, directory: "not-formatted".into(), address };
        let args = RunArgs { node, cluster_id: "id".into(), bootstrap: Vec::new(), open_access };
        let error = RaftNode::start(&args, true).await.err().unwrap();
        assert!(error.to_string().contains(cause), "{error}");
    }
}
