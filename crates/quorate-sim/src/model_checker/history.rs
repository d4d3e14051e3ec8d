//! Histories as text: one line for each step. They can be replayed.

use std::fmt::{self, Write as _};

use quorate_raft::rpc;
use quorate_types::{ErrorCode, NodeId, Offset};

use super::cluster_model::{ClusterModel, ModelAction};
use super::disk::Payload;
use super::scope::{ScopeError, SearchScope};
use super::state::{CRASHED_CALLER, CallPhase, ClusterState, OpenCall};
use super::transitions::{MessageId, ModelEvent, ModelMessage, NodeStateId};
use crate::violation::InvariantViolation;

/// A scope, one line for each step, and the violated invariant.
///
/// Comments start with `#`: they show the message that arrives, and the nodes that change. The last
/// line can be `quiet`, for a network without further faults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionHistory {
    /// The text.
    pub text: String,
    /// The violated invariant.
    pub violation: Option<InvariantViolation>,
}

/// Why a history cannot be replayed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// The first line is not a scope.
    #[error("the first line of a history is its scope: {0}")]
    Scope(#[from] ScopeError),
    /// A step is impossible in its state.
    #[error(
        "`{command}` is impossible in line {line}; if the protocol has changed since the history was \
         written, search again"
    )]
    Impossible {
        /// The line, counted from 1.
        line: usize,
        /// The step.
        command: String,
    },
}

/// Replays a history. Its comments are ignored and written again.
///
/// # Errors
/// See [`ReplayError`]. A violated invariant is not an error.
pub fn replay(history: &str) -> Result<ActionHistory, ReplayError> {
    let mut lines = (1..)
        .zip(history.lines())
        .map(|(at, line)| (at, line.split('#').next().unwrap_or_default().trim()))
        .filter(|(_, line)| !line.is_empty());
    let scope: SearchScope = lines.next().unwrap_or_default().1.parse()?;

    let (mut cluster, mut state) = match ClusterModel::new(scope.clone()) {
        Ok(cluster) => cluster,
        Err(violation) => return Ok(ActionHistory::of_failed_start(&scope, violation)),
    };
    let mut writer = HistoryWriter::new(&scope);

    for (line, command) in lines {
        if command == "quiet" {
            writer.write_quiet_steps(&mut cluster, &state);
            break;
        }
        let impossible = || ReplayError::Impossible { line, command: command.into() };
        let action = parse_action(&cluster, &state, command).ok_or_else(impossible)?;
        match writer.step(&mut cluster, &state, action) {
            Some(next) => state = next,
            None if writer.0.violation.is_some() => break,
            None => return Err(impossible()),
        }
    }
    Ok(writer.0)
}

impl ActionHistory {
    /// The history of a cluster that violated an invariant at its start.
    pub(super) fn of_failed_start(
        scope: &SearchScope,
        violation: InvariantViolation,
    ) -> ActionHistory {
        let mut writer = HistoryWriter::new(scope);
        writer.fail(violation);
        writer.0
    }

    /// The history of actions that led to a violation, or to a state from which a quiet network
    /// does.
    pub(super) fn of_actions(
        cluster: &mut ClusterModel,
        first: &ClusterState,
        actions: &[ModelAction],
        violation: InvariantViolation,
    ) -> ActionHistory {
        let mut writer = HistoryWriter::new(&cluster.scope);
        let mut state = *first;
        for action in actions {
            match writer.step(cluster, &state, *action) {
                Some(next) => state = next,
                None => return writer.0,
            }
        }
        writer.write_quiet_steps(cluster, &state);
        if writer.0.violation.is_none() {
            writer.fail(violation);
        }
        writer.0
    }
}

impl fmt::Display for ActionHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

struct HistoryWriter(ActionHistory);

impl HistoryWriter {
    fn new(scope: &SearchScope) -> HistoryWriter {
        HistoryWriter(ActionHistory { text: format!("{scope}\n"), violation: None })
    }

    fn write_line(&mut self, line: fmt::Arguments<'_>) {
        writeln!(self.0.text, "{line}").expect("writing to a string succeeds");
    }

    fn fail(&mut self, violation: InvariantViolation) {
        self.write_line(format_args!("# VIOLATED {violation}"));
        self.0.violation = Some(violation);
    }

    /// Writes a step; `None` if it violates an invariant or is impossible.
    fn step(
        &mut self,
        cluster: &mut ClusterModel,
        state: &ClusterState,
        action: ModelAction,
    ) -> Option<ClusterState> {
        let command = format_action(state, action);
        match describe_action(cluster, state, action) {
            Some(message) => self.write_line(format_args!("{command:<16} # {message}")),
            None => self.write_line(format_args!("{command}")),
        }

        let next = match cluster.apply(state, action) {
            Ok(next) => next?,
            Err(violation) => {
                self.fail(violation);
                return None;
            }
        };

        for node in cluster.node_ids() {
            let before = describe_node(cluster, state.node(node));
            let after = describe_node(cluster, next.node(node));
            if before != after {
                self.write_line(format_args!("{:<16} #   {node} {after}", ""));
            }
        }
        Some(next)
    }

    /// Writes the steps of a quiet network as comments.
    fn write_quiet_steps(&mut self, cluster: &mut ClusterModel, state: &ClusterState) {
        const MAX_STEPS: usize = 100;
        self.write_line(format_args!("quiet"));
        let (actions, verdict) = cluster.quiet_steps(state);
        let mut state = *state;
        for action in actions.iter().take(MAX_STEPS) {
            let message = describe_action(cluster, &state, *action).unwrap_or_default();
            self.write_line(format_args!("# {:<14} # {message}", format_action(&state, *action)));
            let Ok(Some(next)) = cluster.apply(&state, *action) else {
                break;
            };
            state = next;
        }
        if let Err(violation) = verdict {
            self.fail(violation);
        }
    }
}

/// The line of a step.
fn format_action(state: &ClusterState, action: ModelAction) -> String {
    let of_call = |verb: &str, at: u8| {
        let at = usize::from(at);
        let OpenCall { from, to, .. } = state.calls[at];
        let older = state.calls[..at].iter().filter(|call| (call.from, call.to) == (from, to));
        let position = match older.count() {
            0 => String::new(),
            older => format!(" {}", older + 1),
        };
        let from = if from == CRASHED_CALLER { 0 } else { from };
        format!("{verb} {from} {to}{position}")
    };

    match action {
        ModelAction::Deliver(at) => match state.calls[usize::from(at)].phase {
            CallPhase::Responded(_) => of_call("response", at),
            _ => of_call("request", at),
        },
        ModelAction::DeliverAndKeep(at) => of_call("keep", at),
        ModelAction::DeliverOldResponse => "old-response".into(),
        ModelAction::Lose(at) => of_call("lose", at),
        ModelAction::Duplicate(at) => of_call("duplicate", at),
        ModelAction::Event(node, event) => match event {
            ModelEvent::Sync => format!("sync {node}"),
            ModelEvent::SyncAll => format!("sync-all {node}"),
            ModelEvent::NextTimeout => format!("next-timeout {node}"),
            ModelEvent::Timeout => format!("timeout {node}"),
            ModelEvent::Crash => format!("crash {node}"),
            ModelEvent::Append => format!("append {node}"),
            ModelEvent::Resign => format!("resign {node}"),
            ModelEvent::Snapshot => format!("snapshot {node}"),
            ModelEvent::SnapshotAt(end) => format!("snapshot {node} at {end}"),
            ModelEvent::Compact { start, keeps_snapshots } => {
                let suffix = if keeps_snapshots { ", keep snapshots" } else { "" };
                format!("compact {node} to {start}{suffix}")
            }
            ModelEvent::PeerDown(other) => format!("peer-down {node} {other}"),
        },
        ModelAction::ChangeVoter(leader, node) => format!("change-voter {leader} {node}"),
    }
}

/// The step of a line.
fn parse_action(cluster: &ClusterModel, state: &ClusterState, line: &str) -> Option<ModelAction> {
    let mut actions = Vec::new();
    cluster.actions(state, |_| true, &mut actions);
    actions.into_iter().find(|action| format_action(state, *action) == line)
}

/// The message of a step.
fn describe_action(
    cluster: &ClusterModel,
    state: &ClusterState,
    action: ModelAction,
) -> Option<String> {
    if action == ModelAction::DeliverOldResponse {
        return state.old_response.map(|(_, response)| describe_message(cluster, response));
    }

    let (ModelAction::Deliver(at)
    | ModelAction::DeliverAndKeep(at)
    | ModelAction::Lose(at)
    | ModelAction::Duplicate(at)) = action
    else {
        return None;
    };
    match state.calls[usize::from(at)].phase {
        CallPhase::Requested(id) | CallPhase::Responded(id) => Some(describe_message(cluster, id)),
        CallPhase::Pending(_) => None,
    }
}

fn describe_node(cluster: &ClusterModel, node: NodeStateId) -> String {
    let view = cluster.view(node);
    let raft = &cluster.transitions.nodes[node as usize].node.raft;
    let election = raft.election();
    let name = |node: Option<NodeId>| node.map_or("nobody".into(), |node| node.to_string());
    format!(
        "{} in epoch {}, led by {}, voted for {}, log {}, on disk {}, committed {}",
        raft.role(),
        election.epoch,
        name(election.leader),
        name(election.voted.map(|key| key.id)),
        view.log,
        view.synced_log,
        view.high_watermark
    )
}

fn describe_message(cluster: &ClusterModel, message: MessageId) -> String {
    match cluster.transitions.message(message) {
        ModelMessage::Request(request) => describe_request(request),
        ModelMessage::Response(response) => match response {
            Ok(response) => describe_response(response),
            Err(error) => error.to_string(),
        },
    }
}

fn describe_request(request: &rpc::Request) -> String {
    match request {
        rpc::Request::Vote(vote) => {
            let kind = if vote.pre_vote { "pre-vote" } else { "vote" };
            format!("{kind} in epoch {}, log {}", vote.epoch, vote.last)
        }
        rpc::Request::BeginQuorumEpoch(begin) => format!("begin epoch {}", begin.epoch),
        rpc::Request::EndQuorumEpoch(end) => format!("end epoch {}", end.epoch),
        rpc::Request::Fetch(fetch) => {
            let end = format!("{}@{}", fetch.offset, fetch.last_epoch);
            format!("fetch in epoch {} from {end}", fetch.epoch)
        }
        rpc::Request::FetchSnapshot(fetch) => {
            format!("fetch snapshot {} from byte {}", fetch.id, fetch.position)
        }
        other => format!("{other:?}"),
    }
}

fn describe_response(response: &rpc::PeerResponse<Payload>) -> String {
    let text = match response {
        _ if response.error() != ErrorCode::None => response.error().name().into(),
        rpc::PeerResponse::Vote(response) if response.granted => "granted".into(),
        rpc::PeerResponse::Vote(_) => "denied".into(),
        rpc::PeerResponse::Fetch(response) => {
            let body = match &response.body {
                rpc::FetchResult::Nothing => "nothing new".into(),
                rpc::FetchResult::Records(batches) => format!("{} batches", batches.len()),
                rpc::FetchResult::Diverging(end) => format!("diverging after {end}"),
                rpc::FetchResult::Snapshot(id) => format!("snapshot {id}"),
            };
            let committed = Offset::to_wire(response.high_watermark);
            format!("{body}, committed {committed}")
        }
        _ => "done".into(),
    };

    match response.leadership() {
        Some(known) => {
            let leader = known.leader.map_or("nobody".into(), |node| node.to_string());
            format!("{text}, epoch {} led by {leader}", known.epoch)
        }
        None => text,
    }
}
