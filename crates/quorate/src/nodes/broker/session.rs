//! Routes the frames of one client, on the user's task.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use quorate_kafka_node::broker::routing::{
    ClientRequest, ClientSession, RequestRoute, SessionError,
};
use quorate_node::log_rate_limit::EventKind;
use quorate_runtime::{os_random_bytes, os_seeded_rng};
use quorate_sasl::Nonces;
use tokio::time::{Instant, sleep_until};

use super::handle::SharedBroker;
use super::hosted_node::BrokerMessage;

/// What to do with a frame that a [`Session`] has routed. Responses have no length prefix.
#[derive(Debug)]
pub enum Routed {
    /// Send this response.
    Answered(Bytes),
    /// Handle this request, whose API you [serve](crate::BrokerSpec::with_served_api).
    Yours(ClientRequest),
    /// Send this response and close the connection: the client's login has failed.
    Rejected(Bytes),
}

/// The state of one connection that you read and write yourself. A
/// [`ClientConnection`](crate::ClientConnection) does that for you.
pub struct Session {
    broker: Arc<SharedBroker>,
    client: ClientSession,
    /// The next request waits until then, because the client has exceeded its quota.
    throttled_until: Option<Instant>,
}

impl Session {
    pub(super) fn new(
        broker: Arc<SharedBroker>,
        listener: &str,
        peer: IpAddr,
        certificate_subject: Option<String>,
    ) -> Session {
        let address = match peer.to_canonical() {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        let rng = os_seeded_rng();
        let nonces = Nonces::new(os_random_bytes());
        let router = broker.router.load_full();
        let client =
            ClientSession::new(&router, listener, &address, certificate_subject, rng, nonces);
        Session { broker, client, throttled_until: None }
    }

    /// Whether the client has logged in, or needs no login. Limit how long a connection may stay
    /// unauthenticated.
    pub fn is_authenticated(&self) -> bool {
        self.client.is_authenticated()
    }

    pub(super) fn can_replicate(&self) -> bool {
        self.client.can_replicate(&self.broker.router.load())
    }

    /// The size of the largest frame to accept next. The limit is small until the client has logged
    /// in.
    pub fn max_frame_bytes(&self) -> usize {
        if self.client.is_authenticated() {
            self.broker.limits.max_frame_bytes
        } else {
            self.broker.limits.max_login_frame_bytes
        }
    }

    /// Routes a frame without its length prefix. Send the responses of a connection in the order of
    /// its requests.
    ///
    /// A request for an API that you serve is returned immediately, without taking a lock or
    /// copying the body. The call waits in only three cases: for the response to a forwarded
    /// request (at most a minute), after a failed login, and while the client is throttled for its
    /// `controller_mutation_rate`.
    ///
    /// # Errors
    /// If the connection must be closed.
    pub async fn route(&mut self, frame: Bytes) -> Result<Routed, SessionError> {
        let broker = &*self.broker;
        if let Some(until) = self.throttled_until {
            broker.stop_token.run_until_cancelled(sleep_until(until)).await;
            self.throttled_until = None;
        }
        if broker.is_stopped() {
            return Err(SessionError::Stopped);
        }

        match self.client.route(broker.clock.now(), broker.router.load_full(), frame)? {
            RequestRoute::Storage(request) => Ok(Routed::Yours(request)),
            RequestRoute::Respond(local) => {
                let frame = local.to_frame()?;
                if let Some(creation) = local.creation {
                    broker.messages.send(BrokerMessage::CreateTopics(creation));
                }
                Ok(Routed::Answered(frame))
            }
            RequestRoute::Forward(request) => {
                let result = broker.send_to_controller(request.to_envelope()?.into()).await;
                let frame = request.to_response_frame(result.ok_or(SessionError::Stopped)?)?;
                self.throttled_until =
                    request.throttle_time(&frame).map(|time| Instant::now() + time);
                Ok(Routed::Answered(frame))
            }
            RequestRoute::Login(frame) => Ok(Routed::Answered(frame)),
            RequestRoute::LoginFailed { response, delay, reason } => {
                let from = self.client.host();
                let listener = self.client.listener();
                broker.connection_log.log(
                    EventKind::LoginFailed,
                    format!("login from {from} on {listener} failed: {reason:?}"),
                );
                tokio::time::sleep(delay).await;
                response.map(Routed::Rejected).ok_or(SessionError::NotAuthenticated(reason))
            }
        }
    }
}
