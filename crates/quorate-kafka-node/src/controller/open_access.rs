//! Keeps a cluster closed to strangers.
//!
//! Without an authorizer, everybody who can connect is a super user. The same holds on a listener
//! without authentication if the authorizer admits anonymous clients. Beyond loopback, both need
//! the operator's explicit consent:
//!
//! | Beyond loopback is | Effect without the consent |
//! |---|---|
//! | a listener of a controller or of a library broker | That node does not start. |
//! | the client of a forwarded request | The controller refuses the request. |
//! | a broker's new advertised listener | The controller refuses the registration. |
//! | an advertised listener of a registered broker | The controller does not start. |
//!
//! The last rule makes a forgotten consent stop one controller of a rolling upgrade. Otherwise the
//! mistake would show only after a failover, when it cuts off the brokers and their clients.
//!
//! A controller's disk can be empty or stale, so the controller applies that rule when it has first
//! caught up with a leader, and joins the voters only afterwards. It never applies the rule again,
//! or whoever reaches a leader with the consent could stop it with a registration.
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
use quorate_metadata::authorizer::{AuthorizerConfig, Principal};
use quorate_metadata::{BrokerRegistration, MetadataImage};
use quorate_node::io::Address;
use quorate_protocol::messages::Request;
use quorate_types::{ErrorCode, NodeId, SecurityProtocol};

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
    /// Whether the controller has caught up, and has found no open broker.
    pub(super) has_checked_brokers: bool,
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
        Some(AccessGuard {
            is_broker: false,
            anonymous_setting,
            open_listeners: Vec::new(),
            has_checked_brokers: false,
        })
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

    /// Why the node must not start; `None` if it has no open listener.
    pub fn refusal(&self) -> Option<String> {
        let listeners = self.open_listeners.join(" and ");
        (!listeners.is_empty()).then(|| self.explain(&format!("anybody who reaches {listeners}")))
    }

    /// Why a controller must not start in the cluster with this metadata.
    pub fn refusal_in(&self, image: &MetadataImage) -> Option<String> {
        // A fenced broker counts too, because all brokers are fenced after a planned shutdown.
        let open_broker = |broker: &BrokerRegistration| {
            let reason = broker.endpoints.iter().find_map(|listener| {
                self.broker_refusal(broker.id, &listener.host, listener.security_protocol)
            })?;
            Some(format!(
                "{reason}; if that broker is gone or has other listeners now, you need open access \
                 only until you have unregistered or restarted it"
            ))
        };
        self.refusal().or_else(|| image.brokers().find_map(open_broker))
    }

    /// Refuses the requests through which a broker would bring strangers in.
    pub(super) fn check_request(
        &self,
        request: &Request,
        context: &RequestContext,
        image: &MetadataImage,
    ) -> Result<(), Denial> {
        let is_authenticated = context.principal != Principal::anonymous();
        let (code, reason) = match request {
            _ if context.is_forwarded && self.admits_at(&context.host, is_authenticated) => {
                let stranger = format!("the client at {}", context.host);
                (ErrorCode::ClusterAuthorizationFailed, self.explain(&stranger))
            }
            Request::BrokerRegistration(registration) => {
                // A running broker keeps a listener that another leader has accepted.
                let refusal = new_listeners(image, registration).find_map(|listener| {
                    let protocol = SecurityProtocol(listener.security_protocol);
                    self.broker_refusal(NodeId(registration.broker_id), &listener.host, protocol)
                });
                let Some(reason) = refusal else { return Ok(()) };
                (ErrorCode::PolicyViolation, reason)
            }
            _ => return Ok(()),
        };

        // This controller may be about to stop. After this error, a broker tries another one.
        if !self.has_checked_brokers {
            let reason = "only loopback is served until the metadata is loaded".to_owned();
            return Err(Denial { error: ErrorCode::NotController.into(), reason });
        }
        Err(Denial { error: ApiError::new(code, &reason), reason })
    }

    /// Why a broker must not advertise a listener at this host.
    fn broker_refusal(&self, id: NodeId, host: &str, protocol: SecurityProtocol) -> Option<String> {
        // A registration does not say whether an SSL listener requires a certificate.
        self.admits_at(host, protocol.has_sasl())
            .then(|| self.explain(&format!("anybody who reaches broker {id} at {host:.255}")))
    }

    fn admits_at(&self, host: &str, is_authenticated: bool) -> bool {
        !Address::new(host, 0).is_loopback() && self.admits(is_authenticated)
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
