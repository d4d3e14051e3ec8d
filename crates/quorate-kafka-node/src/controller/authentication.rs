//! The listeners of a controller, and authentication on those with SASL.
//!
//! The response to a failed login is delayed; until then the connection is not read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_kafka::Principal;
use quorate_node::accepted_connections::ResponseSlot;
use quorate_node::io::{AcceptedPeer, ConnId, Now};
use quorate_sasl::server::{AuthOutcome, SaslServer};
use quorate_sasl::{Credentials, Nonces, SaslConfig};
use quorate_types::MonoTime;

use super::ControllerNode;
use super::scram_users::{MetadataScramUsers, TokenCredentialCache};
use crate::events::KafkaEvent;

/// The listeners of a controller and its own credentials.
#[derive(Debug, Clone, Default)]
pub struct SecurityConfig {
    /// The listeners, in the order of their indexes in [`AcceptedPeer::listener_index`]. The
    /// first is the one for other controllers. If there is none, the node has one listener without
    /// authentication.
    pub listeners: Vec<ListenerConfig>,
    /// The credentials for connections to other controllers, if they require a login.
    pub outbound_credentials: Option<Credentials>,
    /// The seed of all nonces: random for every start.
    pub nonce_key: [u8; 32],
}

/// A listener.
#[derive(Debug, Clone)]
pub struct ListenerConfig {
    /// The name of the listener.
    pub name: String,
    /// The SASL configuration, if clients must log in.
    pub sasl: Option<SaslConfig>,
}

/// The authenticated identity of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ClientIdentity {
    /// The principal.
    pub(super) principal: Principal,
    /// Whether it authenticated with a delegation token.
    pub(super) is_token_authenticated: bool,
}

/// The listeners, and the clients of accepted connections.
#[derive(Debug)]
pub(super) struct Authenticator {
    listeners: Vec<ListenerConfig>,
    nonces: Nonces,
    token_credentials: TokenCredentialCache,
    identities: BTreeMap<ConnId, ClientIdentity>,
    logins: BTreeMap<ConnId, SaslLogin>,
    /// Failed logins by the time of their response.
    failed_logins: BTreeSet<(MonoTime, ConnId)>,
}

#[derive(Debug)]
enum SaslLogin {
    InProgress(SaslServer),
    /// The response, if there is one, is sent at this time.
    Failed {
        at: MonoTime,
        slot: ResponseSlot,
        response: Option<Bytes>,
    },
}

impl Authenticator {
    pub(super) fn new(listeners: Vec<ListenerConfig>, mut nonces: Nonces) -> Authenticator {
        Authenticator {
            listeners,
            token_credentials: TokenCredentialCache::new(nonces.fork()),
            nonces,
            identities: BTreeMap::new(),
            logins: BTreeMap::new(),
            failed_logins: BTreeSet::new(),
        }
    }

    /// A listener accepted a connection. With a client certificate the principal is the certificate's subject.
    pub(super) fn on_accepted(&mut self, conn: ConnId, peer: &AcceptedPeer) {
        let principal =
            peer.certificate_subject.as_ref().map_or_else(Principal::anonymous, Principal::user);
        let identity = ClientIdentity { principal, is_token_authenticated: false };
        self.identities.insert(conn, identity);
        let config = self.listeners.get(peer.listener_index);
        if config.is_some_and(|config| config.sasl.is_some()) {
            self.logins.insert(conn, SaslLogin::InProgress(SaslServer::new()));
        }
    }

    /// The identity of the client. `None` if the connection is closed.
    pub(super) fn identity(&self, conn: ConnId) -> Option<&ClientIdentity> {
        self.identities.get(&conn)
    }

    /// A connection was closed.
    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.identities.remove(&conn);
        if let Some(SaslLogin::Failed { at, .. }) = self.logins.remove(&conn) {
            self.failed_logins.remove(&(at, conn));
        }
    }

    /// When the next response to a failed login is due.
    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.failed_logins.first().map(|(at, _)| *at)
    }

    /// The name of a listener.
    pub(super) fn listener_name(&self, listener: usize) -> Option<&str> {
        self.listeners.get(listener).map(|listener| &*listener.name)
    }
}

impl ControllerNode {
    /// Whether a frame is a request of an authenticated client. Otherwise it belongs to a login and is
    /// processed here.
    pub(super) fn authenticate_frame(
        &mut self,
        now: Now,
        slot: ResponseSlot,
        frame: &Bytes,
    ) -> bool {
        let conn = slot.conn();
        let listener = self.connections.listener_index(conn);
        let Some(login) = self.authenticator.logins.get_mut(&conn) else {
            return true;
        };
        let SaslLogin::InProgress(server) = login else {
            return false;
        };

        let listener = self.authenticator.listeners.get(listener);
        let Some(config) = listener.and_then(|listener| listener.sasl.as_ref()) else {
            return false;
        };

        let tokens = self.replica.engine.controller().config().delegation_tokens.as_ref();
        let mut users = MetadataScramUsers {
            image: &self.published_image,
            token_key: tokens.map(|config| &config.secret_key),
            now: now.wall,
            token_credentials: &mut self.authenticator.token_credentials,
        };
        let nonces = &mut self.authenticator.nonces;

        match server.handle_frame(now.mono, frame, config, &mut users, nonces) {
            AuthOutcome::Request => return true,
            AuthOutcome::Respond(response) => self.connections.respond(slot, response),
            AuthOutcome::Authenticated { user, token_authenticated, response } => {
                let identity = ClientIdentity {
                    principal: Principal::user(user),
                    is_token_authenticated: token_authenticated,
                };
                self.authenticator.identities.insert(conn, identity);
                self.connections.set_authenticated(conn);
                self.connections.respond(slot, response);
            }
            AuthOutcome::Failed { response, reason } => {
                // The response is delayed, which slows down the guessing of passwords.
                let at = now.mono + config.failure_delay;
                *login = SaslLogin::Failed { at, slot, response };
                self.authenticator.failed_logins.insert((at, conn));
                self.report_failed_login(conn, reason);
            }
            AuthOutcome::Close { reason } => {
                self.report_failed_login(conn, reason);
                self.authenticator.on_closed(conn);
                self.connections.close_connection(conn);
            }
        }
        false
    }

    /// Sends the due responses to failed logins and closes their connections.
    pub(super) fn respond_to_failed_logins(&mut self, now: MonoTime) {
        while let Some((at, conn)) = self.authenticator.failed_logins.first().copied()
            && at <= now
        {
            self.authenticator.failed_logins.remove(&(at, conn));
            if let Some(SaslLogin::Failed { slot, response: Some(response), .. }) =
                self.authenticator.logins.remove(&conn)
            {
                self.connections.respond(slot, response);
            }
            self.connections.close_connection(conn);
        }
    }

    fn report_failed_login(&mut self, conn: ConnId, reason: String) {
        let name = self.authenticator.listener_name(self.connections.listener_index(conn));
        self.push_event(KafkaEvent::LoginFailed {
            listener: name.unwrap_or_default().to_owned(),
            from: super::caller::format_host(self.connections.client_address(conn))
                .unwrap_or_default(),
            reason,
        });
    }
}
