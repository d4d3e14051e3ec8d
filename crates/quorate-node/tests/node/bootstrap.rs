//! The rule for bootstrap: each row of its table, and bootstraps with crashes and lost disks at
//! random moments.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use quorate_node::bootstrap::{
    Answer, BootstrapPermission, ClusterBootstrap, DirectoryState, Discovery, DiscoveryNode,
    DiscoveryOutput, NodeStatus, StatusRequest,
};
use quorate_node::io::{AcceptedPeer, Address, ConnId, Node, NodeInput, NodeOutput, Now};
use quorate_protocol::codec::RawTaggedField;
use quorate_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, RequestHeader, encode_request,
};
use quorate_storage::MetaProperties;
use quorate_storage::vfs::{MemVfs, Vfs};
use quorate_types::{DirectoryId, MonoTime, NodeId, Rng, WallTime};

fn address(id: i32) -> Address {
    Address::new(format!("fd00::{id}"), 7101)
}

fn directory(id: i32) -> DirectoryId {
    DirectoryId(Rng::new(id as u64).uuid())
}

/// One of three nodes.
fn node(id: i32, state: DirectoryState) -> NodeStatus {
    let peers = (1..=3).map(|id| (NodeId(id), address(id))).collect();
    NodeStatus { name: "Locks".into(), node: NodeId(id), directory: directory(id), peers, state }
}

fn empty(id: i32) -> NodeStatus {
    node(id, DirectoryState::Empty)
}

fn restored(id: i32, backup: &str) -> NodeStatus {
    node(id, DirectoryState::Restored { backup: backup.into() })
}

fn bootstrap(cluster_id: &str, initial_voters: &[i32]) -> ClusterBootstrap {
    let initial_voters =
        initial_voters.iter().map(|id| (NodeId(*id), (address(*id), directory(*id))));
    ClusterBootstrap { cluster_id: cluster_id.into(), initial_voters: initial_voters.collect() }
}

/// A member of a cluster that it has bootstrapped alone.
fn member(id: i32, cluster_id: &str) -> NodeStatus {
    node(id, DirectoryState::Member(bootstrap(cluster_id, &[id])))
}

/// Changes the address of node 1 in the list of a node.
fn with_other_list(mut status: NodeStatus) -> NodeStatus {
    status.peers.insert(NodeId(1), address(9));
    status
}

fn permission(new_cluster_id: Option<&str>) -> BootstrapPermission {
    match new_cluster_id {
        Some(id) => BootstrapPermission::Granted { cluster_id: id.to_owned() },
        None => BootstrapPermission::Missing { setting: "--bootstrap" },
    }
}

/// The answer of a node after it has passed the wire.
fn answer(status: &NodeStatus) -> Answer {
    let mut response = ApiVersionsResponse::default();
    status.add_to_response(&mut response);
    Answer::from_response(&response)
}

/// The bootstrap that a node saves, or its first warning. `peers` run at the addresses of these
/// ids.
fn outcome_with_id(
    own: NodeStatus,
    new_cluster_id: Option<&str>,
    peers: &[(i32, NodeStatus)],
) -> Result<ClusterBootstrap, String> {
    let mut now = MonoTime::ZERO;
    let mut discovery = Discovery::new(own, permission(new_cluster_id), now);
    loop {
        match discovery.poll() {
            Some(DiscoveryOutput::Request { id, to, .. }) => {
                let peer = peers.iter().find(|(at, _)| address(*at) == to);
                discovery.on_answer(now, id, peer.map_or(Answer::Silent, |(_, it)| answer(it)));
            }
            Some(DiscoveryOutput::Save(bootstrap)) => return Ok(bootstrap),
            Some(DiscoveryOutput::Warning(text)) => return Err(text),
            None => {
                now = discovery.deadline().expect("a next round");
                discovery.tick(now);
            }
        }
    }
}

fn outcome(own: NodeStatus, peers: &[NodeStatus]) -> Result<ClusterBootstrap, String> {
    let peers: Vec<_> = peers.iter().map(|peer| (peer.node.0, peer.clone())).collect();
    outcome_with_id(own, Some("new"), &peers)
}

#[track_caller]
fn assert_waits(outcome: Result<ClusterBootstrap, String>, reason: &str) {
    let warning = outcome.unwrap_err();
    assert!(warning.contains(reason), "{warning}");
}

#[test]
fn the_lowest_id_bootstraps_when_all_are_empty() {
    assert_eq!(outcome(empty(1), &[empty(2), empty(3)]), Ok(bootstrap("new", &[1, 2, 3])));
    assert_waits(outcome(empty(2), &[empty(1), empty(3)]), "node 1 has the lowest id");
}

#[test]
fn a_node_waits_for_every_initial_voter_and_names_it() {
    let silent = "node 3 at [fd00::3]:7101 does not respond";
    assert_waits(outcome(empty(1), &[empty(2)]), silent);
    let saving = node(3, DirectoryState::Saving);
    assert_waits(outcome(empty(1), &[empty(2), saving]), "node 3 is writing");
}

#[test]
fn a_single_node_and_a_joining_node_bootstrap_nothing() {
    for status in [empty(1), restored(1, "monday")] {
        let alone = NodeStatus { peers: [(NodeId(1), address(1))].into(), ..status };
        assert_waits(outcome(alone, &[]), "only when it is told to");
    }
    let peers = [(2, empty(2)), (3, empty(3))];
    assert_waits(outcome_with_id(empty(1), None, &peers), "no peer has answered as a member");
}

#[test]
fn one_member_is_enough_to_join() {
    assert_eq!(outcome(empty(1), &[member(3, "old")]), Ok(bootstrap("old", &[3])));

    // It was started alone, and the others with the whole list.
    let alone = NodeStatus { peers: [(NodeId(3), address(3))].into(), ..member(3, "old") };
    assert_eq!(outcome(empty(1), &[empty(2), alone]), Ok(bootstrap("old", &[3])));
}

#[test]
fn answers_of_other_nodes_or_programs_do_not_count() {
    let swapped = [(2, empty(3)), (3, empty(2))];
    assert_waits(outcome_with_id(empty(1), Some("new"), &swapped), "answers as node 3");
    let twice = [(2, empty(2)), (3, empty(2))];
    assert_waits(outcome_with_id(empty(1), Some("new"), &twice), "answers as node 2");

    let queue = NodeStatus { name: "Queue".into(), ..member(3, "old") };
    assert_waits(outcome(empty(1), &[empty(2), queue]), "belongs to \"Queue\", not to \"Locks\"");
    assert_waits(outcome(empty(1), &[empty(2), with_other_list(empty(3))]), "the same list");
    assert_eq!(Answer::from_response(&ApiVersionsResponse::default()), Answer::Unsupported);
}

#[test]
fn a_node_does_not_choose_between_clusters_unless_it_is_an_initial_voter() {
    let both = "node 2 belongs to the cluster \"a\", but node 3 to \"b\"";
    assert_waits(outcome(empty(1), &[member(2, "a"), member(3, "b")]), both);

    let ours = bootstrap("b", &[1, 3]);
    let initial_voter = node(3, DirectoryState::Member(ours.clone()));
    assert_eq!(outcome(empty(1), &[member(2, "a"), initial_voter]), Ok(ours));
}

#[test]
fn members_with_other_addresses_are_believed_only_as_a_majority() {
    let stranger = with_other_list(member(3, "other"));
    assert_waits(outcome(empty(1), std::slice::from_ref(&stranger)), "but has the peers");

    let second = NodeStatus { node: NodeId(2), ..stranger.clone() };
    assert_eq!(outcome(empty(1), &[second, stranger]), Ok(bootstrap("other", &[3])));
}

#[test]
fn a_majority_that_was_restored_from_one_backup_bootstraps_without_the_empty_nodes() {
    let bootstrapped = outcome(restored(2, "monday"), &[empty(1), restored(3, "monday")]);
    assert_eq!(bootstrapped, Ok(bootstrap("new", &[2, 3])));
    let waiting = outcome(empty(1), &[restored(2, "monday"), restored(3, "monday")]);
    assert_waits(waiting, "node 2 has the lowest id");

    let advice = "are empty: 2, 3; stop them, delete the files";
    assert_waits(outcome(restored(1, "monday"), &[empty(2), empty(3)]), advice);
    let mixed = [restored(2, "monday"), restored(3, "friday")];
    assert_waits(outcome(restored(1, "monday"), &mixed), "the same backup");
    let with_old = [restored(2, "monday"), member(3, "old")];
    assert_waits(outcome(restored(1, "monday"), &with_old), "bootstrapped without this directory");
}

#[test]
fn requests_and_bootstraps_are_read_as_they_were_written() {
    for is_confirmation in [false, true] {
        let request = StatusRequest { is_confirmation };
        assert_eq!(StatusRequest::from_request(&request.to_request()), Some(request));
    }
    assert_eq!(StatusRequest::from_request(&ApiVersionsRequest::from_quorate()), None);

    let vfs = MemVfs::default();
    let path = Path::new("/data");
    let saved = bootstrap("id", &[1, 2]);
    vfs.create_dir_all(path).unwrap();
    saved.save(&vfs, path, empty(3).key(), WallTime(0)).unwrap();
    assert_eq!(MetaProperties::read(&vfs, path).unwrap().cluster_id.as_deref(), Some("id"));
    assert_eq!(ClusterBootstrap::read(&vfs, path, "id").unwrap(), saved);
}

/// Something that happens later, in any order. `process` is the one that waits for it.
enum Pending {
    Request { process: u64, id: u64, to: usize, request: StatusRequest },
    Answer { process: u64, id: u64, answer: Answer },
    Save { process: u64, bootstrap: ClusterBootstrap },
}

struct Machine {
    disk: NodeStatus,
    process: u64,
    discovery: Discovery,
}

/// Nodes on a network that delays, reorders and loses messages.
struct BootstrappingNodes {
    rng: Rng,
    now: MonoTime,
    machines: Vec<Machine>,
    pending: Vec<Pending>,
}

impl BootstrappingNodes {
    fn new(seed: u64) -> BootstrappingNodes {
        let rng = Rng::new(seed);
        let mut world =
            BootstrappingNodes { rng, now: MonoTime::ZERO, machines: vec![], pending: vec![] };
        world.machines = (1..=3).map(|id| world.start(empty(id))).collect();
        world
    }

    fn start(&mut self, disk: NodeStatus) -> Machine {
        let process = self.rng.next_u64();
        let discovery =
            Discovery::new(disk.clone(), permission(Some(&process.to_string())), self.now);
        Machine { disk, process, discovery }
    }

    fn crash(&mut self, index: usize, loses_disk: bool) {
        let mut disk = self.machines[index].disk.clone();
        if loses_disk {
            disk.directory = DirectoryId(self.rng.uuid());
            disk.state = DirectoryState::Empty;
        }
        self.machines[index] = self.start(disk);
    }

    fn step(&mut self) {
        self.now = self.now + Duration::from_millis(30);
        for machine in &mut self.machines {
            machine.discovery.tick(self.now);
            while let Some(output) = machine.discovery.poll() {
                let process = machine.process;
                self.pending.push(match output {
                    DiscoveryOutput::Request { id, to, request } => {
                        let to = (1..=3).position(|id| address(id) == to).unwrap();
                        Pending::Request { process, id, to, request }
                    }
                    DiscoveryOutput::Save(bootstrap) => Pending::Save { process, bootstrap },
                    DiscoveryOutput::Warning(_) => continue,
                });
            }
        }

        // Mostly the newest event is next, so that others are overtaken by whole bootstraps.
        let count = self.pending.len();
        if count > 0 {
            let index = if self.rng.one_in(6) { self.rng.index(count) } else { count - 1 };
            let event = self.pending.remove(index);
            self.deliver(event);
        }
    }

    fn deliver(&mut self, event: Pending) {
        match event {
            Pending::Request { process, id, to, request } => {
                let status = self.machines[to].discovery.on_request(self.now, request).clone();
                let answer = match self.rng.one_in(30) {
                    true => Answer::Silent,
                    false => Answer::Status(status),
                };
                let position = self.rng.index(self.pending.len() + 1);
                self.pending.insert(position, Pending::Answer { process, id, answer });
            }
            Pending::Answer { process, id, answer } => {
                if let Some(machine) = self.machines.iter_mut().find(|it| it.process == process) {
                    machine.discovery.on_answer(self.now, id, answer);
                }
            }
            Pending::Save { process, bootstrap } => {
                if let Some(machine) = self.machines.iter_mut().find(|it| it.process == process) {
                    machine.disk.state = DirectoryState::Member(bootstrap);
                    machine.discovery.on_saved();
                }
            }
        }
    }

    /// The cluster ids on the disks, by the indexes of the machines.
    fn cluster_ids(&self) -> BTreeMap<usize, &str> {
        let disks = self.machines.iter().map(|machine| &machine.disk).enumerate();
        disks.filter_map(|(index, disk)| Some((index, &*disk.bootstrap()?.cluster_id))).collect()
    }
}

#[test]
fn all_nodes_agree_although_any_of_them_crashes_or_loses_its_disk_at_any_moment() {
    const STEPS_WITH_FAULTS: usize = 400;

    for seed in 0..500 {
        let mut world = BootstrappingNodes::new(seed);
        for step in 0.. {
            world.step();
            let ids = world.cluster_ids();
            assert!(ids.values().collect::<BTreeSet<_>>().len() <= 1, "seed {seed}: {ids:?}");
            if step >= STEPS_WITH_FAULTS {
                if ids.len() == 3 {
                    break;
                }
                assert!(step < 10 * STEPS_WITH_FAULTS, "seed {seed}: only {ids:?} are members");
                continue;
            }

            // Members lose their disks soon, so that bootstraps are cut short again and again.
            let members: Vec<usize> = ids.into_keys().collect();
            for index in 0..3 {
                if members.contains(&index) && world.rng.one_in(8) {
                    world.crash(index, true);
                } else if world.rng.one_in(100) {
                    let loses_disk = world.rng.one_in(2);
                    world.crash(index, loses_disk);
                }
            }
        }
    }
}

#[test]
fn a_node_without_a_cluster_does_not_decode_any_number_of_tags() {
    for (tag_count, is_answered) in [(1, true), (1000, false)] {
        let now = Now { mono: MonoTime::ZERO, wall: WallTime(0) };
        let discovery = Discovery::new(empty(1), permission(None), now.mono);
        let mut node = DiscoveryNode::new(discovery, Default::default(), Duration::from_secs(1));

        let field = |tag| RawTaggedField { tag, data: vec![0; 32].into() };
        let unknown_tags = (0..tag_count).map(field).collect();
        let request = ApiVersionsRequest { unknown_tags, ..Default::default() };
        let header = RequestHeader { api_key: 18, api_version: 3, ..Default::default() };
        let conn = ConnId::Accepted(1);
        let frame = encode_request(&header, &request).unwrap();

        node.handle(now, NodeInput::Accepted { conn, peer: AcceptedPeer::default() });
        node.handle(now, NodeInput::Frame { conn, frame });
        node.drive(now);
        let mut outputs = std::iter::from_fn(|| node.poll());
        assert_eq!(outputs.any(|it| matches!(it, NodeOutput::Send { .. })), is_answered);
    }
}

#[test]
fn empty_nodes_without_a_permission_name_the_step_and_the_node_that_needs_it() {
    let warning = outcome_with_id(empty(3), None, &[(1, empty(1)), (2, empty(2))]).unwrap_err();
    assert!(warning.ends_with("start node 1 once with --bootstrap"), "{warning}");

    // The silent node may have the cluster.
    let warning = outcome_with_id(empty(3), None, &[(2, empty(2))]).unwrap_err();
    assert!(!warning.contains("--bootstrap"), "{warning}");
}
