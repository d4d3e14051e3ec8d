//! The listeners of a controller, and authentication on those with SASL.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_metadata::authorizer::Principal;
use quorate_node::accepted_connections::{AcceptedConnections, ResponseSlot};
use quorate_node::io::{AcceptedPeer, ConnId, Now};
use quorate_node::sasl_logins::{LoginOutcome, SaslLogins};
use quorate_sasl::{Credentials, Nonces, SaslConfig};

use super::event_queue::EventQueue;
use super::published_state::ControllerView;
use super::scram_users::{MetadataScramUsers, TokenCredentialCache};
use crate::events::KafkaEvent;

/// The listeners of a controller and its own credentials.
#[derive(Debug, Clone, Default)]
pub struct SecurityConfig {
    /// The listeners, in the order of their indexes in [`AcceptedPeer::listener_index`]. The first
    /// listener serves other controllers. If the list is empty, the node has one listener without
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
    token_credentials: TokenCredentialCache,
    identities: BTreeMap<ConnId, ClientIdentity>,
    pub(super) logins: SaslLogins,
}

impl Authenticator {
    pub(super) fn new(listeners: Vec<ListenerConfig>, mut nonces: Nonces) -> Authenticator {
        Authenticator {
            listeners,
            token_credentials: TokenCredentialCache::new(nonces.fork()),
            identities: BTreeMap::new(),
            logins: SaslLogins::new(nonces),
        }
    }

    /// A listener accepted a connection. With a client certificate the principal is the
    /// certificate's subject.
    pub(super) fn on_accepted(&mut self, conn: ConnId, peer: &AcceptedPeer) {
        let principal =
            peer.certificate_subject.as_ref().map_or_else(Principal::anonymous, Principal::user);
        let identity = ClientIdentity { principal, is_token_authenticated: false };
        self.identities.insert(conn, identity);
        let config = self.listeners.get(peer.listener_index);
        if config.is_some_and(|config| config.sasl.is_some()) {
            self.logins.add_connection(conn);
        }
    }

    /// The identity of the client. `None` if the connection is closed.
    pub(super) fn identity(&self, conn: ConnId) -> Option<&ClientIdentity> {
        self.identities.get(&conn)
    }

    /// A connection was closed.
    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.identities.remove(&conn);
        self.logins.remove_connection(conn);
    }

    /// The name of a listener.
    pub(super) fn listener_name(&self, listener: usize) -> Option<&str> {
        self.listeners.get(listener).map(|listener| &*listener.name)
    }

    /// Whether a frame is a request of an authenticated client. Otherwise it belongs to a login and
    /// is processed here.
    pub(super) fn authenticate_frame(
        &mut self,
        now: Now,
        slot: ResponseSlot,
        frame: &Bytes,
        view: ControllerView<'_>,
        connections: &mut AcceptedConnections,
        events: &mut EventQueue,
    ) -> bool {
        let conn = slot.conn();
        let listener = connections.listener_index(conn);
        let listener = self.listeners.get(listener);
        let Some(config) = listener.and_then(|listener| listener.sasl.as_ref()) else {
            return true;
        };

        let tokens = view.config().delegation_tokens.as_ref();
        let mut users = MetadataScramUsers {
            image: view.image,
            token_key: tokens.map(|config| &config.secret_key),
            now: now.wall,
            token_credentials: &mut self.token_credentials,
        };

        match self.logins.handle_frame(now.mono, slot, frame, config, &mut users, connections) {
            LoginOutcome::Request => return true,
            LoginOutcome::Handled => {}
            LoginOutcome::Authenticated { user, is_token_authenticated } => {
                let principal = Principal::user(user);
                let identity = ClientIdentity { principal, is_token_authenticated };
                self.identities.insert(conn, identity);
            }
            LoginOutcome::Failed(reason) => {
                self.report_failed_login(conn, reason, connections, events)
            }
            LoginOutcome::Close(reason) => {
                self.report_failed_login(conn, reason, connections, events);
                self.on_closed(conn);
                connections.close_connection(conn);
            }
        }
        false
    }

    fn report_failed_login(
        &self,
        conn: ConnId,
        reason: String,
        connections: &AcceptedConnections,
        events: &mut EventQueue,
    ) {
        let name = self.listener_name(connections.listener_index(conn));
        events.push(KafkaEvent::LoginFailed {
            listener: name.unwrap_or_default().to_owned(),
            from: super::caller::format_host(connections.client_address(conn)).unwrap_or_default(),
            reason,
        });
    }
}
