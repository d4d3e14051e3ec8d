//! The state of one client's connection, and the route of each of its frames.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_metadata::AclOperation;
use quorate_metadata::authorizer::Principal;
use quorate_node::io::Now;
use quorate_protocol::codec::{DecodeError, EncodeError, Reader};
use quorate_protocol::messages::{ApiKey, RequestHeader, Response};
use quorate_sasl::Nonces;
use quorate_sasl::server::{AuthOutcome, SaslServer};
use quorate_types::Rng;

use super::client_request::ConnectedClient;
use super::local_requests::route_to_broker;
use super::{ClientRequest, ForwardedRequest, RequestRouter, TopicCreation, is_connection_api};
use crate::controller::caller::format_host;
use crate::controller::scram_users::{MetadataScramUsers, TokenCredentialCache};

/// What to do with a frame.
#[derive(Debug)]
pub enum RequestRoute {
    /// The storage handles the request.
    Storage(ClientRequest),
    /// Send this response.
    Respond(Box<LocalResponse>),
    /// Send the request to the active controller, and relay its response.
    Forward(ForwardedRequest),
    /// Send this frame of a login.
    Login(Bytes),
    /// A login has failed. Wait, send the response if there is one, and close the connection.
    LoginFailed {
        /// The frame with the error.
        response: Option<Bytes>,
        /// The time to wait. It slows down the guessing of passwords.
        delay: Duration,
        /// The reason, for the log.
        reason: String,
    },
}

/// A response that the broker knows without the controller.
#[derive(Debug)]
pub struct LocalResponse {
    /// The header of the request, with the version of the response.
    pub header: RequestHeader,
    /// The response.
    pub response: Response,
    /// The missing topics that the request causes to be created. The response does not wait for
    /// them.
    pub creation: Option<TopicCreation>,
}

impl LocalResponse {
    /// The frame of the response, without the length prefix.
    ///
    /// # Errors
    /// If the version of the request cannot contain the response.
    pub fn to_frame(&self) -> Result<Bytes, SessionError> {
        Ok(self.response.to_frame(self.header.api_version, self.header.correlation_id)?)
    }
}

/// The reason why a client's connection must be closed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The request cannot be decoded.
    #[error("malformed request: {0}")]
    Malformed(#[from] DecodeError),
    /// ApiVersions does not list the API or the version.
    #[error("{api} version {version} is not supported")]
    Unsupported {
        /// The API.
        api: ApiKey,
        /// The version.
        version: i16,
    },
    /// The request is too large for its API.
    #[error("{api} of {bytes} bytes exceeds the limit of {max_bytes}")]
    TooLarge {
        /// The API.
        api: ApiKey,
        /// The size of the request.
        bytes: usize,
        /// The limit.
        max_bytes: usize,
    },
    /// The client has not logged in, or its login has failed or expired.
    #[error("not authenticated: {0}")]
    NotAuthenticated(String),
    /// The version of the request cannot contain the response.
    #[error("the response cannot be encoded: {0}")]
    Encode(#[from] EncodeError),
    /// The broker has not read all ACLs yet, so it only serves super users.
    #[error("only super users are served until the metadata is loaded")]
    NotLoaded,
    /// The broker has stopped.
    #[error("the broker has stopped")]
    Stopped,
}

/// The state of one connection of a client: its principal, and its login if the listener uses SASL.
#[derive(Debug)]
pub struct ClientSession {
    client: Arc<ConnectedClient>,
    login: Option<Box<SaslLogin>>,
    is_authenticated: bool,
    rng: Rng,
}

#[derive(Debug)]
struct SaslLogin {
    server: SaslServer,
    nonces: Nonces,
    token_credentials: TokenCredentialCache,
}

impl ClientSession {
    /// A new connection to a listener, from an IP address of 4 or 16 bytes. `certificate_subject`
    /// is the subject of the client's trusted TLS certificate. `nonces` must not be shared with
    /// another session.
    pub fn new(
        router: &RequestRouter,
        listener: &str,
        address: &[u8],
        certificate_subject: Option<String>,
        rng: Rng,
        mut nonces: Nonces,
    ) -> ClientSession {
        let client = ConnectedClient {
            principal: certificate_subject.map_or_else(Principal::anonymous, Principal::user),
            is_token_authenticated: false,
            address: Bytes::copy_from_slice(address),
            host: format_host(address).unwrap_or_default(),
            listener: listener.to_owned(),
        };
        let login = router.config.sasl_listeners.contains_key(listener).then(|| {
            let token_credentials = TokenCredentialCache::new(nonces.fork());
            Box::new(SaslLogin { server: SaslServer::new(), nonces, token_credentials })
        });
        ClientSession { client: Arc::new(client), is_authenticated: login.is_none(), login, rng }
    }

    /// Whether the client has logged in, or its listener requires no login. Accept only small
    /// frames until this is true.
    pub fn is_authenticated(&self) -> bool {
        self.is_authenticated
    }

    /// The name of the client's listener.
    pub fn listener(&self) -> &str {
        &self.client.listener
    }

    /// The client's address, in the form that ACLs use.
    pub fn host(&self) -> &str {
        &self.client.host
    }

    /// Whether the client may fetch as a follower. A denial is not written to the audit trail.
    pub fn can_replicate(&self, router: &RequestRouter) -> bool {
        router.authorizer_for(&self.client).allows_cluster(AclOperation::CLUSTER_ACTION)
    }

    /// Decides what to do with a frame, which has no length prefix.
    ///
    /// # Errors
    /// If the connection must be closed.
    pub fn route(
        &mut self,
        now: Now,
        router: Arc<RequestRouter>,
        frame: Bytes,
    ) -> Result<RequestRoute, SessionError> {
        if let Some(route) = self.authenticate(now, &router, &frame)? {
            return Ok(route);
        }

        let mut reader = Reader::from_shared(&frame);
        let header = RequestHeader::read_from(&mut reader)?;
        let body_start = reader.position();
        let api = ApiKey::from_code(header.api_key);
        let version = header.api_version;

        // Any version of ApiVersions gets a response, so that a newer client can retry (KIP-511).
        let offered = router.apis.offered_versions(header.api_key);
        if api != ApiKey::ApiVersions && !offered.is_some_and(|range| range.contains(version)) {
            return Err(SessionError::Unsupported { api, version });
        }

        let bytes = frame.len();
        let max_bytes = request_bytes_max(api);
        if bytes > max_bytes {
            return Err(SessionError::TooLarge { api, bytes, max_bytes });
        }

        let client = self.client.clone();
        let request =
            ClientRequest { router, client, header, frame, body_start, received_at: now.mono };

        // An ACL that denies the request may not be loaded yet.
        let router = &request.router;
        if !router.is_caught_up
            && !is_connection_api(api)
            && !request.authorizer().is_unrestricted()
        {
            return Err(SessionError::NotLoaded);
        }

        if router.config.is_served(api) {
            return Ok(RequestRoute::Storage(request));
        }
        route_to_broker(request, &mut self.rng)
    }

    /// Processes a frame of a login. Returns `None` if the frame is a request that the client may
    /// send.
    fn authenticate(
        &mut self,
        now: Now,
        router: &RequestRouter,
        frame: &Bytes,
    ) -> Result<Option<RequestRoute>, SessionError> {
        let Some(login) = &mut self.login else {
            return Ok(None);
        };
        let Some(config) = router.config.sasl_listeners.get(&self.client.listener) else {
            return Err(SessionError::NotAuthenticated("the listener has no SASL any more".into()));
        };

        let mut users = MetadataScramUsers {
            image: router.cache.image(),
            token_key: router.config.token_key.as_ref(),
            now: now.wall,
            token_credentials: &mut login.token_credentials,
        };
        match login.server.handle_frame(now.mono, frame, config, &mut users, &mut login.nonces) {
            AuthOutcome::Request => Ok(None),
            AuthOutcome::Respond(response) => Ok(Some(RequestRoute::Login(response))),
            AuthOutcome::Authenticated { user, token_authenticated, response } => {
                let client = Arc::make_mut(&mut self.client);
                client.principal = Principal::user(user);
                client.is_token_authenticated = token_authenticated;
                self.is_authenticated = true;
                Ok(Some(RequestRoute::Login(response)))
            }
            AuthOutcome::Failed { response, reason } => Ok(Some(RequestRoute::LoginFailed {
                response,
                delay: config.failure_delay,
                reason,
            })),
            AuthOutcome::Close { reason } => Err(SessionError::NotAuthenticated(reason)),
        }
    }
}

/// The maximum size of a request, whoever handles it. A response can take many times the memory of
/// its request.
fn request_bytes_max(api: ApiKey) -> usize {
    match api {
        // Only the limit of frames applies to records.
        ApiKey::Produce => usize::MAX,
        // A key of one byte gets an entry with a host or a message.
        ApiKey::FindCoordinator => 1 << 20,
        // A controller closes the connection on a larger one, which all forwarded requests share.
        _ => 10 << 20,
    }
}
