//! The SASL logins of a node's accepted connections.
//!
//! The response to a failed login is delayed; until then the frames of that connection are ignored.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_sasl::server::{AuthOutcome, SaslServer, ScramUsers};
use quorate_sasl::{Nonces, SaslConfig};
use quorate_types::MonoTime;

use crate::accepted_connections::{AcceptedConnections, ResponseSlot};
use crate::io::ConnId;

/// The logins of the connections that need one.
#[derive(Debug)]
pub struct SaslLogins {
    nonces: Nonces,
    logins: BTreeMap<ConnId, SaslLogin>,
    /// Failed logins by the time of their response.
    failed_logins: BTreeSet<(MonoTime, ConnId)>,
}

#[derive(Debug)]
enum SaslLogin {
    Open {
        server: SaslServer,
        has_succeeded: bool,
    },
    /// The response, if there is one, is sent at this time.
    Failed {
        at: MonoTime,
        slot: ResponseSlot,
        response: Option<Bytes>,
    },
}

/// What a frame means for the node. Frames of a login have got their response.
#[derive(Debug, PartialEq, Eq)]
pub enum LoginOutcome {
    /// Handle the frame as a request. That is also the result for ApiVersions before the login.
    Request,
    /// There is nothing to do.
    Handled,
    /// The client has logged in.
    Authenticated {
        /// The user.
        user: String,
        /// Whether the client used a delegation token.
        is_token_authenticated: bool,
    },
    /// The login has failed for this reason, and the connection is closed after the delay.
    Failed(String),
    /// The frame is not allowed for this reason. Close the connection, and remove it here.
    Close(String),
}

impl SaslLogins {
    /// No connections yet. SCRAM uses these nonces.
    pub fn new(nonces: Nonces) -> SaslLogins {
        SaslLogins { nonces, logins: BTreeMap::new(), failed_logins: BTreeSet::new() }
    }

    /// A listener with SASL has accepted a connection.
    pub fn add_connection(&mut self, conn: ConnId) {
        let login = SaslLogin::Open { server: SaslServer::new(), has_succeeded: false };
        self.logins.insert(conn, login);
    }

    /// A connection was closed.
    pub fn remove_connection(&mut self, conn: ConnId) {
        if let Some(SaslLogin::Failed { at, .. }) = self.logins.remove(&conn) {
            self.failed_logins.remove(&(at, conn));
        }
    }

    /// Whether the connection needs a login, and has not passed it.
    pub fn is_pending(&self, conn: ConnId) -> bool {
        let login = self.logins.get(&conn);
        login.is_some_and(|login| !matches!(login, SaslLogin::Open { has_succeeded: true, .. }))
    }

    /// Processes a frame of a listener with this configuration.
    pub fn handle_frame(
        &mut self,
        now: MonoTime,
        slot: ResponseSlot,
        frame: &Bytes,
        config: &SaslConfig,
        users: &mut dyn ScramUsers,
        connections: &mut AcceptedConnections,
    ) -> LoginOutcome {
        let conn = slot.conn();
        let Some(SaslLogin::Open { server, has_succeeded }) = self.logins.get_mut(&conn) else {
            return LoginOutcome::Handled;
        };

        match server.handle_frame(now, frame, config, users, &mut self.nonces) {
            AuthOutcome::Request => LoginOutcome::Request,
            AuthOutcome::Respond(response) => {
                connections.respond(slot, response);
                LoginOutcome::Handled
            }
            AuthOutcome::Authenticated { user, token_authenticated, response } => {
                *has_succeeded = true;
                connections.set_authenticated(conn);
                connections.respond(slot, response);
                LoginOutcome::Authenticated { user, is_token_authenticated: token_authenticated }
            }
            AuthOutcome::Failed { response, reason } => {
                // The response is delayed, which slows down the guessing of passwords.
                let at = now + config.failure_delay;
                self.logins.insert(conn, SaslLogin::Failed { at, slot, response });
                self.failed_logins.insert((at, conn));
                LoginOutcome::Failed(reason)
            }
            AuthOutcome::Close { reason } => LoginOutcome::Close(reason),
        }
    }

    /// Sends the due responses to failed logins and closes their connections.
    pub fn respond_to_failed_logins(
        &mut self,
        now: MonoTime,
        connections: &mut AcceptedConnections,
    ) {
        while let Some((at, conn)) = self.failed_logins.first().copied()
            && at <= now
        {
            self.failed_logins.remove(&(at, conn));
            if let Some(SaslLogin::Failed { slot, response: Some(response), .. }) =
                self.logins.remove(&conn)
            {
                connections.respond(slot, response);
            }
            connections.close_connection(conn);
        }
    }

    /// When the next response to a failed login is due.
    pub fn deadline(&self) -> Option<MonoTime> {
        self.failed_logins.first().map(|(at, _)| *at)
    }
}
