//! A voter whose disk is formatted with its old identity must not help a log without acknowledged
//! records to win. A voter that starts for the first time looks the same, and must vote.

use std::path::Path;
use std::time::Duration;

use quorate_kafka_node::health::{HealthReport, HealthRequest};
use quorate_protocol::messages::{ApiKey, DescribeQuorumRequest, Response};
use quorate_storage::MetaProperties;
use quorate_storage::vfs::MemVfs;
use quorate_types::{ErrorCode, NodeId, Offset, Voter, VoterSet};

use crate::fixtures::*;

const LONG_WAIT: Duration = Duration::from_secs(10);

/// Formatted controllers and a broker, of which none runs yet.
struct Site {
    cluster: TestCluster,
    /// `None` in a static quorum.
    initial_voters: Option<VoterSet>,
}

impl Site {
    fn new(voter_count: i32, is_static: bool) -> Site {
        let mut cluster = TestCluster::formatted(voter_count, 1);
        cluster.start(controller(1));
        let voters = cluster.raft(controller(1)).unwrap().voters().clone();
        cluster.kill(controller(1));
        if !is_static {
            return Site { cluster, initial_voters: Some(voters) };
        }

        let without_directory =
            |(id, voter): (NodeId, &Voter)| (id, Voter { directory: None, ..voter.clone() });
        let static_voters: VoterSet = voters.iter().map(without_directory).collect();
        let mut site = Site { cluster, initial_voters: None };
        for id in site.cluster.ids() {
            site.cluster.config(id).static_voters = Some(static_voters.clone());
            site.format_again(id);
        }
        site
    }

    fn format_again(&mut self, id: NodeId) {
        let old = MetaProperties::read(self.cluster.disk(id), Path::new(METADATA_LOG_DIR)).unwrap();
        let disk = MemVfs::new();
        format_disk(&disk, id, old.directory.unwrap(), self.initial_voters.clone());
        self.cluster.replace_disk(id, disk);
    }

    /// What `format --standalone` writes.
    fn format_standalone(&mut self, id: NodeId) {
        let voters = self.initial_voters.take().unwrap();
        let own = voters.get(id).unwrap().clone();
        self.initial_voters = Some(VoterSet::default().with_voter(id, own));
        self.format_again(id);
        self.initial_voters = Some(voters);
    }

    /// Starts these nodes and the broker, and waits until the controllers have registered.
    fn start(&mut self, ids: &[NodeId]) -> NodeId {
        for id in [ids, &[broker(1)]].concat() {
            if !self.cluster.is_running(id) {
                self.cluster.start(id);
            }
        }
        self.cluster.wait_until_ready();
        self.cluster.run_for(Duration::from_secs(1));
        self.cluster.wait_until_ready()
    }

    fn create_topic(&mut self) {
        let active = self.cluster.wait_until_ready();
        let response = self.cluster.call(active, &create_topics_request(&["orders"]));
        assert_eq!(first_topic_error(&response.unwrap()), ErrorCode::None);
    }

    fn assert_no_leader(&mut self) {
        let has_leader = |cluster: &TestCluster| cluster.active_controller().is_some();
        assert!(!self.cluster.run_until(Duration::from_secs(4), has_leader), "a voter has won");
    }

    fn assert_all_have_the_topic(&mut self) {
        self.cluster.start_all();
        let has_topic =
            |cluster: &TestCluster| cluster.ids().iter().all(|id| cluster.has_topic(*id, "orders"));
        assert!(self.cluster.run_until(LONG_WAIT * 3, has_topic));
    }
}

fn others(leader: NodeId) -> [NodeId; 2] {
    [controller(leader.0 % 3 + 1), controller((leader.0 + 1) % 3 + 1)]
}

#[test]
fn a_voter_that_is_formatted_again_elects_no_log_without_an_acknowledged_topic() {
    for (is_static, does_lagging_restart) in [(false, true), (false, false), (true, true)] {
        let mut site = Site::new(3, is_static);
        let intact = site.start(&[1, 2, 3].map(controller));
        let [lagging, formatted] = others(intact);

        // A controller that restarts without a leader publishes no metadata.
        if does_lagging_restart {
            site.cluster.kill(lagging);
        } else {
            site.cluster.cut_off(lagging);
        }
        site.create_topic();
        site.cluster.kill(intact);
        site.format_again(formatted);

        // At first all of its peers are silent.
        site.cluster.start(formatted);
        site.cluster.run_for(Duration::from_secs(1));
        if does_lagging_restart {
            site.cluster.start(lagging);
        }
        site.cluster.heal_network();
        site.assert_no_leader();
        site.assert_all_have_the_topic();

        // It has caught up, so it votes again, also after a restart.
        site.cluster.run_for(Duration::from_millis(100));
        site.cluster.kill(intact);
        site.cluster.kill(formatted);
        site.cluster.start(formatted);
        assert_ne!(site.cluster.wait_until_ready(), intact);
    }
}

#[test]
fn a_registration_is_found_in_the_snapshot_of_a_restarted_peer() {
    let mut site = Site::new(3, false);
    for id in [1, 2, 3].map(controller) {
        site.cluster.config(id).snapshot_config.max_bytes_between_snapshots = 1;
    }
    let intact = site.start(&[1, 2, 3].map(controller));
    let [lagging, formatted] = others(intact);
    let registered = site.cluster.raft(intact).unwrap().log_end();
    assert!(site.cluster.run_until(LONG_WAIT, |cluster| {
        cluster.raft(lagging).unwrap().latest_snapshot().is_some_and(|id| id.offset >= registered)
    }));

    site.cluster.kill(lagging);
    site.create_topic();
    site.cluster.kill(intact);
    site.format_again(formatted);
    site.cluster.start(lagging);
    site.cluster.start(formatted);
    site.assert_no_leader();
}

#[test]
fn a_voter_remembers_its_lost_log_when_the_peer_that_knew_is_gone() {
    let mut site = Site::new(3, false);
    let [intact, formatted, late] = [1, 2, 3].map(controller);
    site.start(&[intact, formatted]);
    site.create_topic();
    site.cluster.kill(intact);
    site.format_again(formatted);

    site.cluster.start(intact);
    site.cluster.start(formatted);
    site.cluster.run_for(Duration::from_secs(1));
    site.cluster.kill(intact);
    site.cluster.kill(formatted);

    // Two empty logs are a majority.
    site.cluster.start(formatted);
    site.cluster.start(late);
    site.assert_no_leader();
    site.assert_all_have_the_topic();
}

#[test]
fn a_voter_with_an_outdated_list_of_voters_elects_no_stranger_unasked() {
    for has_bootstrap_servers in [true, false] {
        let mut site = Site::new(3, false);
        let intact = site.start(&[1, 2, 3].map(controller));
        let [lagging, formatted] = others(intact);
        site.cluster.kill(lagging);
        site.create_topic();
        site.cluster.kill(intact);

        let own = site.initial_voters.take().unwrap().get(formatted).unwrap().clone();
        let voter = |id| (id, Voter { endpoints: vec![endpoint(id, "CONTROLLER")], ..own.clone() });
        let voters = [formatted, NodeId(8), NodeId(9)].map(voter);
        site.initial_voters = Some(voters.into_iter().collect());
        site.format_again(formatted);
        site.cluster.config(formatted).bootstrap_servers.retain(|_| has_bootstrap_servers);
        site.cluster.start(formatted);
        site.cluster.start(lagging);
        site.assert_no_leader();
        site.assert_all_have_the_topic();
    }
}

#[test]
fn an_empty_voter_neither_follows_nor_elects_a_peer_that_has_not_responded_yet() {
    let mut site = Site::new(3, false);
    let leader = site.start(&[1, 2].map(controller));
    site.cluster.drop_requests(Some(ApiKey::DescribeCluster));
    site.cluster.start(controller(3));
    site.cluster.run_for(Duration::from_secs(1));
    assert_eq!(site.cluster.raft(controller(3)).unwrap().log_end(), Offset::ZERO);

    site.cluster.kill(leader);
    site.assert_no_leader();
    site.cluster.drop_requests(None);
    site.cluster.wait_until_ready();
}

#[test]
fn one_of_two_voters_may_lose_its_log() {
    let mut site = Site::new(2, true);
    site.start(&[1, 2].map(controller));
    site.create_topic();
    site.cluster.kill(controller(1));
    site.format_again(controller(2));
    site.assert_all_have_the_topic();
}

#[test]
fn a_late_voter_votes_whenever_the_leader_dies() {
    for (delay, does_other_restart) in [(0, false), (0, true), (5, false), (20, false)] {
        let mut site = Site::new(3, false);
        let leader = site.start(&[1, 2].map(controller));
        let other = controller(3 - leader.0);
        site.create_topic();

        site.cluster.start(controller(3));
        site.cluster.run_for(Duration::from_millis(delay));
        site.cluster.kill(leader);
        if does_other_restart {
            site.cluster.kill(other);
            site.cluster.start(other);
        }

        let has_topic = |cluster: &TestCluster| {
            cluster.active_controller().is_some_and(|id| cluster.has_topic(id, "orders"))
        };
        assert!(site.cluster.run_until(LONG_WAIT, has_topic), "after {delay} ms");
    }
}

#[test]
fn voters_with_empty_logs_vote_after_a_crash_in_the_first_election() {
    let ids = [1, 2, 3].map(controller);
    let mut site = Site::new(3, false);
    site.cluster.drop_requests(Some(ApiKey::Fetch));
    ids.iter().for_each(|id| site.cluster.start(*id));
    let has_records =
        |cluster: &TestCluster, id: NodeId| cluster.raft(id).unwrap().durable_end() > Offset::ZERO;
    assert!(
        site.cluster
            .run_until(LONG_WAIT, |cluster| { ids.iter().any(|id| has_records(cluster, *id)) })
    );
    let winner = ids.into_iter().find(|id| has_records(&site.cluster, *id)).unwrap();

    // The only log names a voter that has voted, and that still has no records.
    ids.iter().for_each(|id| site.cluster.kill(*id));
    site.cluster.drop_requests(None);
    assert_eq!(site.start(&[winner, others(winner)[0]]), winner);
}

#[test]
fn a_voter_that_is_formatted_as_standalone_again_stops_before_it_leads() {
    // The only peer that knows the voter may be restarting.
    for delay in [0, 3].map(Duration::from_secs) {
        let mut site = Site::new(3, false);
        let [formatted, intact, down] = [1, 2, 3].map(controller);
        site.start(&[formatted, intact, down]);
        site.create_topic();
        site.cluster.run_for(Duration::from_secs(1));
        [formatted, intact, down].into_iter().for_each(|id| site.cluster.kill(id));
        site.format_standalone(formatted);
        site.cluster.allow_faults();

        site.cluster.start(formatted);
        site.cluster.run_for(delay);
        site.cluster.start(intact);
        site.assert_no_leader();

        // The refusal has changed nothing, so a restart meets it too.
        for _ in 0..2 {
            let failure = site.cluster.failure(formatted).unwrap().to_string();
            let advice = format!("--cluster-id {CLUSTER} --no-initial-controllers");
            assert!(failure.contains(&advice), "{failure}");
            site.cluster.start(formatted);
            site.assert_no_leader();
        }

        site.initial_voters = None;
        site.format_again(formatted);
        site.assert_all_have_the_topic();
    }
}

#[test]
fn the_first_voter_of_a_new_quorum_waits_only_for_silent_servers() {
    for (are_others_running, wait) in [(true, 1), (false, 6)] {
        let mut site = Site::new(3, false);
        site.format_standalone(controller(1));
        site.initial_voters = None;
        for id in [2, 3].map(controller) {
            site.format_again(id);
            if are_others_running {
                site.cluster.start(id);
            }
        }

        site.cluster.start(controller(1));
        let leads = |cluster: &TestCluster| cluster.active_controller() == Some(controller(1));
        assert!(site.cluster.run_until(Duration::from_secs(wait), leads));
    }
}

#[test]
fn health_names_a_voter_that_abstains_until_it_has_caught_up() {
    let mut site = Site::new(3, false);
    let [intact, formatted, down] = [1, 2, 3].map(controller);
    site.start(&[intact, formatted, down]);
    site.create_topic();
    site.cluster.kill(down);
    site.cluster.kill(formatted);
    site.format_again(formatted);
    site.cluster.start(formatted);
    site.cluster.kill(intact);
    site.cluster.start(intact);
    site.assert_no_leader();

    let own_problems = |cluster: &mut TestCluster| {
        let mut request = DescribeQuorumRequest::default();
        HealthRequest::default().add_to_request(&mut request);
        let Some(Response::DescribeQuorum(response)) = cluster.call(formatted, &request.into())
        else {
            panic!("no response");
        };
        format!("{:?}", HealthReport::from_response(&response).unwrap().own_problems)
    };
    let problems = own_problems(&mut site.cluster);
    for words in ["notVoting", "Controller 2 has lost its log", "a broker", "a backup"] {
        assert!(problems.contains(words), "{problems}");
    }

    site.assert_all_have_the_topic();
    site.cluster.run_for(Duration::from_secs(1));
    assert_eq!(own_problems(&mut site.cluster), "[]");
}
