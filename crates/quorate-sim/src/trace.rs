//! Frames and disk jobs as text for the trace.

use bytes::Bytes;
use quorate_node::disk::{DiskJob, DiskWrite};
use quorate_node::io::NodeInput;
use quorate_protocol::codec::Reader;
use quorate_protocol::messages::{ApiKey, RequestHeader};
use quorate_types::NodeId;

/// A frame that a process sends.
pub(crate) fn describe_frame(frame: &Bytes, is_request: bool, to: Option<NodeId>) -> String {
    let to = to.map_or_else(|| "a closed connection".to_owned(), |id| id.to_string());
    if !is_request {
        return format!("responds to {to} with {} bytes", frame.len());
    }
    match RequestHeader::read_from(&mut Reader::from_shared(frame)) {
        Ok(header) => {
            let api = ApiKey::from_code(header.api_key);
            format!(
                "requests {} v{} #{} from {to}",
                api.name(),
                header.api_version,
                header.correlation_id
            )
        }
        Err(_) => format!("sends {} bytes to {to}", frame.len()),
    }
}

/// An input, except frames and results of disk jobs.
pub(crate) fn describe_input(input: &NodeInput) -> Option<String> {
    match input {
        NodeInput::ConnectFailed { refused: true, .. } => Some("connection refused".to_owned()),
        NodeInput::ConnectFailed { refused: false, .. } => Some("connection timed out".to_owned()),
        NodeInput::Probed { result, .. } => Some(format!("a probe has ended: {result:?}")),
        NodeInput::Closed { conn, .. } => Some(format!("{conn:?} was closed")),
        NodeInput::Shutdown => Some("gets a shutdown request".to_owned()),
        _ => None,
    }
}

/// A disk job.
pub(crate) fn describe_disk_job(job: &DiskJob) -> Option<String> {
    let DiskJob::Write { seq, op } = job else {
        return None;
    };

    let what = match op {
        DiskWrite::SaveElection { state, .. } => {
            let voted = state.voted.map_or_else(|| "nobody".to_owned(), |key| key.id.to_string());
            let leader = state.leader.map_or_else(|| "nobody".to_owned(), |id| id.to_string());
            format!("saves epoch {}, leader {leader}, vote for {voted}", state.epoch)
        }
        DiskWrite::SaveBootstrap { bootstrap, .. } => {
            format!("saves the bootstrap of {}", bootstrap.cluster_id)
        }
        DiskWrite::Append { batches } => {
            let bytes: usize = batches.iter().map(Bytes::len).sum();
            format!("appends {} batches, {bytes} bytes", batches.len())
        }
        DiskWrite::Truncate { end } => format!("truncates the log to {end}"),
        DiskWrite::SnapshotChunk { id, position, bytes } => {
            format!("writes {} bytes of snapshot {id} at {position}", bytes.len())
        }
        DiskWrite::InstallSnapshot { id } => format!("installs snapshot {id}"),
        DiskWrite::DropSnapshot { id } => format!("deletes the partial snapshot {id}"),
    };
    Some(format!("disk {}: {what}", seq.0))
}
