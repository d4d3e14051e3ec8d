//! Complete controllers negotiate a window of fetches.

use std::time::Duration;

use quorate_protocol::messages::CreateTopicsRequest;
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_sim::__private::quorum_of;
use quorate_sim::kafka::test_cluster::{TestCluster, controller};

#[test]
fn voters_receive_further_records_before_they_acknowledge_the_first() {
    let (mut cluster, leader) = TestCluster::running(3, 1);
    let followers =
        Vec::from_iter([1, 2, 3].map(controller).into_iter().filter(|id| *id != leader));
    let log_end = |cluster: &TestCluster, id| quorum_of(cluster, id).unwrap().raft().log_end();

    // The window must outlast the timeout of a request.
    cluster.run_for(Duration::from_secs(10));
    followers.iter().for_each(|id| cluster.set_disk_hung(*id, true));

    let conn = cluster.connect(leader);
    for name in ["first", "second", "third"] {
        let before = log_end(&cluster, leader);
        let topic = CreatableTopic {
            name: name.to_owned(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        };
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 5000, ..Default::default() };
        cluster.send_request(conn, 7, &request.into());
        cluster.run_for(Duration::from_millis(50));
        assert!(followers.iter().all(|id| log_end(&cluster, *id) > before), "{name}");
    }
    assert_eq!(cluster.received_count(conn), 0, "a write is committed without a majority");
}
