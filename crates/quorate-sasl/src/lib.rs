//! An internal crate, whose API can change in any release: depend on `quorate` instead.
//!
//! Kafka's clients and servers authenticate with SASL (KIP-12, KIP-84, KIP-152, KIP-368). This
//! crate implements both sides of the mechanisms PLAIN and SCRAM for quorate's nodes and clients.
//!
//! - [`client::SaslClient`] logs in on a connection.
//! - [`server::SaslServer`] authenticates the client of an accepted connection, and
//!   re-authenticates the client when its session expires. The server looks up SCRAM credentials
//!   and delegation tokens in a [`server::ScramUsers`].
//! - [`scram`] encodes and verifies the messages of SCRAM.
//!
//! The crate does no I/O and reads no clock and no random source: the time is an argument, and
//! [`Nonces`] derives nonces from a key. Passwords are compared in constant time and never logged.
//!
//! # Example
//!
//! Alice authenticates with SCRAM. The server stores only a hash of her password:
//!
//! ```
//! use quorate_sasl::scram::{self, ClientFirstMessage, ScramClient, ScramServer};
//! use quorate_sasl::{Credentials, Mechanism, ScramHash};
//!
//! let hash = ScramHash::Sha256;
//! let stored = scram::derive_credential(hash, "alice-secret", b"salt", 4096);
//! let credentials = Credentials::new(Mechanism::Scram(hash), "alice", "alice-secret");
//!
//! let mut client = ScramClient::new(hash, &credentials, "client-nonce".into());
//! let first = ClientFirstMessage::parse(&client.first_message()).expect("the message is valid");
//! let server =
//!     ScramServer::new(hash, &first, &stored, "server-nonce").expect("the credential is valid");
//! let proof =
//!     client.final_message(&server.first_message(), &credentials).expect("the message is valid");
//! let last = server.verify_client(&proof).expect("the password is correct");
//! assert!(client.verify_server(&last));
//! ```
#![forbid(unsafe_code)]

pub mod client;
mod plain;
pub mod scram;
mod scram_hash;
pub mod server;

pub use quorate_types::Secret;
pub use scram_hash::ScramHash;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// A supported SASL mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mechanism {
    /// The user name and the password as plain text (RFC 4616).
    Plain,
    /// Challenge and response with a salted password hash (RFC 5802).
    Scram(ScramHash),
}

impl Mechanism {
    /// All mechanisms.
    pub const ALL: [Mechanism; 3] = [
        Mechanism::Plain,
        Mechanism::Scram(ScramHash::Sha256),
        Mechanism::Scram(ScramHash::Sha512),
    ];

    /// The name, as registered with IANA.
    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::Scram(ScramHash::Sha256) => "SCRAM-SHA-256",
            Mechanism::Scram(ScramHash::Sha512) => "SCRAM-SHA-512",
        }
    }

    /// The mechanism with that name, if it is supported.
    pub fn from_name(name: &str) -> Option<Mechanism> {
        Mechanism::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Compares a password with the expected one, in a time that does not depend on the difference.
fn is_same_password(expected: &Secret, password: &str) -> bool {
    // Hashes have the same length, whatever the length of the passwords.
    let key = b"password comparison";
    let hash = |text: &str| ScramHash::Sha256.hmac(key, &[text.as_bytes()]);
    scram::constant_time_eq(&hash(expected.expose()), &hash(password))
}

/// The SASL configuration of a listener.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SaslConfig {
    /// The enabled mechanisms (`sasl.enabled.mechanisms`).
    pub mechanisms: BTreeMap<Mechanism, MechanismConfig>,
    /// The delay of the error response to a failed login
    /// (`connection.failed.authentication.delay.ms`).
    pub failure_delay: Duration,
}

impl SaslConfig {
    /// A listener that accepts these mechanisms.
    pub fn new(mechanisms: impl IntoIterator<Item = (Mechanism, MechanismConfig)>) -> SaslConfig {
        SaslConfig { mechanisms: mechanisms.into_iter().collect(), ..SaslConfig::default() }
    }
}

/// The configuration of a mechanism on one listener.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MechanismConfig {
    /// The users of PLAIN with their passwords. SCRAM users are in the metadata.
    pub users: BTreeMap<String, Secret>,
    /// The lifetime of a session (`connections.max.reauth.ms`); `None` if sessions do not expire.
    pub session_lifetime: Option<Duration>,
}

impl MechanismConfig {
    /// A mechanism with these names and passwords, whose sessions do not expire.
    pub fn new(users: impl IntoIterator<Item = (String, Secret)>) -> MechanismConfig {
        MechanismConfig { users: users.into_iter().collect(), session_lifetime: None }
    }
}

/// The credentials of this node on outbound connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The mechanism (`sasl.mechanism.controller.protocol`).
    pub mechanism: Mechanism,
    /// The user.
    pub username: String,
    /// The password.
    pub password: Secret,
    /// Whether `username` and `password` are the id and the secret of a delegation token
    /// (`tokenauth`, only with SCRAM).
    pub by_token: bool,
}

impl Credentials {
    /// The credentials of a user with a password.
    pub fn new(mechanism: Mechanism, username: &str, password: &str) -> Credentials {
        Credentials {
            mechanism,
            username: username.to_owned(),
            password: Secret::new(password),
            by_token: false,
        }
    }
}

/// A generator of nonces that cannot be predicted without its key.
#[derive(Clone)]
pub struct Nonces {
    key: [u8; 32],
    count: u64,
}

impl Nonces {
    /// Creates a generator. The key must be random and used only once.
    pub fn new(key: [u8; 32]) -> Nonces {
        Nonces { key, count: 0 }
    }

    /// Creates an independent generator.
    pub fn fork(&mut self) -> Nonces {
        let mut key = [0; 32];
        key.copy_from_slice(&self.next_bytes(b"fork"));
        Nonces::new(key)
    }

    /// The next nonce: 32 characters of base64.
    pub fn next_nonce(&mut self) -> String {
        STANDARD.encode(&self.next_bytes(b"nonce")[..24])
    }

    fn next_bytes(&mut self, purpose: &[u8]) -> Vec<u8> {
        self.count += 1;
        let count = self.count.to_be_bytes();
        ScramHash::Sha256.hmac(&self.key, &[purpose, &count])
    }
}

/// Hides the key.
impl fmt::Debug for Nonces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Nonces").field("count", &self.count).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonces_are_unique_and_determined_by_the_key() {
        let mut one = Nonces::new([1; 32]);
        let mut forked = one.clone().fork();
        let mut seen: Vec<String> = (0..100).map(|_| one.next_nonce()).collect();
        seen.extend((0..100).map(|_| forked.next_nonce()));
        seen.push(Nonces::new([2; 32]).next_nonce());
        assert!(seen.iter().all(|nonce| nonce.len() == 32 && !nonce.contains(',')));
        assert_eq!(seen[0], Nonces::new([1; 32]).next_nonce());
        seen.sort();
        seen.dedup();
        assert_eq!(seen.len(), 201);
    }

    #[test]
    fn secrets_are_compared_but_not_printed() {
        let secret = Secret::new("alice-secret");
        assert!(is_same_password(&secret, "alice-secret"));
        assert!(!is_same_password(&secret, "alice-secreT") && !is_same_password(&secret, ""));
        assert!(!format!("{secret:?}").contains("alice"));
    }

    #[test]
    fn mechanisms_are_found_by_name() {
        for mechanism in Mechanism::ALL {
            assert_eq!(Mechanism::from_name(mechanism.name()), Some(mechanism));
        }
        assert_eq!(Mechanism::from_name("plain"), None);
        assert_eq!(Mechanism::from_name("GSSAPI"), None);
    }
}
