//! The errors of voter changes. Where Kafka has the same error, the text is Kafka's.

use std::collections::BTreeSet;
use std::fmt;

use quorate_types::{
    Endpoint, ErrorCode, KRaftVersion, NodeId, Offset, ReplicaKey, VersionRange, VoterSet,
};

use crate::rpc::VoterChangeResponse;

/// The prefixes of the messages with which a leader refuses a change as `REQUEST_TIMED_OUT`.
const TIMED_OUT_REFUSALS: [&str; 2] =
    ["Request timed out waiting for ", "Aborted add voter operation for "];

impl VoterChangeResponse {
    /// Whether the leader has certainly not made the requested change. After any other error the
    /// outcome is unknown: the change may have taken effect, or may still do so.
    ///
    /// `NOT_LEADER_OR_FOLLOWER` does not count as a refusal, because Kafka's leaders can send that
    /// error after they have appended the change.
    pub fn is_refusal(&self) -> bool {
        match self.error {
            // Kafka uses this code before and after the append. Only the message differs.
            ErrorCode::RequestTimedOut => {
                let message = self.message.as_deref().unwrap_or_default();
                TIMED_OUT_REFUSALS.iter().any(|start| message.starts_with(start))
            }
            ErrorCode::NotEnoughReplicas
            | ErrorCode::DuplicateVoter
            | ErrorCode::VoterNotFound
            | ErrorCode::InvalidRequest
            | ErrorCode::UnsupportedVersion
            | ErrorCode::InconsistentClusterId
            | ErrorCode::ClusterAuthorizationFailed
            | ErrorCode::BrokerNotAvailable
            | ErrorCode::NotController => true,
            _ => false,
        }
    }
}

/// The kind of a voter change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VoterChangeKind {
    /// Adds a voter.
    Add,
    /// Removes a voter.
    Remove,
}

impl VoterChangeKind {
    pub(crate) fn invalid_voter_error(self) -> VoterChangeResponse {
        let asked = match self {
            VoterChangeKind::Add => "Add",
            VoterChangeKind::Remove => "Remove",
        };
        let message = format!("{asked} voter request didn't include a valid voter");
        VoterChangeResponse::new(ErrorCode::InvalidRequest, message)
    }

    pub(crate) fn static_quorum_error(self) -> VoterChangeResponse {
        let asked = match self {
            VoterChangeKind::Add => "adding",
            VoterChangeKind::Remove => "removing",
        };
        let version = KRaftVersion::STATIC.0;
        let message = format!(
            "Cluster doesn't support {asked} voter because the kraft.version feature is {version}"
        );
        VoterChangeResponse::new(ErrorCode::UnsupportedVersion, message)
    }
}

pub(crate) fn missing_endpoint_error(
    endpoints: &[Endpoint],
    default: Option<&Endpoint>,
) -> VoterChangeResponse {
    let listed = endpoints.iter().map(|Endpoint { name, host, port }| {
        format!("ListenerName({name})={host}/<unresolved>:{port}")
    });
    let listed: Vec<String> = listed.collect();
    let message = format!(
        "Add voter request didn't include the endpoint (Endpoints(endpoints={{{}}})) for the default \
         listener ListenerName({})",
        listed.join(", "),
        default.map_or("", |endpoint| &endpoint.name),
    );
    VoterChangeResponse::new(ErrorCode::InvalidRequest, message)
}

pub(crate) fn change_pending_error() -> VoterChangeResponse {
    let message = "Request timed out waiting for leader to handle previous voter change request";
    VoterChangeResponse::new(ErrorCode::RequestTimedOut, message)
}

pub(crate) fn unknown_high_watermark_error() -> VoterChangeResponse {
    let message = "Request timed out waiting for leader to establish HWM and fence previous voter \
                   changes";
    VoterChangeResponse::new(ErrorCode::RequestTimedOut, message)
}

pub(crate) fn uncommitted_voters_error(at: Offset, high_watermark: Offset) -> VoterChangeResponse {
    let message = format!(
        "Request timed out waiting for voters to commit the latest voter change at {at} with HWM \
         {high_watermark}"
    );
    VoterChangeResponse::new(ErrorCode::RequestTimedOut, message)
}

pub(crate) fn duplicate_voter_error(voter: ReplicaKey, voters: &VoterSet) -> VoterChangeResponse {
    let voter = KafkaReplicaKey(voter);
    let voters = KafkaVoterSet(voters);
    let message =
        format!("The voter id for {voter} is already part of the set of voters {voters}.");
    VoterChangeResponse::new(ErrorCode::DuplicateVoter, message)
}

pub(crate) fn unremovable_voter_error(voter: ReplicaKey, voters: &VoterSet) -> VoterChangeResponse {
    let voter = KafkaReplicaKey(voter);
    let voters = KafkaVoterSet(voters);
    let message = format!("Cannot remove voter {voter} from the set of voters {voters}");
    VoterChangeResponse::new(ErrorCode::VoterNotFound, message)
}

pub(crate) fn unreachable_voter_error() -> VoterChangeResponse {
    let message = format!(
        "Aborted add voter operation for since API_VERSIONS returned an error {}",
        ErrorCode::BrokerNotAvailable
    );
    VoterChangeResponse::new(ErrorCode::RequestTimedOut, message)
}

pub(crate) fn unsupported_version_error(
    voter: ReplicaKey,
    range: Option<VersionRange>,
    finalized: i16,
) -> VoterChangeResponse {
    let VersionRange { min, max } = range.unwrap_or(VersionRange { min: 0, max: 0 });
    let message = format!(
        "Aborted add voter operation for {} since the kraft.version range (min: {min}, max: {max}) \
         doesn't support the finalized version {finalized}",
        KafkaReplicaKey(voter)
    );
    VoterChangeResponse::new(ErrorCode::InvalidRequest, message)
}

pub(crate) fn lagging_voter_error(voter: ReplicaKey) -> VoterChangeResponse {
    let voter = KafkaReplicaKey(voter);
    let message = format!("Aborted add voter operation for {voter} since it is lagging behind");
    VoterChangeResponse::new(ErrorCode::RequestTimedOut, message)
}

/// No majority of the new voter set has fetched.
///
/// Kafka has no such refusal. Its admin client does not retry this code and shows the message, and
/// its controllers log it and try to join again later.
pub(crate) fn no_majority_error(
    voters: &VoterSet,
    confirmed: &BTreeSet<NodeId>,
) -> VoterChangeResponse {
    let ids: Vec<String> = voters.ids().map(|id| id.to_string()).collect();
    let silent = voters.iter().filter(|(id, _)| !confirmed.contains(id));
    let silent: Vec<String> = silent
        .map(|(id, voter)| match voter.directory {
            Some(directory) => format!("voter {id} (directory {directory})"),
            None => format!("voter {id}"),
        })
        .collect();

    let message = format!(
        "The change would cost the quorum: {} of the new voters [{}] must run, but no fetch came \
         from {}. Nothing was changed. Start the silent voters, or first remove those that will not \
         return.",
        voters.majority(),
        ids.join(", "),
        silent.join(", "),
    );
    VoterChangeResponse::new(ErrorCode::NotEnoughReplicas, message)
}

/// The voter set is appended, but the request has timed out or the leadership has ended.
pub(crate) fn outcome_unknown_error() -> VoterChangeResponse {
    let message = "The new voter set was appended, but is not known to be committed. It may still \
                   take effect.";
    VoterChangeResponse::new(ErrorCode::RequestTimedOut, message)
}

/// A replica in Kafka's format.
struct KafkaReplicaKey(ReplicaKey);

impl fmt::Display for KafkaReplicaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ReplicaKey { id, directory } = self.0;
        match directory {
            Some(directory) => write!(f, "ReplicaKey(id={id}, directoryId={directory})"),
            None => write!(f, "ReplicaKey(id={id}, directoryId=<undefined>)"),
        }
    }
}

/// All voters in Kafka's format, ordered by id.
struct KafkaVoterSet<'a>(&'a VoterSet);

impl fmt::Display for KafkaVoterSet<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = self.0.replica_keys().map(|key| KafkaReplicaKey(key).to_string());
        write!(f, "[{}]", keys.collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_before_the_append_are_refusals() {
        let voter = ReplicaKey::new(NodeId(4), None);
        for refusal in [
            change_pending_error(),
            unknown_high_watermark_error(),
            uncommitted_voters_error(Offset(5), Offset(4)),
            unreachable_voter_error(),
            lagging_voter_error(voter),
            no_majority_error(&VoterSet::of_ids([1, 3]), &BTreeSet::from([NodeId(1)])),
        ] {
            assert!(refusal.is_refusal(), "{refusal:?}");
        }

        for other in [
            outcome_unknown_error(),
            VoterChangeResponse::from_error(ErrorCode::None),
            VoterChangeResponse::from_error(ErrorCode::RequestTimedOut),
            VoterChangeResponse::new(ErrorCode::RequestTimedOut, "The request timed out."),
            VoterChangeResponse::from_error(ErrorCode::NotLeaderOrFollower),
            VoterChangeResponse::from_error(ErrorCode::UnknownServerError),
        ] {
            assert!(!other.is_refusal(), "{other:?}");
        }
    }
}
