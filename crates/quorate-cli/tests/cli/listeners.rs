//! Controllers with a second listener, as in the guide to security.

use std::fs;

use crate::process::{free_port, run_quorate, wait_until};
use crate::process_cluster::ProcessCluster;

#[test]
fn a_follower_of_a_dynamic_quorum_names_the_leader_on_the_second_listener() {
    assert_followers_name_the_leader(ProcessCluster::new(false));
}

#[test]
fn a_follower_of_a_static_quorum_names_the_leader_on_the_second_listener() {
    assert_followers_name_the_leader(ProcessCluster::new(true));
}

fn assert_followers_name_the_leader(mut cluster: ProcessCluster) {
    let second_addresses = [(); 3].map(|()| format!("localhost:{}", free_port()));
    for id in 1..=3 {
        let file = cluster.path().join(format!("c{id}.properties"));
        let settings = format!(
            "listeners=CONTROLLER://localhost:{},CLIENTS://{}\n\
             controller.listener.names=CONTROLLER,CLIENTS\n\
             listener.security.protocol.map=CONTROLLER:PLAINTEXT,CLIENTS:PLAINTEXT\n",
            cluster.ports[id - 1],
            second_addresses[id - 1]
        );
        fs::write(&file, fs::read_to_string(&file).unwrap() + &settings).unwrap();
        cluster.start(id);
    }

    let assert_leader_is_found = |cluster: &ProcessCluster, id: usize| {
        let address = &second_addresses[id - 1];
        for command in [&["topics", "list"][..], &["backup", "--output", "backup.checkpoint"]] {
            let arguments = [command, &["--bootstrap-controller", address, "--timeout", "20"]];
            let output = run_quorate(cluster.path(), &arguments.concat());
            assert!(output.status.success(), "{command:?} at controller {id}: {output:?}");
        }
    };
    assert!(wait_until(|| cluster.run(&["health"]).0 == Some(0)), "{}", cluster.logs());
    (1..=3).for_each(|id| assert_leader_is_found(&cluster, id));

    // A follower that restarts hears of the leader only in responses, which have one endpoint.
    let leader = cluster.status()["leaderId"].as_u64().unwrap() as usize;
    let follower = leader % 3 + 1;
    cluster.process_mut(follower).kill();
    cluster.start(follower);
    assert_leader_is_found(&cluster, follower);
}
