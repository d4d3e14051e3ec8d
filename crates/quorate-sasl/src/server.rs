//! The server side of SASL on one accepted connection.
//!
//! | State | Frame | Next state |
//! |---|---|---|
//! | `Initial` | ApiVersions | `Initial` |
//! | | SaslHandshake with an enabled mechanism | `Authenticating` |
//! | | SaslHandshake with another mechanism | `Failed` |
//! | `Authenticating` | a message of the mechanism, in SaslAuthenticate; after SaslHandshake v0 without a header | `Authenticating`, `Authenticated` or `Failed` |
//! | `Authenticated` | any request until the session expires | `Authenticated` |
//! | | SaslHandshake to renew a session that can expire, at most once a second | `Authenticating` |
//!
//! Any other frame closes the connection. The caller delays the error response of a failed login,
//! which slows down the guessing of passwords.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::codec::{Message, Reader};
use quorate_protocol::messages::{
    self, ApiKey, ApiVersionsResponse, Request, RequestHeader, SaslAuthenticateResponse,
    SaslHandshakeResponse,
};
use quorate_types::{ErrorCode, MonoTime, ScramCredential};

use crate::scram::{ClientFirstMessage, ScramServer};
use crate::{Mechanism, Nonces, SaslConfig, ScramHash, plain};

/// The minimum time between two re-authentications.
const MIN_REAUTHENTICATION_INTERVAL: Duration = Duration::from_secs(1);

/// The requests of a login have no arrays. While a login is renewed, frames can have any size.
const MAX_ENTRIES: usize = 100;

/// What to do after a frame.
#[derive(Debug, PartialEq, Eq)]
pub enum AuthOutcome {
    /// Handle the frame as a request: the client is authenticated, or the API needs no
    /// authentication.
    Request,
    /// Send this response. The authentication continues.
    Respond(Bytes),
    /// The client is authenticated.
    Authenticated {
        /// The user.
        user: String,
        /// Whether the client used a delegation token.
        token_authenticated: bool,
        /// The response.
        response: Bytes,
    },
    /// The authentication failed. Send the response, if there is one, then close the connection.
    Failed {
        /// The error response.
        response: Option<Bytes>,
        /// The reason, for the log.
        reason: String,
    },
    /// The frame is not allowed in this state. Close the connection at once.
    Close {
        /// The reason, for the log.
        reason: String,
    },
}

/// The users of SCRAM. A map from hash functions and names to credentials is the simplest
/// implementation.
pub trait ScramUsers {
    /// The credential of a user.
    fn credential(&self, hash: ScramHash, user: &str) -> Option<ScramCredential>;

    /// The owner and the credential of a delegation token (KIP-48) that is valid at `now`. Without
    /// this method, clients cannot log in with tokens.
    fn delegation_token(
        &mut self,
        now: MonoTime,
        hash: ScramHash,
        id: &str,
    ) -> Option<(TokenOwner, ScramCredential)> {
        let _ = (now, hash, id);
        None
    }
}

impl ScramUsers for BTreeMap<(ScramHash, String), ScramCredential> {
    fn credential(&self, hash: ScramHash, user: &str) -> Option<ScramCredential> {
        self.get(&(hash, user.to_owned())).cloned()
    }
}

/// The owner of a delegation token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenOwner {
    /// The name of the owner.
    pub name: String,
    /// When the token expires.
    pub expires: MonoTime,
}

/// What a message of the mechanism is verified with.
struct MechanismContext<'a> {
    now: MonoTime,
    config: &'a SaslConfig,
    users: &'a mut dyn ScramUsers,
    nonces: &'a mut Nonces,
}

impl MechanismContext<'_> {
    /// Starts SCRAM for the user or token in a client's first message; `None` if it is unknown. A
    /// token id is never looked up among the users, nor a user among the tokens.
    fn start_scram(
        &mut self,
        hash: ScramHash,
        first: &ClientFirstMessage,
    ) -> Option<(User, ScramServer)> {
        let (user, credential) = if first.by_token {
            let (owner, credential) = self.users.delegation_token(self.now, hash, &first.user)?;
            let user = User { name: owner.name, token_expires: Some(owner.expires) };
            (user, credential)
        } else {
            let credential = self.users.credential(hash, &first.user)?;
            (User::new(first.user.clone()), credential)
        };
        let nonce = self.nonces.next_nonce();
        Some((user, ScramServer::new(hash, first, &credential, &nonce)?))
    }
}

/// The user of a login.
#[derive(Debug, Clone, PartialEq, Eq)]
struct User {
    name: String,
    /// When the delegation token expires, if the client uses one.
    token_expires: Option<MonoTime>,
}

impl User {
    fn new(name: String) -> User {
        User { name, token_expires: None }
    }
}

/// The progress of the mechanism.
#[derive(Debug)]
enum Exchange {
    /// The client's first message is next.
    Start(Mechanism),
    /// The server's first message of SCRAM is sent.
    ScramFirst { hash: ScramHash, user: User, scram: Box<ScramServer> },
}

#[derive(Debug, Default)]
enum SaslState {
    #[default]
    Initial,
    Authenticating {
        exchange: Exchange,
        /// Whether messages are in SaslAuthenticate requests.
        has_header: bool,
    },
    Authenticated,
    Failed,
}

/// The session of an authenticated client.
#[derive(Debug)]
struct Session {
    mechanism: Mechanism,
    user: String,
    expires: Option<MonoTime>,
}

/// The authentication of one connection.
#[derive(Debug, Default)]
pub struct SaslServer {
    state: SaslState,
    session: Option<Session>,
    last_reauthentication: Option<MonoTime>,
}

/// The result of one message of the mechanism.
enum MechanismStep {
    /// Send this message and wait for the next one.
    Continue(Exchange, Vec<u8>),
    /// The user is authenticated. Send this message.
    Authenticated(User, Vec<u8>),
    /// The authentication failed for this reason.
    Failed(String),
}

impl SaslServer {
    /// The state of a new connection.
    pub fn new() -> SaslServer {
        SaslServer::default()
    }

    /// Processes a frame. Pass no more frames after [`AuthOutcome::Failed`] and
    /// [`AuthOutcome::Close`].
    pub fn handle_frame(
        &mut self,
        now: MonoTime,
        frame: &Bytes,
        config: &SaslConfig,
        users: &mut dyn ScramUsers,
        nonces: &mut Nonces,
    ) -> AuthOutcome {
        // The state stays `Failed` unless a step sets another, so no error leaves a login open.
        let state = std::mem::replace(&mut self.state, SaslState::Failed);
        match state {
            SaslState::Initial => self.handle_initial_frame(frame, config),
            SaslState::Authenticating { exchange, has_header } => {
                let context = MechanismContext { now, config, users, nonces };
                self.authenticate(frame, exchange, has_header, context)
            }
            SaslState::Authenticated => self.handle_authenticated_frame(now, frame, config),
            SaslState::Failed => close_outcome("a request after a failed authentication"),
        }
    }

    /// Processes a frame in the state `Initial`.
    fn handle_initial_frame(&mut self, frame: &Bytes, config: &SaslConfig) -> AuthOutcome {
        let mut reader = Reader::from_shared(frame).with_max_entries(MAX_ENTRIES);
        let Ok(header) = RequestHeader::read_from(&mut reader) else {
            return close_outcome("a malformed request header");
        };
        match ApiKey::from_code(header.api_key) {
            ApiKey::ApiVersions => {
                self.state = SaslState::Initial;
                AuthOutcome::Request
            }
            ApiKey::SaslHandshake => self.handle_handshake(&header, &mut reader, config),
            other => close_outcome(format!("{other} before the authentication")),
        }
    }

    /// Processes a frame in the state `Authenticated`.
    fn handle_authenticated_frame(
        &mut self,
        now: MonoTime,
        frame: &Bytes,
        config: &SaslConfig,
    ) -> AuthOutcome {
        // A session without an expiry is never authenticated again.
        let expires = self.session.as_ref().and_then(|session| session.expires);
        let Some(expires) = expires else {
            self.state = SaslState::Authenticated;
            return AuthOutcome::Request;
        };

        let mut reader = Reader::from_shared(frame).with_max_entries(MAX_ENTRIES);
        let header = RequestHeader::read_from(&mut reader).ok();
        let handshake =
            header.filter(|header| ApiKey::from_code(header.api_key) == ApiKey::SaslHandshake);
        let may_reauthenticate = self
            .last_reauthentication
            .is_none_or(|last| last + MIN_REAUTHENTICATION_INTERVAL <= now);

        match handshake {
            Some(header) if may_reauthenticate => {
                self.last_reauthentication = Some(now);
                self.handle_handshake(&header, &mut reader, config)
            }
            _ if now <= expires => {
                self.state = SaslState::Authenticated;
                AuthOutcome::Request
            }
            _ => close_outcome("the session has expired"),
        }
    }

    fn handle_handshake(
        &mut self,
        header: &RequestHeader,
        reader: &mut Reader<'_>,
        config: &SaslConfig,
    ) -> AuthOutcome {
        let request = Request::decode(ApiKey::SaslHandshake, header.api_version, reader);
        let Ok(Request::SaslHandshake(request)) = request else {
            return close_outcome("a malformed SaslHandshake");
        };

        let enabled = config.mechanisms.keys();
        let mut response = SaslHandshakeResponse {
            error_code: ErrorCode::None,
            mechanisms: enabled.map(|mechanism| mechanism.name().to_owned()).collect(),
        };
        let mechanism = Mechanism::from_name(&request.mechanism)
            .filter(|mechanism| config.mechanisms.contains_key(mechanism));
        let Some(mechanism) = mechanism else {
            response.error_code = ErrorCode::UnsupportedSaslMechanism;
            return AuthOutcome::Failed {
                response: encode_response(header, response),
                reason: format!("unsupported SASL mechanism {:.40}", request.mechanism),
            };
        };

        self.state = SaslState::Authenticating {
            exchange: Exchange::Start(mechanism),
            has_header: header.api_version >= 1,
        };
        match encode_response(header, response) {
            Some(response) => AuthOutcome::Respond(response),
            None => close_outcome("the response to SaslHandshake cannot be encoded"),
        }
    }

    /// Processes a message of the mechanism.
    fn authenticate(
        &mut self,
        frame: &Bytes,
        exchange: Exchange,
        has_header: bool,
        mut context: MechanismContext<'_>,
    ) -> AuthOutcome {
        let (header, message) = match decode_message(frame, has_header) {
            Ok(decoded) => decoded,
            Err(outcome) => return *outcome,
        };

        let failed = |reason: String| AuthOutcome::Failed {
            response: header.as_ref().and_then(|header| {
                let response = SaslAuthenticateResponse {
                    error_code: ErrorCode::SaslAuthenticationFailed,
                    error_message: Some(reason.clone()),
                    ..Default::default()
                };
                encode_response(header, response)
            }),
            reason,
        };
        let respond = |message: Vec<u8>, session_lifetime_ms: i64| match &header {
            None => Some(Bytes::from(message)),
            Some(header) => {
                let response = SaslAuthenticateResponse {
                    auth_bytes: message.into(),
                    session_lifetime_ms,
                    ..Default::default()
                };
                encode_response(header, response)
            }
        };

        let mechanism = exchange.mechanism();
        let session = self.session.as_ref();
        if let Some(session) = session.filter(|session| session.mechanism != mechanism) {
            return failed(format!(
                "SASL mechanism '{mechanism}' requested by client is not supported for \
                 re-authentication of mechanism '{}'",
                session.mechanism
            ));
        }

        match exchange.handle_message(&message, &mut context, session.is_some()) {
            MechanismStep::Failed(reason) => failed(reason),
            MechanismStep::Continue(exchange, message) => {
                self.state = SaslState::Authenticating { exchange, has_header };
                match respond(message, 0) {
                    Some(response) => AuthOutcome::Respond(response),
                    None => close_outcome("the response to SaslAuthenticate cannot be encoded"),
                }
            }
            MechanismStep::Authenticated(user, message) => {
                let User { name, token_expires } = user;
                // Re-authentication renews a session; it cannot change the principal (KIP-368).
                if let Some(session) = session.filter(|session| session.user != name) {
                    return failed(format!(
                        "Cannot change principals during re-authentication from User.{}: \
                         User.{name}",
                        session.user
                    ));
                }

                // A session must not outlive the delegation token that opened it.
                let now = context.now;
                let config = context.config.mechanisms.get(&mechanism);
                let configured = config.and_then(|config| config.session_lifetime);
                let token = token_expires.map(|expires| expires.since(now));
                let lifetime = configured.into_iter().chain(token).min();
                let lifetime_ms = lifetime.map_or(0, |lifetime| lifetime.as_millis());

                self.session = Some(Session {
                    mechanism,
                    user: name.clone(),
                    expires: lifetime.map(|lifetime| now + lifetime),
                });
                self.state = SaslState::Authenticated;
                match respond(message, i64::try_from(lifetime_ms).unwrap_or(i64::MAX)) {
                    Some(response) => AuthOutcome::Authenticated {
                        user: name,
                        token_authenticated: token_expires.is_some(),
                        response,
                    },
                    None => close_outcome("the response to SaslAuthenticate cannot be encoded"),
                }
            }
        }
    }
}

impl Exchange {
    fn mechanism(&self) -> Mechanism {
        match self {
            Exchange::Start(mechanism) => *mechanism,
            Exchange::ScramFirst { hash, .. } => Mechanism::Scram(*hash),
        }
    }

    /// Processes a message of the client.
    fn handle_message(
        self,
        message: &[u8],
        context: &mut MechanismContext<'_>,
        is_reauthentication: bool,
    ) -> MechanismStep {
        let invalid_credentials = |mechanism: Mechanism| {
            let during = if is_reauthentication { "re-authentication" } else { "authentication" };
            MechanismStep::Failed(format!(
                "Authentication failed during {during} due to invalid credentials with SASL \
                 mechanism {mechanism}"
            ))
        };

        match self {
            Exchange::Start(Mechanism::Plain) => {
                let config = context.config.mechanisms.get(&Mechanism::Plain);
                let no_users = Default::default();
                match plain::verify_client_message(
                    message,
                    config.map_or(&no_users, |config| &config.users),
                ) {
                    Ok(user) => MechanismStep::Authenticated(User::new(user), Vec::new()),
                    Err(error) => MechanismStep::Failed(error.to_string()),
                }
            }
            Exchange::Start(mechanism @ Mechanism::Scram(hash)) => {
                let first = ClientFirstMessage::parse(message);
                let started = first.as_ref().and_then(|first| context.start_scram(hash, first));
                let (Some(first), Some((user, scram))) = (first, started) else {
                    return invalid_credentials(mechanism);
                };
                if first.authorization_id.is_some_and(|id| id != first.user) {
                    return MechanismStep::Failed(
                        "Authentication failed: Client requested an authorization id that is \
                         different from username"
                            .into(),
                    );
                }

                let message = scram.first_message();
                let exchange = Exchange::ScramFirst { hash, user, scram: Box::new(scram) };
                MechanismStep::Continue(exchange, message)
            }
            Exchange::ScramFirst { hash, user, scram } => match scram.verify_client(message) {
                Some(message) => MechanismStep::Authenticated(user, message),
                None => invalid_credentials(Mechanism::Scram(hash)),
            },
        }
    }
}

/// Gets the message of the mechanism from a frame, and the header of its SaslAuthenticate request.
fn decode_message(
    frame: &Bytes,
    has_header: bool,
) -> Result<(Option<RequestHeader>, Bytes), Box<AuthOutcome>> {
    if !has_header {
        return Ok((None, frame.clone()));
    }

    let mut reader = Reader::from_shared(frame).with_max_entries(MAX_ENTRIES);
    let Ok(header) = RequestHeader::read_from(&mut reader) else {
        return Err(Box::new(close_outcome("a malformed request header")));
    };

    let api = ApiKey::from_code(header.api_key);
    let error_code = ErrorCode::IllegalSaslState;
    let response = match Request::decode(api, header.api_version, &mut reader) {
        Ok(Request::SaslAuthenticate(request)) => return Ok((Some(header), request.auth_bytes)),
        Ok(Request::SaslHandshake(_)) => {
            let response = SaslHandshakeResponse { error_code, ..Default::default() };
            encode_response(&header, response)
        }
        Ok(Request::ApiVersions(_)) => {
            let response = ApiVersionsResponse { error_code, ..Default::default() };
            encode_response(&header, response)
        }
        _ => None,
    };

    let reason = format!("{api} during the authentication");
    Err(Box::new(match response {
        Some(_) => AuthOutcome::Failed { response, reason },
        None => close_outcome(reason),
    }))
}

fn encode_response(header: &RequestHeader, response: impl Message) -> Option<Bytes> {
    let version = header.api_version;
    let correlation = header.correlation_id;
    messages::encode_response(header.api_key, version, correlation, &response).ok()
}

fn close_outcome(reason: impl Into<String>) -> AuthOutcome {
    AuthOutcome::Close { reason: reason.into() }
}
