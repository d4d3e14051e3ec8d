//! The rule of cluster bootstrap: what a node without a cluster does with the answers of its peers.
//!
//! An answer counts only if it has the node id that the list of peers expects at that address, and
//! the same name. The first row that applies decides:
//!
//! | The answers | Decision |
//! |---|---|
//! | a member's bootstrap names this directory | adopt it, as an initial voter |
//! | members of several clusters | wait |
//! | a member, and this directory was restored | wait: its data are not the cluster's |
//! | only members whose peers have other addresses than ours, and they are no majority | wait |
//! | a member | adopt its bootstrap, as an observer |
//! | no member, and this node has no permission to bootstrap, or is alone | wait |
//! | a peer is silent, does not count, has other peers, or is saving a bootstrap | wait |
//! | nodes were restored from different backups, or are no majority | wait |
//! | an initial voter has a lower id | wait until it has bootstrapped |
//! | otherwise | bootstrap |
//!
//! The initial voters are the restored nodes. If there are none, all nodes are initial voters.

use std::collections::{BTreeMap, BTreeSet};

use quorate_types::NodeId;

use super::BootstrapPermission;
use super::status::{
    Answer, ClusterBootstrap, DirectoryState, InitialVoters, NodeStatus, peers_text,
};

/// What a node does after a round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Decision {
    /// Bootstrap this cluster, if the answers are confirmed.
    Bootstrap(ClusterBootstrap),
    /// Become a member of this cluster.
    Adopt(ClusterBootstrap),
    /// Ask again. The text says why, and what an operator can do.
    Wait(String),
}

/// Applies the table of the [module](self).
pub(super) fn decide(
    own: &NodeStatus,
    permission: &BootstrapPermission,
    answers: &BTreeMap<NodeId, Answer>,
) -> Decision {
    let mut peers = Vec::new();
    let mut problems = Vec::new();
    for (id, address) in own.other_peers() {
        match check_answer(own, id, answers.get(&id).unwrap_or(&Answer::Silent)) {
            Ok(status) => peers.push(status),
            Err(problem) => problems.push(format!("node {id} at {address} {problem}")),
        }
    }

    let members: Vec<(&NodeStatus, &ClusterBootstrap)> =
        peers.iter().filter_map(|peer| Some((*peer, peer.bootstrap()?))).collect();
    if !members.is_empty() {
        return decide_with_members(own, &members);
    }

    let cluster_id = match permission {
        BootstrapPermission::Granted { cluster_id } => cluster_id,
        BootstrapPermission::Missing { setting } => {
            // A silent peer may have the cluster, and then nobody should begin another.
            if problems.is_empty() {
                problems.push(advice_without_permission(own, &peers, setting));
            }
            return Decision::Wait(format!(
                "it joins a cluster, but no peer has answered as a member; {}",
                problems.join("; ")
            ));
        }
    };
    problems.extend(peers.iter().filter_map(|peer| obstacle_to_bootstrap(own, peer)));
    if !problems.is_empty() {
        let rule = "a cluster is bootstrapped only when all of its initial voters have answered";
        return Decision::Wait(format!("{}; {rule}", problems.join("; ")));
    }

    peers.push(own);
    decide_without_members(own, cluster_id, &peers)
}

/// What lets a cluster begin if all peers have answered, and none of them is a member.
fn advice_without_permission(own: &NodeStatus, peers: &[&NodeStatus], setting: &str) -> String {
    if let Some(restored) = peers.iter().find(|peer| peer.backup().is_some()) {
        return format!("node {} was restored from a backup; see its log", restored.node);
    }

    let lowest = peers.iter().map(|peer| peer.node).fold(own.node, NodeId::min);
    format!(
        "if all disks were lost, mount them again or restore a backup; only if the cluster is new, \
         start node {lowest} once with {setting}"
    )
}

/// The status in an answer, or why the answer does not count.
fn check_answer<'a>(
    own: &NodeStatus,
    expected: NodeId,
    answer: &'a Answer,
) -> Result<&'a NodeStatus, String> {
    match answer {
        Answer::Silent => Err("does not respond".to_owned()),
        Answer::Unsupported => {
            Err("does not report its state: it is another program, an earlier version, runs standalone, or was formatted; or this node lacks a login or ClusterAction there".into())
        }
        Answer::Status(peer) if peer.name != own.name => {
            Err(format!("belongs to {:?}, not to {:?}", peer.name, own.name))
        }
        // The expected node runs elsewhere, and may hold data.
        Answer::Status(peer) if peer.node != expected => {
            Err(format!("answers as node {}: correct the addresses", peer.node))
        }
        Answer::Status(peer) => Ok(peer),
    }
}

/// At least one peer belongs to a cluster.
fn decide_with_members(own: &NodeStatus, members: &[(&NodeStatus, &ClusterBootstrap)]) -> Decision {
    // This node has answered the confirmation of that bootstrap, and the others count on its vote.
    if let Some((_, bootstrap)) =
        members.iter().find(|(_, theirs)| theirs.has_initial_voter(own.key()))
    {
        return Decision::Adopt((*bootstrap).clone());
    }

    let (first, bootstrap) = members[0];
    let id = first.node;
    let cluster_id = &bootstrap.cluster_id;
    if let Some((other, theirs)) =
        members.iter().find(|(_, theirs)| theirs.cluster_id != *cluster_id)
    {
        return Decision::Wait(format!(
            "node {id} belongs to the cluster {cluster_id:?}, but node {} to {:?}; stop the wrong \
             one, or correct the addresses",
            other.node, theirs.cluster_id
        ));
    }

    if matches!(own.state, DirectoryState::Restored { .. }) {
        return Decision::Wait(format!(
            "node {id} belongs to the cluster {cluster_id:?}, which was bootstrapped without this \
             directory; empty this directory to join that cluster, or, to replace that cluster, stop \
             that node, move its files away, because they may be newer than the backup, and restore it too"
        ));
    }

    // A node of another cluster may have got the address of a peer. Its list of peers then differs
    // from this node's list. The lists also differ after a node has moved, so a majority is
    // trusted: electing a leader needs a majority anyway.
    let has_matching_list = members.iter().any(|(member, _)| has_same_addresses(own, member));
    let is_majority = 2 * members.len() > own.other_peers().count();
    if !has_matching_list && !is_majority {
        return Decision::Wait(format!(
            "node {id} belongs to the cluster {cluster_id:?}, but has the peers {:?}; this node \
             joins when most of its own peers belong to that cluster",
            peers_text(&first.peers)
        ));
    }
    Decision::Adopt(bootstrap.clone())
}

/// Whether the nodes that are in both lists of peers have the same addresses there.
fn has_same_addresses(one: &NodeStatus, other: &NodeStatus) -> bool {
    one.peers.iter().all(|(id, address)| other.peers.get(id).is_none_or(|theirs| theirs == address))
}

/// Why no cluster can be bootstrapped with a peer that belongs to no cluster.
fn obstacle_to_bootstrap(own: &NodeStatus, peer: &NodeStatus) -> Option<String> {
    if peer.state == DirectoryState::Saving {
        return Some(format!("node {} is writing its cluster id to its disk", peer.node));
    }

    // The peer asks other nodes than this node does, and could become a member of another cluster.
    if peer.peers != own.peers {
        let theirs = peers_text(&peer.peers);
        let ours = peers_text(&own.peers);
        return Some(format!(
            "node {} has the peers {theirs:?}, but this node has {ours:?}: give all the same list",
            peer.node
        ));
    }
    None
}

/// All initial voters have answered, and each of these `nodes` is empty or restored.
fn decide_without_members(own: &NodeStatus, cluster_id: &str, nodes: &[&NodeStatus]) -> Decision {
    let (restored, empty): (Vec<&NodeStatus>, Vec<&NodeStatus>) =
        nodes.iter().partition(|node| node.backup().is_some());

    // Other nodes may have joined this node before it lost its disk or was restored.
    if nodes.len() == 1 {
        let reason =
            "it has no peers, and a single node bootstraps a cluster only when it is told to";
        return Decision::Wait(reason.to_owned());
    }

    // Raft would treat different records at the same offset as equal.
    let backups: BTreeSet<&str> = restored.iter().filter_map(|node| node.backup()).collect();
    if backups.len() > 1 {
        return Decision::Wait(format!(
            "nodes {} were not all restored from the same backup; restore one file for all",
            ids_text(&restored)
        ));
    }

    // A minority would hold the only copies of what it acknowledges.
    if !restored.is_empty() && restored.len() <= empty.len() {
        return Decision::Wait(format!(
            "most nodes must be restored from the backup, but these are empty: {}; stop them, \
             delete the files that their start has created, restore them too, and start them again",
            ids_text(&empty)
        ));
    }

    // An empty voter could help to elect a leader without the restored data.
    let initial_voters = if restored.is_empty() { empty } else { restored };
    let initial_voter = |node: &&NodeStatus| {
        Some((node.node, (own.peers.get(&node.node)?.clone(), node.directory)))
    };
    let initial_voters: InitialVoters = initial_voters.iter().filter_map(initial_voter).collect();
    match initial_voters.keys().next() {
        Some(lowest) if *lowest == own.node => Decision::Bootstrap(ClusterBootstrap {
            cluster_id: cluster_id.to_owned(),
            initial_voters,
        }),
        Some(lowest) => Decision::Wait(format!(
            "node {lowest} has the lowest id, but has not bootstrapped the cluster yet; see its log"
        )),
        None => Decision::Wait("it is not among its own peers".to_owned()),
    }
}

fn ids_text(nodes: &[&NodeStatus]) -> String {
    let ids: BTreeSet<NodeId> = nodes.iter().map(|node| node.node).collect();
    ids.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}
