//! Describes each event in a short line, for golden scripts and failures.

use quorate_raft::{Destination, rpc};
use quorate_types::{ControlRecord, ErrorCode, MonoTime, NodeId, Offset};

use crate::node::{DiskOp, Output, Payload};

pub fn format_time(now: MonoTime) -> String {
    format!("{:>8.3}", now.0 as f64 / 1000.0)
}

fn format_offset(of: Option<Offset>) -> String {
    of.map_or("?".into(), |offset| offset.to_string())
}

fn format_node(of: Option<NodeId>) -> String {
    of.map_or("nobody".into(), |node| node.to_string())
}

/// A request between nodes.
pub fn describe_request(body: &rpc::Request) -> String {
    match body {
        rpc::Request::Vote(vote) => {
            let kind = if vote.pre_vote { "pre-vote" } else { "vote" };
            format!("{kind} e{} log {}", vote.epoch, vote.last)
        }
        rpc::Request::BeginQuorumEpoch(begin) => format!("begin e{}", begin.epoch),
        rpc::Request::EndQuorumEpoch(end) => {
            let order: Vec<String> = end.successors.iter().map(|key| key.id.to_string()).collect();
            format!("end e{} successors [{}]", end.epoch, order.join(" "))
        }
        rpc::Request::Fetch(fetch) => format!(
            "fetch e{} from {}@{} hw {}",
            fetch.epoch, fetch.offset, fetch.last_epoch, fetch.high_watermark
        ),
        rpc::Request::FetchSnapshot(fetch) => {
            format!("fetch-snapshot {} from byte {}", fetch.id, fetch.position)
        }
        rpc::Request::AddVoter(add) => format!("add-voter {}", add.voter.id),
        rpc::Request::RemoveVoter(remove) => format!("remove-voter {}", remove.voter.id),
        rpc::Request::UpdateVoter(update) => format!("update-voter {}", update.voter.id),
        rpc::Request::DescribeQuorum
        | rpc::Request::TransferLeader(_)
        | rpc::Request::ApiVersions => format!("{body:?}"),
    }
}

/// A response between nodes; `None` if it is irrelevant.
pub fn describe_peer_response(body: &rpc::PeerResponse<Payload>) -> Option<String> {
    let leadership = body
        .leadership()
        .map(|known| format!(" (e{} led by {})", known.epoch, format_node(known.leader)));
    let leadership = leadership.unwrap_or_default();
    if body.error() != ErrorCode::None {
        return Some(format!("{}{leadership}", body.error().name()));
    }
    let line = match body {
        rpc::PeerResponse::Vote(reply) if reply.granted => "yes".into(),
        rpc::PeerResponse::Vote(_) => format!("no{leadership}"),
        rpc::PeerResponse::Fetch(answer) => {
            let hw = format_offset(answer.high_watermark);
            match &answer.body {
                rpc::FetchResult::Nothing => format!("nothing new, hw {hw}"),
                rpc::FetchResult::Records(batches) => {
                    let ends: Vec<String> = batches
                        .iter()
                        .map(|batch| format!("{}..{}", batch.base, batch.end))
                        .collect();
                    format!("records {}, hw {hw}", ends.join(" "))
                }
                rpc::FetchResult::Diverging(at) => format!("diverging, mine is {at}"),
                rpc::FetchResult::Snapshot(id) => format!("load snapshot {id}"),
            }
        }
        rpc::PeerResponse::FetchSnapshot(answer) => {
            format!("bytes {}+{} of {}", answer.position, answer.len, answer.size)
        }
        rpc::PeerResponse::AddVoter(_)
        | rpc::PeerResponse::RemoveVoter(_)
        | rpc::PeerResponse::UpdateVoter(_) => "done".into(),
        _ => return None,
    };
    Some(line)
}

fn describe_control_record(of: &ControlRecord) -> String {
    match of {
        ControlRecord::LeaderChange { leader, .. } => format!("LeaderChange({leader})"),
        ControlRecord::KRaftVersion(version) => format!("KRaftVersion({})", version.0),
        ControlRecord::Voters(set) => {
            let ids: Vec<String> = set.ids().map(|id| id.to_string()).collect();
            format!("Voters({})", ids.join(" "))
        }
        other => format!("{other:?}"),
    }
}

/// An output, except requests and responses, which are described when they arrive.
pub fn describe_output(output: &Output) -> Option<String> {
    let line = match output {
        Output::Disk { op, .. } => match op {
            DiskOp::SaveElection(state) => format!(
                "writes epoch {} leader {} vote {}",
                state.epoch,
                format_node(state.leader),
                format_node(state.voted.map(|key| key.id))
            ),
            DiskOp::Append(batches) => {
                let first = &batches[0];
                let last = &batches[batches.len() - 1];
                format!("writes {}..{}", first.base, last.end)
            }
            DiskOp::AppendControl { base, records, .. } => {
                let records: Vec<String> = records.iter().map(describe_control_record).collect();
                format!("writes {} at {base}", records.join(" "))
            }
            DiskOp::Truncate { end } => format!("truncates to {end}"),
            DiskOp::SnapshotChunk { position, .. } => format!("writes a piece at byte {position}"),
            DiskOp::InstallSnapshot { id } => format!("installs {id}"),
            DiskOp::DropSnapshot { id } => format!("drops {id}"),
        },
        Output::SendRequest {
            to: Destination::Node { .. } | Destination::Bootstrap(_), ..
        }
        | Output::SendResponse { .. } => return None,
        Output::HighWatermark(end) => format!("sees {end} committed"),
        Output::Leader { epoch, epoch_start: Some(from), .. } => {
            format!("LEADS epoch {epoch} from {from}")
        }
        Output::Leader { epoch, leader, .. } => {
            format!("is in epoch {epoch}, led by {}", format_node(*leader))
        }
        Output::ReadConfirmed { upto, end } => format!("confirms reads up to {}, at {end}", upto.0),
        Output::LoadSnapshot { snapshot } => format!("starts over from {snapshot}"),
        Output::VotersChanged { version, voters } => {
            let ids: Vec<String> = voters.ids().map(|id| id.to_string()).collect();
            format!("has voters [{}] at kraft.version {}", ids.join(" "), version.0)
        }
        Output::Fatal { reason } => format!("FAILS: {reason}"),
        Output::TruncationRefused { to, .. } => format!("refuses to truncate to {to}"),
        Output::Stopped => "has stopped".into(),
    };
    Some(line)
}

/// The response to a forged request.
pub fn describe_response(body: &rpc::Response) -> String {
    let (error, leadership, rest) = match body {
        rpc::Response::Vote(reply) => {
            let vote = if reply.granted { "yes" } else { "no" };
            (reply.error, Some(&reply.leadership), vote.to_string())
        }
        rpc::Response::BeginQuorumEpoch(reply)
        | rpc::Response::EndQuorumEpoch(reply)
        | rpc::Response::UpdateVoter(reply) => {
            (reply.error, Some(&reply.leadership), "done".to_string())
        }
        rpc::Response::Fetch(reply) => {
            let hw = format_offset(reply.high_watermark);
            (reply.error, Some(&reply.leadership), format!("{:?}, hw {hw}", reply.body))
        }
        rpc::Response::FetchSnapshot(reply) => {
            let piece = format!("{} of {} bytes", reply.position, reply.size);
            (reply.error, Some(&reply.leadership), piece)
        }
        rpc::Response::AddVoter(reply) | rpc::Response::RemoveVoter(reply) => {
            (reply.error, None, "done".to_string())
        }
        rpc::Response::DescribeQuorum(reply) => {
            (reply.error, Some(&reply.leadership), String::new())
        }
        rpc::Response::TransferLeader(reply) => (reply.error, None, format_node(reply.successor)),
        rpc::Response::ApiVersions(response) => (response.error, None, String::new()),
    };
    let leadership =
        leadership.map(|known| format!(" (e{} led by {})", known.epoch, format_node(known.leader)));
    let leadership = leadership.unwrap_or_default();
    match error {
        ErrorCode::None => format!("{rest}{leadership}"),
        error => format!("{}{leadership}", error.name()),
    }
}
