//! Keeps a cluster with safe defaults closed to strangers.
//!
//! Without an authorizer, everybody who can connect is a super user. The same holds on a listener
//! without authentication if the authorizer admits anonymous clients. Beyond loopback, both need
//! the operator's explicit consent. The rules belong to the cluster and not to the directory, so
//! that an older cluster survives a replaced disk. Each rule applies from a level of the marker of
//! safe defaults:
//!
//! | Beyond loopback is | Effect | Without an authorizer | With anonymous clients |
//! |---|---|---|---|
//! | a controller's listener | The controller stops. | 1 | 2 |
//! | the client of a forwarded request | The controller refuses the request. | 1 | 2 |
//! | a broker's new advertised listener | The controller refuses the registration. | 2 | 2 |
//! | a library broker's listener | The broker stops before it registers. | 2 | 2 |
//!
//! A controller stops instead of writing the marker, or when it replays the marker. It joins the
//! voters only after it has replayed the cluster's first records. Below the level it runs, and
//! `health` has a note.
//!
//! A stock broker can listen on all interfaces and advertise `localhost`. The controller then sees
//! only the forwarded requests, and cannot protect the records on that broker.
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

use std::fmt::Display;

use quorate_controller::__private::new_listeners;
use quorate_controller::{ApiError, RequestContext};
use quorate_metadata::MetadataImage;
use quorate_metadata::authorizer::{AuthorizerConfig, Principal};
use quorate_node::io::Address;
use quorate_protocol::messages::Request;
use quorate_types::{ErrorCode, SecurityProtocol};

use super::authorization::Denial;

/// The checks of a node that would admit strangers, and lacks the operator's consent to that.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessGuard {
    is_broker: bool,
    /// The setting through which the authorizer admits anonymous clients; `None` without an
    /// authorizer.
    anonymous_setting: Option<&'static str>,
    /// The names and addresses of the node's listeners that admit strangers.
    open_listeners: Vec<String>,
}

impl AccessGuard {
    /// The guard of a controller with this authorizer; `None` if the authorizer admits no stranger.
    pub fn for_controller(authorizer: Option<&AuthorizerConfig>) -> Option<AccessGuard> {
        let anonymous_setting = match authorizer {
            None => None,
            Some(config) if config.super_users.contains(&Principal::anonymous()) => {
                Some("User:ANONYMOUS in super.users")
            }
            Some(config) if config.allow_everyone_if_no_acl_found => {
                Some("allow.everyone.if.no.acl.found")
            }
            Some(_) => return None,
        };
        Some(AccessGuard { is_broker: false, anonymous_setting, open_listeners: Vec::new() })
    }

    /// The same for a broker.
    pub fn for_broker(authorizer: Option<&AuthorizerConfig>) -> Option<AccessGuard> {
        Some(AccessGuard { is_broker: true, ..AccessGuard::for_controller(authorizer)? })
    }

    /// Adds a listener of this node that is beyond loopback.
    pub fn add_listener(&mut self, name: &str, address: impl Display, has_authentication: bool) {
        if self.admits(has_authentication) {
            self.open_listeners.push(format!("{name} at {address}"));
        }
    }

    /// The level of safe defaults from which the node must not run with open listeners.
    pub fn level(&self) -> u8 {
        if self.is_broker || self.anonymous_setting.is_some() { 2 } else { 1 }
    }

    /// Why the node must not run from that [level](Self::level) on; `None` if it has no open
    /// listener.
    pub fn refusal(&self) -> Option<String> {
        let listeners = self.open_listeners.join(" and ");
        (!listeners.is_empty()).then(|| self.explain(&format!("anybody who reaches {listeners}")))
    }

    /// Why the node must not run in this cluster.
    pub fn refusal_in(&self, image: &MetadataImage) -> Option<String> {
        (image.safe_defaults_level() >= self.level()).then(|| self.refusal())?
    }

    /// Refuses the requests through which a broker would bring strangers in.
    pub(super) fn check_request(
        &self,
        request: &Request,
        context: &RequestContext,
        image: &MetadataImage,
    ) -> Result<(), Denial> {
        let is_remote = |host: &str| !Address::new(host, 0).is_loopback();
        let (level, code, stranger) = match request {
            _ if context.is_forwarded => {
                let is_authenticated = context.principal != Principal::anonymous();
                if !is_remote(&context.host) || !self.admits(is_authenticated) {
                    return Ok(());
                }
                let stranger = format!("the client at {}", context.host);
                (self.level(), ErrorCode::ClusterAuthorizationFailed, stranger)
            }
            Request::BrokerRegistration(registration) => {
                // A registration does not say whether an SSL listener requires a certificate.
                let open = new_listeners(image, registration).find(|listener| {
                    let has_sasl = SecurityProtocol(listener.security_protocol).has_sasl();
                    is_remote(&listener.host) && self.admits(has_sasl)
                });
                let Some(listener) = open else { return Ok(()) };
                let (id, host) = (registration.broker_id, &listener.host);
                let stranger = format!("anybody who reaches broker {id} at {host:.255}");
                (2, ErrorCode::PolicyViolation, stranger)
            }
            _ => return Ok(()),
        };

        // The request could wait in the queue until the marker is written. A broker retries after
        // this error.
        if !image.features().has_metadata_version() {
            let reason = "only loopback is served until the metadata is loaded".to_owned();
            return Err(Denial { error: ErrorCode::NotController.into(), reason });
        }
        if image.safe_defaults_level() < level {
            return Ok(());
        }
        let reason = self.explain(&stranger);
        Err(Denial { error: ApiError::new(code, &reason), reason })
    }

    /// The note of `health` in a cluster below the level.
    pub(super) fn note(&self) -> Option<String> {
        Some(format!("The cluster is open: {}.", self.refusal()?))
    }

    fn admits(&self, is_authenticated: bool) -> bool {
        self.anonymous_setting.is_none() || !is_authenticated
    }

    fn explain(&self, stranger: &str) -> String {
        let (role, spec, authorizer) = match self.is_broker {
            true => ("broker", "BrokerSpec", "BrokerSpec::with_authorizer_config"),
            false => ("controller", "ControllerSpec", "ControllerConfig::authorizer"),
        };
        let (cause, remedy) = match self.anonymous_setting {
            Some(setting) => (format!("has {setting}"), "remove that setting".to_owned()),
            None => (
                "has no authorizer".to_owned(),
                format!("set authorizer.class.name or {authorizer}"),
            ),
        };
        format!(
            "this {role} {cause}, so {stranger} has the rights of an administrator; set up \
             authentication and {remedy} (docs/operations/security.md); or, if only trusted \
             machines reach the cluster, set quorate.open.access=true on the {role} or call \
             {spec}::with_open_access"
        )
    }
}
