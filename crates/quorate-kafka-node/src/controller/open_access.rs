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
