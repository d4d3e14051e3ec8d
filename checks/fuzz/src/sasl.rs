//! SASL with a peer that does not know the password: it must not be authenticated, as a client or
//! as a server.
//!
//! The first byte of an input selects the mechanism and the framing. Each line of the rest is a
//! message of the peer.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use quorate_protocol::messages::{
    ApiKey, RequestHeader, SaslAuthenticateRequest, SaslHandshakeRequest, encode_request,
};
use quorate_sasl::scram::{ScramClient, derive_credential};
use quorate_sasl::server::{AuthOutcome, SaslServer};
use quorate_sasl::{
    Credentials, Mechanism, MechanismConfig, Nonces, SaslConfig, ScramHash, Secret,
};
use quorate_types::{MonoTime, ScramCredential};

const USER: &str = "alice";

/// Only hashes of it are compared, so the fuzzer cannot learn it from the comparisons that it
/// traces.
const PASSWORD: &str = "Vq3x9LmT2rKd8wZp";

/// Derived once, because that takes much longer than an exchange.
static SCRAM_USERS: LazyLock<BTreeMap<(ScramHash, String), ScramCredential>> =
    LazyLock::new(|| {
        let entry =
            |hash| ((hash, USER.to_owned()), derive_credential(hash, PASSWORD, b"salt", 4096));
        BTreeMap::from([entry(ScramHash::Sha256), entry(ScramHash::Sha512)])
    });

/// How the client's messages become frames.
#[derive(Clone, Copy, PartialEq)]
enum Framing {
    /// A valid SaslHandshake v1, then each message in a SaslAuthenticate request.
    Requests,
    /// A valid SaslHandshake v0, then each message as it is.
    Unframed,
    /// A valid SaslHandshake v1, then each message in place of a request.
    MalformedRequests,
    /// Each message in place of a request, from the start.
    NoHandshake,
}

const FRAMINGS: [Framing; 4] =
    [Framing::Requests, Framing::Unframed, Framing::MalformedRequests, Framing::NoHandshake];

/// Checks one input.
pub fn check(data: &[u8]) {
    let Some((&selector, rest)) = data.split_first() else {
        return;
    };
    let mechanism = Mechanism::ALL[usize::from(selector) % Mechanism::ALL.len()];
    let framing = FRAMINGS[usize::from(selector) / Mechanism::ALL.len() % FRAMINGS.len()];
    let messages: Vec<&[u8]> = rest.split(|byte| *byte == b'\n').collect();

    check_server(mechanism, client_frames(mechanism, framing, &messages));
    if let (Mechanism::Scram(hash), [first, last, ..]) = (mechanism, &messages[..]) {
        check_client(hash, first, last);
    }
}

fn client_frames(mechanism: Mechanism, framing: Framing, messages: &[&[u8]]) -> Vec<Bytes> {
    let header = |api: ApiKey, api_version| RequestHeader {
        api_key: api.code(),
        api_version,
        ..Default::default()
    };
    let mut frames = Vec::new();

    if framing != Framing::NoHandshake {
        let version = if framing == Framing::Unframed { 0 } else { 1 };
        let request = SaslHandshakeRequest { mechanism: mechanism.name().to_owned() };
        let frame = encode_request(&header(ApiKey::SaslHandshake, version), &request);
        frames.push(frame.expect("the request is valid"));
    }

    for message in messages {
        let auth_bytes = Bytes::copy_from_slice(message);
        if framing == Framing::Requests {
            let request = SaslAuthenticateRequest { auth_bytes, ..Default::default() };
            let frame = encode_request(&header(ApiKey::SaslAuthenticate, 2), &request);
            frames.push(frame.expect("the request is valid"));
        } else {
            frames.push(auth_bytes);
        }
    }
    frames
}

fn check_server(mechanism: Mechanism, frames: Vec<Bytes>) {
    let users = BTreeMap::from([(USER.to_owned(), Secret::new(PASSWORD))]);
    let mechanisms = BTreeMap::from([(mechanism, MechanismConfig::new(users))]);
    let config = SaslConfig::new(mechanisms);
    let mut scram_users = SCRAM_USERS.clone();
    let mut nonces = Nonces::new([0; 32]);

    let mut server = SaslServer::new();
    for frame in frames {
        match server.handle_frame(MonoTime::ZERO, &frame, &config, &mut scram_users, &mut nonces) {
            AuthOutcome::Authenticated { user, .. } => panic!("{user} needed no password"),
            AuthOutcome::Request => {
                let api_versions = ApiKey::ApiVersions.code().to_be_bytes();
                assert!(frame.starts_with(&api_versions), "a request needed no authentication");
            }
            AuthOutcome::Respond(_) => {}
            AuthOutcome::Failed { .. } | AuthOutcome::Close { .. } => return,
        }
    }
}

fn check_client(hash: ScramHash, server_first: &[u8], server_final: &[u8]) {
    let credentials = Credentials::new(Mechanism::Scram(hash), USER, PASSWORD);
    let mut client = ScramClient::new(hash, &credentials, "nonce".to_owned());

    let _ = client.final_message(server_first, &credentials);
    assert!(!client.verify_server(server_final), "the server needed no credential");
}
