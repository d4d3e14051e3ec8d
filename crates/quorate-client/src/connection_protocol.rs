//! The protocol of a connection to a broker or controller, without I/O.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::extensions::{ClusterIdentity, Extension};
use quorate_protocol::messages::{
    ApiKey, ApiRequest, ApiVersionsRequest, ApiVersionsResponse, RequestHeader, Response,
};
use quorate_sasl::client::{LoginStep, SaslClient};
use quorate_sasl::{Credentials, Nonces};
use quorate_types::{ErrorCode, VersionRange};

/// Version 5 adds only the node that a client expects, which we do not send. It would cost each
/// connection to a server before Kafka 4.4 another round trip.
const FIRST_API_VERSIONS_VERSION: i16 = 4;

/// Earlier versions have no tagged fields.
pub(crate) const FLEXIBLE_API_VERSIONS_VERSION: i16 = 3;

/// The protocol of one connection, without I/O.
///
/// 1. [`on_connected`](ConnectionProtocol::on_connected) requests the API versions of the server.
///    If the server does not support our version of this request, the request is resent in the
///    server's version. The request names the
///    [expected cluster](ConnectionProtocol::with_cluster_id), if there is one.
/// 2. If there are credentials, the client logs in with SASL.
/// 3. Then [`send`](ConnectionProtocol::send) encodes requests in the newest version that both
///    sides support.
///
/// Pass each received frame to [`handle_frame`](ConnectionProtocol::handle_frame). Responses arrive
/// in the order of the requests. After an error the connection has to be closed, unless the error
/// came from `send`.
#[derive(Debug)]
pub struct ConnectionProtocol {
    client_id: String,
    cluster_id: Option<String>,
    credentials: Option<(Credentials, Nonces)>,
    login: Option<SaslClient>,
    versions: BTreeMap<i16, VersionRange>,
    correlation_id: i32,
    /// The requests without a response.
    sent: VecDeque<SentRequest>,
}

#[derive(Debug)]
struct SentRequest {
    api: ApiKey,
    version: i16,
    correlation_id: i32,
    /// Whether it belongs to the first two steps.
    is_handshake: bool,
}

/// What a received frame means.
#[derive(Debug, PartialEq)]
pub enum ProtocolEvent {
    /// Send this frame. The connection is not ready for requests yet.
    Continue(Bytes),
    /// The connection is ready for requests.
    Ready {
        /// After this time the login has to be renewed, because the SASL session is about to
        /// expire. `None` if the session does not expire.
        renew_after: Option<Duration>,
    },
    /// The response to the oldest request.
    Response {
        /// The version of the request.
        version: i16,
        /// The response.
        response: Response,
    },
}

/// The reason why a request cannot be sent, or why a frame is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProtocolError {
    /// The server supports no version of the API that this client supports.
    #[error("the server supports no version of {0} that this client supports")]
    Unsupported(ApiKey),
    /// A field of the request has a value that the version cannot contain.
    #[error("{api} version {version} cannot contain the request: {reason}")]
    InvalidRequest {
        /// The API.
        api: ApiKey,
        /// The newest version that both sides support.
        version: i16,
        /// The error.
        reason: String,
    },
    /// The login failed.
    #[error("the login failed: {0}")]
    Authentication(String),
    /// The server belongs to another cluster than the expected one.
    #[error("the server does not belong to the cluster {expected:?}")]
    OtherCluster {
        /// The cluster of this client.
        expected: String,
        /// The cluster of the server, unless the server reveals its cluster id only after a login.
        found: Option<String>,
    },
    /// A response could not be decoded.
    #[error("the response to {api} is invalid: {reason}")]
    InvalidResponse {
        /// The API.
        api: ApiKey,
        /// The error.
        reason: String,
    },
    /// There was a response without a request.
    #[error("the server sent a response without a request")]
    Unrequested,
}

impl ConnectionProtocol {
    /// The protocol of a new connection. Requests have this `client_id`.
    pub fn new(client_id: &str, credentials: Option<(Credentials, Nonces)>) -> ConnectionProtocol {
        ConnectionProtocol {
            client_id: client_id.to_owned(),
            cluster_id: None,
            credentials,
            login: None,
            versions: BTreeMap::new(),
            correlation_id: 0,
            sent: VecDeque::new(),
        }
    }

    /// Lets a controller or a service of another cluster refuse the connection, before the login.
    /// Kafka's own servers ignore the id.
    #[must_use]
    pub fn with_cluster_id(self, cluster_id: Option<String>) -> ConnectionProtocol {
        ConnectionProtocol { cluster_id, ..self }
    }

    /// The first frame of a new connection. After a disconnect the versions of the server stay
    /// known.
    ///
    /// # Errors
    /// Never, because the request can be encoded.
    pub fn on_connected(&mut self) -> Result<Bytes, ProtocolError> {
        self.sent.clear();
        self.login = None;
        self.request_api_versions(FIRST_API_VERSIONS_VERSION)
    }

    fn request_api_versions(&mut self, version: i16) -> Result<Bytes, ProtocolError> {
        let mut request = ApiVersionsRequest::from_quorate();
        if self.cluster_id.is_some() && version >= FLEXIBLE_API_VERSIONS_VERSION {
            ClusterIdentity::new(self.cluster_id.as_deref()).add_to(&mut request.unknown_tags);
        }
        self.encode_request(&request, version, true)
    }

    /// The versions of an API that the server supports; `None` if it does not support the API.
    pub fn versions(&self, api: ApiKey) -> Option<VersionRange> {
        self.versions.get(&api.code()).copied()
    }

    /// The versions of all APIs that the server supports, by API key, including APIs that this
    /// crate does not know. The map is empty before the first connection.
    pub fn all_versions(&self) -> &BTreeMap<i16, VersionRange> {
        &self.versions
    }

    /// The frame of a request.
    ///
    /// # Errors
    /// If there is no common version, or that version cannot encode the request. The connection can
    /// still be used.
    pub fn send<R: ApiRequest>(&mut self, request: &R) -> Result<Bytes, ProtocolError> {
        self.encode_in_common_version(request, false)
    }

    fn encode_in_common_version<R: ApiRequest>(
        &mut self,
        request: &R,
        is_handshake: bool,
    ) -> Result<Bytes, ProtocolError> {
        let api = request.api();
        let version = newest_common_version(api, self.versions(api))
            .ok_or(ProtocolError::Unsupported(api))?;
        self.encode_request(request, version, is_handshake)
    }

    fn encode_request<R: ApiRequest>(
        &mut self,
        request: &R,
        version: i16,
        is_handshake: bool,
    ) -> Result<Bytes, ProtocolError> {
        let api = request.api();
        let correlation_id = self.correlation_id.wrapping_add(1);
        let header = RequestHeader {
            api_key: api.code(),
            api_version: version,
            correlation_id,
            client_id: Some(self.client_id.clone()),
            ..Default::default()
        };

        let frame = request.to_frame(&header).map_err(|error| ProtocolError::InvalidRequest {
            api,
            version,
            reason: error.to_string(),
        })?;

        self.correlation_id = correlation_id;
        self.sent.push_back(SentRequest { api, version, correlation_id, is_handshake });
        Ok(frame)
    }

    /// Processes a received frame.
    ///
    /// # Errors
    /// If the server rejects the login, or the frame is not the expected response.
    pub fn handle_frame(&mut self, frame: &Bytes) -> Result<ProtocolEvent, ProtocolError> {
        let sent = self.sent.pop_front().ok_or(ProtocolError::Unrequested)?;
        let SentRequest { api, version, .. } = sent;
        let response = Response::from_frame(api, version, sent.correlation_id, frame)
            .map_err(|error| ProtocolError::InvalidResponse { api, reason: error.to_string() })?;
        match response {
            response if !sent.is_handshake => Ok(ProtocolEvent::Response { version, response }),
            Response::ApiVersions(response) => self.on_api_versions(version, &response),
            response => self.on_login_response(&response),
        }
    }

    fn on_api_versions(
        &mut self,
        version: i16,
        response: &ApiVersionsResponse,
    ) -> Result<ProtocolEvent, ProtocolError> {
        let api = ApiKey::ApiVersions;
        let ranges = response.api_keys.iter().map(|supported| {
            let min = supported.min_version;
            let max = supported.max_version;
            (supported.api_key, VersionRange { min, max })
        });
        let versions: BTreeMap<_, _> = ranges.collect();

        match response.error_code {
            ErrorCode::None => {}
            ErrorCode::UnsupportedVersion if version > 0 => {
                let theirs = versions.get(&api.code()).copied();
                let older = newest_common_version(api, theirs).unwrap_or(0);
                let next = self.request_api_versions(older.min(version - 1))?;
                return Ok(ProtocolEvent::Continue(next));
            }
            ErrorCode::InconsistentClusterId => {
                let found = ClusterIdentity::find_in(&response.unknown_tags);
                return Err(ProtocolError::OtherCluster {
                    expected: self.cluster_id.clone().unwrap_or_default(),
                    found: found.and_then(|found| found.cluster_id),
                });
            }
            error => {
                let reason = error.to_string();
                return Err(ProtocolError::InvalidResponse { api, reason });
            }
        }

        self.versions = versions;
        self.log_in()
    }

    /// Starts a login, if there are credentials. The login follows the response to ApiVersions, and
    /// can be repeated without pending requests to renew a session before it expires.
    ///
    /// # Errors
    /// If the server does not support SASL.
    pub fn log_in(&mut self) -> Result<ProtocolEvent, ProtocolError> {
        let Some((credentials, _)) = &self.credentials else {
            return Ok(ProtocolEvent::Ready { renew_after: None });
        };
        let (login, request) = SaslClient::start(credentials);
        self.login = Some(login);
        let first = self.encode_in_common_version(&request, true)?;
        Ok(ProtocolEvent::Continue(first))
    }

    fn on_login_response(&mut self, response: &Response) -> Result<ProtocolEvent, ProtocolError> {
        let (Some(login), Some((credentials, nonces))) = (&mut self.login, &mut self.credentials)
        else {
            return Err(ProtocolError::Unrequested);
        };
        match login.handle_response(response, credentials, nonces) {
            LoginStep::Send(request) => {
                let next = self.encode_in_common_version(&*request, true)?;
                Ok(ProtocolEvent::Continue(next))
            }
            LoginStep::LoggedIn { session_lifetime: session } => {
                self.login = None;
                // Early enough for requests in flight to finish.
                let renew_after = session.map(|session| session.mul_f64(0.85));
                Ok(ProtocolEvent::Ready { renew_after })
            }
            LoginStep::Failed(reason) => Err(ProtocolError::Authentication(reason)),
        }
    }
}

/// The newest version of an API that this crate and a server support.
fn newest_common_version(api: ApiKey, theirs: Option<VersionRange>) -> Option<i16> {
    let ours = api.versions()?;
    let theirs = theirs?;
    let version = ours.max.min(theirs.max);
    (version >= ours.min && version >= theirs.min).then_some(version)
}

#[cfg(test)]
mod tests {
    use quorate_protocol::messages::api_versions::ApiVersion;
    use quorate_protocol::messages::{
        DescribeClusterRequest, DescribeClusterResponse, ProduceRequest, decode_request,
        encode_response,
    };

    use super::*;

    fn api_versions_response(
        error_code: ErrorCode,
        ranges: &[(ApiKey, i16)],
    ) -> ApiVersionsResponse {
        let supported = |(api, max_version): &(ApiKey, i16)| ApiVersion {
            api_key: api.code(),
            min_version: 0,
            max_version: *max_version,
            ..Default::default()
        };
        ApiVersionsResponse {
            error_code,
            api_keys: ranges.iter().map(supported).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn requests_use_the_newest_common_version_also_with_an_old_server() {
        let mut protocol = ConnectionProtocol::new("test", None);
        let (header, _) = decode_request(&protocol.on_connected().unwrap()).unwrap();
        assert_eq!((header.api_version, header.correlation_id), (4, 1));

        let ranges = [(ApiKey::ApiVersions, 2), (ApiKey::DescribeCluster, 1)];
        let refused = api_versions_response(ErrorCode::UnsupportedVersion, &ranges);
        let refused = encode_response(ApiKey::ApiVersions, 0, 1, &refused).unwrap();
        let Ok(ProtocolEvent::Continue(again)) = protocol.handle_frame(&refused) else {
            panic!("the versions are requested again");
        };
        assert_eq!(decode_request(&again).unwrap().0.api_version, 2);

        let accepted = api_versions_response(ErrorCode::None, &ranges);
        let accepted = encode_response(ApiKey::ApiVersions, 2, 2, &accepted).unwrap();
        let ready = Ok(ProtocolEvent::Ready { renew_after: None });
        assert_eq!(protocol.handle_frame(&accepted), ready);

        let unsupported = Err(ProtocolError::Unsupported(ApiKey::Produce));
        assert_eq!(protocol.send(&ProduceRequest::default()), unsupported);

        let frame = protocol.send(&DescribeClusterRequest::default()).unwrap();
        assert_eq!(decode_request(&frame).unwrap().0.api_version, 1);
        let response = DescribeClusterResponse::default();
        let frame = encode_response(ApiKey::DescribeCluster, 1, 3, &response).unwrap();
        let received = ProtocolEvent::Response { version: 1, response: response.into() };
        assert_eq!(protocol.handle_frame(&frame), Ok(received));
        let unrequested = Err(ProtocolError::Unrequested);
        assert_eq!(protocol.handle_frame(&frame), unrequested);
    }
}
