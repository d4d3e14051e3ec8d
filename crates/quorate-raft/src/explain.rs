//! The log lines that explain decisions about votes, epochs, truncation and voters.

use quorate_types::VoterSet;

/// Logs a decision of a [`Raft`](crate::Raft) and its reason, with the node's id and epoch.
///
/// The level is always `debug`. Any peer can cause most decisions, as often as it likes, so a
/// higher level would let it fill the log.
///
/// The arguments are evaluated only if that level is enabled, so they must not change any state.
macro_rules! explain {
    ($raft:expr, $($message:tt)+) => {
        tracing::debug!(
            target: "quorate.quorum",
            node = $raft.config.local.id.0,
            epoch = $raft.election.epoch.0,
            $($message)+
        )
    };
}

pub(crate) use explain;

/// A list for a log line, such as `[1, 2, 3]`.
pub(crate) fn format_list(items: impl Iterator<Item = impl ToString>) -> String {
    let items: Vec<String> = items.map(|item| item.to_string()).collect();
    format!("[{}]", items.join(", "))
}

/// The ids and directories of the voters, for a log line.
pub(crate) fn format_voters(voters: &VoterSet) -> String {
    format_list(voters.replica_keys())
}
