//! The client side of SASL on one outbound connection: SaslHandshake v1, then one SaslAuthenticate
//! per message of the mechanism.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::messages::{
    Request, Response, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use quorate_types::ErrorCode;

use crate::scram::ScramClient;
use crate::{Credentials, Mechanism, Nonces, plain};

/// The next step of a login.
#[derive(Debug, PartialEq)]
pub enum LoginStep {
    /// Send this request, and pass its response to [`SaslClient::handle_response`].
    Send(Box<Request>),
    /// The login succeeded.
    LoggedIn {
        /// The lifetime of the session: log in again before it ends. `None` if it does not expire.
        session_lifetime: Option<Duration>,
    },
    /// The login failed for this reason.
    Failed(String),
}

#[derive(Debug)]
enum LoginState {
    /// SaslHandshake is sent.
    Handshake,
    /// The message of PLAIN is sent.
    Plain,
    /// The first message of SCRAM is sent.
    ScramFirst(ScramClient),
    /// The final message of SCRAM is sent.
    ScramFinal(ScramClient),
    /// The login has succeeded or failed.
    Finished,
}

/// The login on one connection.
#[derive(Debug)]
pub struct SaslClient {
    state: LoginState,
}

impl SaslClient {
    /// Starts a login. Send the request in version 1.
    pub fn start(credentials: &Credentials) -> (SaslClient, Request) {
        let request = SaslHandshakeRequest { mechanism: credentials.mechanism.name().to_owned() };
        let state = LoginState::Handshake;
        (SaslClient { state }, request.into())
    }

    /// Processes the response to the last request.
    pub fn handle_response(
        &mut self,
        response: &Response,
        credentials: &Credentials,
        nonces: &mut Nonces,
    ) -> LoginStep {
        let state = std::mem::replace(&mut self.state, LoginState::Finished);
        let invalid_response = || LoginStep::Failed("the server's response is invalid".into());

        match (state, response) {
            (LoginState::Handshake, Response::SaslHandshake(response)) => {
                if !response.error_code.is_none() {
                    return LoginStep::Failed(format!(
                        "the server does not support {} ({}); it supports {}",
                        credentials.mechanism,
                        response.error_code,
                        response.mechanisms.join(", ")
                    ));
                }
                self.send_first_message(credentials, nonces)
            }
            (state, Response::SaslAuthenticate(response)) => {
                if response.error_code != ErrorCode::None {
                    let message = response.error_message.as_deref().unwrap_or_default();
                    return LoginStep::Failed(format!("{}: {message}", response.error_code));
                }

                let session = u64::try_from(response.session_lifetime_ms)
                    .ok()
                    .filter(|millis| *millis > 0)
                    .map(Duration::from_millis);
                match state {
                    LoginState::Plain => LoginStep::LoggedIn { session_lifetime: session },
                    LoginState::ScramFirst(mut scram) => {
                        match scram.final_message(&response.auth_bytes, credentials) {
                            Some(message) => {
                                self.state = LoginState::ScramFinal(scram);
                                send_sasl_authenticate(message)
                            }
                            None => invalid_response(),
                        }
                    }
                    LoginState::ScramFinal(scram) if scram.verify_server(&response.auth_bytes) => {
                        LoginStep::LoggedIn { session_lifetime: session }
                    }
                    LoginState::ScramFinal(_) => {
                        LoginStep::Failed("the server does not know the user's credential".into())
                    }
                    LoginState::Handshake | LoginState::Finished => invalid_response(),
                }
            }
            _ => invalid_response(),
        }
    }

    fn send_first_message(&mut self, credentials: &Credentials, nonces: &mut Nonces) -> LoginStep {
        match credentials.mechanism {
            Mechanism::Plain => {
                self.state = LoginState::Plain;
                send_sasl_authenticate(plain::client_message(credentials))
            }
            Mechanism::Scram(hash) => {
                let scram = ScramClient::new(hash, credentials, nonces.next_nonce());
                let message = scram.first_message();
                self.state = LoginState::ScramFirst(scram);
                send_sasl_authenticate(message)
            }
        }
    }
}

fn send_sasl_authenticate(message: Vec<u8>) -> LoginStep {
    LoginStep::Send(Box::new(Request::from(SaslAuthenticateRequest {
        auth_bytes: Bytes::from(message),
        ..Default::default()
    })))
}
