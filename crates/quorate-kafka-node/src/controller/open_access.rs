//! Keeps a cluster with safe defaults closed to strangers.
//!
//! Without an authorizer, everybody who can connect is a super user. So a controller that listens
//! beyond loopback needs an authorizer, or the operator's explicit consent. The rule belongs to the
//! cluster and not to the directory, so that an older cluster survives a replaced disk:
//!
//! 1. The controller stops instead of writing the marker of safe defaults.
//! 2. It stops when it replays the marker.
//! 3. It joins the voters only after it has replayed the cluster's first records.
//! 4. In a cluster without the marker it runs, and `health` has a note.
//!
//! # What a stranger can forge
//!
//! | Forged request | Effect while the quorum has a live leader |
//! |---|---|
//! | Vote or pre-vote | None. |
//! | BeginQuorumEpoch or EndQuorumEpoch with a higher epoch | An election. |
//! | EndQuorumEpoch with the current epoch | An election, if a majority receives it. |
//! | Fetch with a higher epoch, as an observer | An election, if repeated for one fetch timeout. |
//! | Fetch with the current epoch, as a voter | Acknowledged changes can be lost. |
//! | AddRaftVoter, RemoveRaftVoter or UpdateRaftVoter | The set of voters changes. |
//! | The requests of brokers and operators | The metadata changes. |
//!
//! A forged fetch of a voter loses changes because the leader counts records that the voter has not
//! stored. While there is no leader, forged votes raise the epoch, and delay the election for as
//! long as they continue. After a forged BeginQuorumEpoch, followers use a wrong leader or address
//! until the real leader announces itself, or until the next election.
//!
//! Forged election requests affect availability, but not safety. They cannot produce two leaders in
//! one epoch, lose committed records, stop a process, or keep a controller out of the quorum after
//! they have ended. The exception is that a follower fetches from the address in BeginQuorumEpoch,
//! so a fake leader at that address can send the follower forged records.
//!
//! To keep the epochs from being exhausted, an epoch above 1,073,741,823 can increase by at most
//! 1,024 at a time. Kafka's controllers in a mixed quorum have no such limit, and their process
//! exits if they see a second leader in one epoch.

/// The listeners of a controller through which anybody could control the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenListeners(String);

impl OpenListeners {
    /// `listeners` are the names and addresses beyond loopback of a controller that has neither an
    /// authorizer nor the consent. Returns `None` if there are none.
    pub fn new<'a, A: std::fmt::Display>(
        listeners: impl Iterator<Item = (&'a str, A)>,
    ) -> Option<OpenListeners> {
        let listeners: Vec<_> = listeners.map(|(name, at)| format!("{name} at {at}")).collect();
        (!listeners.is_empty()).then(|| OpenListeners(listeners.join(" and ")))
    }

    /// The error in a cluster with safe defaults.
    pub fn refusal(&self) -> String {
        format!(
            "this controller has no authorizer, so anybody who reaches {} could control the \
             cluster and read its credentials; set up authentication and authorizer.class.name or \
             ControllerConfig::authorizer (docs/operations/security.md); or, if only trusted \
             machines reach the port, set quorate.open.access=true or call \
             ControllerSpec::with_open_access",
            self.0
        )
    }

    /// Rule 4.
    pub(super) fn note(&self) -> String {
        format!(
            "Anybody who reaches {} controls the cluster, because there is no authorizer. Secure \
             the controllers, or set quorate.open.access=true if only trusted machines reach them.",
            self.0
        )
    }
}
