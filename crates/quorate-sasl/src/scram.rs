//! The messages and computations of SCRAM (RFC 5802, RFC 7677).
//!
//! ```text
//! client                                 server
//!   n,,n=user,r=CLIENT             →              looks up the user's credential
//!                                  ←   r=CLIENT+SERVER,s=salt,i=iterations
//!   c=biws,r=CLIENT+SERVER,p=proof →              verifies the proof with the stored key
//!                                  ←   v=signature of the server key
//! ```
//!
//! The server does not need the password. The last message proves to the client that the server
//! knows the user's credential.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_types::ScramCredential;

use crate::{Credentials, ScramHash};

/// The maximum number of iterations that the client accepts. Kafka stores no credentials with more.
const MAX_ITERATIONS: i32 = 16_384;

/// The minimum number of iterations of a credential.
const MIN_ITERATIONS: i32 = 4096;

/// Compares two keys in a time that does not depend on the difference.
pub(crate) fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
    ctutils::CtEq::ct_eq(one, other).into()
}

fn xor(one: &[u8], other: &[u8]) -> Vec<u8> {
    one.iter().zip(other).map(|(a, b)| a ^ b).collect()
}

/// The client's first message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientFirstMessage {
    /// The user, or the id of a delegation token.
    pub user: String,
    /// The authorization id, if there is one.
    pub authorization_id: Option<String>,
    /// Whether the client uses a delegation token.
    pub by_token: bool,
    nonce: String,
    gs2_header: String,
    bare: String,
}

impl ClientFirstMessage {
    /// Parses the message; `None` if it is malformed.
    pub fn parse(message: &[u8]) -> Option<ClientFirstMessage> {
        let text = std::str::from_utf8(message).ok()?;
        // The prefix `n` means no channel binding, which is not supported.
        let (authorization_id, bare) = text.strip_prefix("n,")?.split_once(',')?;
        let header = text.strip_suffix(bare)?.to_owned();
        let authorization_id = match authorization_id {
            "" => None,
            name => Some(unescape(name.strip_prefix("a=")?)?),
        };

        let mut fields = bare.split(',');
        let user = unescape(fields.next()?.strip_prefix("n=")?)?;
        let nonce = fields.next()?.strip_prefix("r=")?;
        let mut by_token = false;
        for extension in fields {
            let (name, value) = extension.split_once('=')?;
            let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic());
            if !is_name || value.is_empty() {
                return None;
            }
            by_token |= name == "tokenauth" && value.eq_ignore_ascii_case("true");
        }

        is_printable(nonce).then(|| ClientFirstMessage {
            user,
            authorization_id,
            by_token,
            nonce: nonce.to_owned(),
            gs2_header: header,
            bare: bare.to_owned(),
        })
    }
}

/// Decodes a name, in which `,` is written as `=2C` and `=` as `=3D`.
fn unescape(text: &str) -> Option<String> {
    let mut parts = text.split('=');
    let mut name = parts.next()?.to_owned();
    for part in parts {
        let (plain, rest) = match (part.get(..2)?, part.get(2..)?) {
            ("2C", rest) => (',', rest),
            ("3D", rest) => ('=', rest),
            _ => return None,
        };
        name.push(plain);
        name.push_str(rest);
    }
    (!name.is_empty()).then_some(name)
}

fn is_printable(nonce: &str) -> bool {
    !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',')
}

/// The server side of one exchange.
#[derive(Debug)]
pub struct ScramServer {
    hash: ScramHash,
    gs2_header: String,
    client_first_bare: String,
    nonce: String,
    first_message: String,
    credential: ScramCredential,
}

impl ScramServer {
    /// Starts the exchange with the user's credential; `None` if it has too few iterations.
    pub fn new(
        hash: ScramHash,
        first: &ClientFirstMessage,
        credential: &ScramCredential,
        nonce: &str,
    ) -> Option<ScramServer> {
        if credential.iterations < MIN_ITERATIONS {
            return None;
        }
        let nonce = format!("{}{nonce}", first.nonce);
        let salt = STANDARD.encode(&credential.salt);
        Some(ScramServer {
            hash,
            gs2_header: first.gs2_header.clone(),
            client_first_bare: first.bare.clone(),
            first_message: format!("r={nonce},s={salt},i={}", credential.iterations),
            nonce,
            credential: credential.clone(),
        })
    }

    /// The server's first message.
    pub fn first_message(&self) -> Vec<u8> {
        self.first_message.clone().into_bytes()
    }

    /// Verifies the client's final message. Returns the server's final message, or `None` if the
    /// proof is wrong.
    pub fn verify_client(&self, message: &[u8]) -> Option<Vec<u8>> {
        let text = std::str::from_utf8(message).ok()?;
        let (without_proof, proof) = text.rsplit_once(",p=")?;
        let mut fields = without_proof.split(',');
        let binding = STANDARD.decode(fields.next()?.strip_prefix("c=")?).ok()?;
        let nonce = fields.next()?.strip_prefix("r=")?;

        // The signed text omits the header of the first message, so the client repeats it here. The
        // nonce ties the proof to this exchange, so that a recorded one is of no use (RFC 5802,
        // section 5.1).
        if binding != self.gs2_header.as_bytes() || nonce != self.nonce {
            return None;
        }

        let auth_message =
            [&*self.client_first_bare, &*self.first_message, without_proof].join(",");
        let stored = &self.credential.stored_key;
        let signature = self.hash.hmac(stored, &[auth_message.as_bytes()]);
        let proof = STANDARD.decode(proof).ok()?;
        // `xor` stops at the shorter operand, so it would ignore the rest of a longer proof.
        if proof.len() != signature.len() {
            return None;
        }

        // The proof hides the client key, and the stored key is its hash (RFC 5802, section 3).
        let client_key = xor(&signature, &proof);
        if !constant_time_eq(&self.hash.hash(&client_key), stored) {
            return None;
        }
        let signature = self.hash.hmac(&self.credential.server_key, &[auth_message.as_bytes()]);
        Some(format!("v={}", STANDARD.encode(signature)).into_bytes())
    }
}

/// The client side of one exchange.
#[derive(Debug)]
pub struct ScramClient {
    hash: ScramHash,
    client_first_bare: String,
    nonce: String,
    /// The expected signature of the server.
    server_signature: Option<Vec<u8>>,
}

impl ScramClient {
    /// Starts an exchange with a fresh nonce.
    pub fn new(hash: ScramHash, credentials: &Credentials, nonce: String) -> ScramClient {
        let name = credentials.username.replace('=', "=3D").replace(',', "=2C");
        let extension = if credentials.by_token { ",tokenauth=true" } else { "" };
        ScramClient {
            hash,
            client_first_bare: format!("n={name},r={nonce}{extension}"),
            nonce,
            server_signature: None,
        }
    }

    /// The client's first message.
    pub fn first_message(&self) -> Vec<u8> {
        format!("n,,{}", self.client_first_bare).into_bytes()
    }

    /// The client's final message, with its proof; `None` if the server's first message is invalid.
    pub fn final_message(
        &mut self,
        server_first: &[u8],
        credentials: &Credentials,
    ) -> Option<Vec<u8>> {
        let server_first = std::str::from_utf8(server_first).ok()?;
        let mut fields = server_first.split(',');
        let nonce = fields.next()?.strip_prefix("r=")?;
        let salt = STANDARD.decode(fields.next()?.strip_prefix("s=")?).ok()?;
        let iterations: i32 = fields.next()?.strip_prefix("i=")?.parse().ok()?;

        // The server's nonce must extend the client's, or the exchange could be a replay (RFC 5802,
        // section 5.1). The server chooses the iterations, so their limit bounds the client's work.
        let is_valid_nonce = nonce.starts_with(&self.nonce) && is_printable(nonce);
        if !is_valid_nonce || !(1..=MAX_ITERATIONS).contains(&iterations) {
            return None;
        }

        let password = credentials.password.expose().as_bytes();
        let salted = self.hash.pbkdf2(password, &salt, iterations);
        let client_key = self.hash.hmac(&salted, &[b"Client Key"]);
        let stored = self.hash.hash(&client_key);

        // `biws` is the header `n,,` in Base64.
        let without_proof = format!("c=biws,r={nonce}");
        let auth_message = [&*self.client_first_bare, server_first, &*without_proof].join(",");
        let proof = xor(&client_key, &self.hash.hmac(&stored, &[auth_message.as_bytes()]));

        let server_key = self.hash.hmac(&salted, &[b"Server Key"]);
        self.server_signature = Some(self.hash.hmac(&server_key, &[auth_message.as_bytes()]));
        Some(format!("{without_proof},p={}", STANDARD.encode(proof)).into_bytes())
    }

    /// Whether the server's final message proves that it knows the user's credential.
    pub fn verify_server(&self, server_final: &[u8]) -> bool {
        let signature = std::str::from_utf8(server_final)
            .ok()
            .and_then(|text| text.strip_prefix("v="))
            .and_then(|text| STANDARD.decode(text).ok());
        match (&self.server_signature, signature) {
            (Some(expected), Some(signature)) => constant_time_eq(expected, &signature),
            _ => false,
        }
    }
}

/// Derives the credential that a server stores for a password.
pub fn derive_credential(
    hash: ScramHash,
    password: &str,
    salt: &[u8],
    iterations: i32,
) -> ScramCredential {
    let salted = hash.pbkdf2(password.as_bytes(), salt, iterations);
    hash.credential_from_salted_password(&salted, salt, iterations)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Mechanism, Secret};

    fn credentials(hash: ScramHash, password: &str) -> Credentials {
        Credentials {
            mechanism: Mechanism::Scram(hash),
            username: "a,l=ice".into(),
            password: Secret::new(password),
            by_token: false,
        }
    }

    #[test]
    fn the_example_of_rfc_7677_is_reproduced() {
        let credentials =
            Credentials { username: "user".into(), ..credentials(ScramHash::Sha256, "pencil") };
        let mut client =
            ScramClient::new(ScramHash::Sha256, &credentials, "rOprNGfwEbeRWgbNEkqO".into());
        assert_eq!(client.first_message(), b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let stored = derive_credential(ScramHash::Sha256, "pencil", &salt, 4096);
        let first = ClientFirstMessage::parse(&client.first_message()).unwrap();
        let nonce = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let server = ScramServer::new(ScramHash::Sha256, &first, &stored, nonce).unwrap();
        let proof = client.final_message(&server.first_message(), &credentials).unwrap();
        assert_eq!(
            String::from_utf8_lossy(&proof),
            "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
             p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
        );
        let last = server.verify_client(&proof).unwrap();
        assert_eq!(last, b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert!(client.verify_server(&last));
    }

    #[test]
    fn only_the_right_password_authenticates() {
        for hash in [ScramHash::Sha256, ScramHash::Sha512] {
            let stored = derive_credential(hash, "secret", b"salt", 4096);
            for (password, is_right) in [("secret", true), ("Secret", false), ("", false)] {
                let credentials = credentials(hash, password);
                let mut client = ScramClient::new(hash, &credentials, "mine".into());
                let first = ClientFirstMessage::parse(&client.first_message()).unwrap();
                assert_eq!(first.user, "a,l=ice");
                let server = ScramServer::new(hash, &first, &stored, "yours").unwrap();
                let proof = client.final_message(&server.first_message(), &credentials).unwrap();
                let last = server.verify_client(&proof);
                assert_eq!(last.is_some(), is_right, "{password}");
                if let Some(last) = last {
                    assert!(client.verify_server(&last));
                    assert!(!client.verify_server(b"v=AAAA") && !client.verify_server(b"e=x"));
                }
            }
        }
    }

    #[test]
    fn malformed_first_messages_are_rejected() {
        let first = ClientFirstMessage::parse(b"n,a=bob,n=bob,r=x,tokenauth=true").unwrap();
        assert_eq!(first.authorization_id.as_deref(), Some("bob"));
        assert!(first.by_token);
        for bad in [
            "",
            "n",
            "n,",
            "n,,",
            "y,,n=a,r=b",
            "p=x,,n=a,r=b",
            "n,,n=,r=b",
            "n,,n=a,r=",
            "n,,n=a",
            "n,,r=b,n=a",
            "n,b,n=a,r=b",
            "n,,n=a=,r=b",
            "n,,n=a=2c,r=b",
            "n,,n=a=2",
            "n,,m=x,n=a,r=b",
            "n,,n=a,r=b,",
            "n,,n=a,r=b,=x",
            "n,,n=a,r=b c",
            "n,,n=a,r=b,t=",
            "n,,n=a=€,r=b",
        ] {
            assert_eq!(ClientFirstMessage::parse(bad.as_bytes()), None, "{bad}");
        }
        assert_eq!(ClientFirstMessage::parse(b"n,,n=\xff,r=b"), None);
    }

    #[test]
    fn damaged_proofs_are_rejected() {
        let stored = derive_credential(ScramHash::Sha256, "secret", b"salt", 4096);
        let credentials = credentials(ScramHash::Sha256, "secret");
        let mut client = ScramClient::new(ScramHash::Sha256, &credentials, "mine".into());
        let first = ClientFirstMessage::parse(&client.first_message()).unwrap();
        let server = ScramServer::new(ScramHash::Sha256, &first, &stored, "yours").unwrap();
        let proof = client.final_message(&server.first_message(), &credentials).unwrap();
        assert!(server.verify_client(&proof).is_some());
        for cut in 0..proof.len() {
            assert_eq!(server.verify_client(&proof[..cut]), None, "{cut}");
            let mut flipped = proof.clone();
            flipped[cut] ^= 1;
            assert_eq!(server.verify_client(&flipped), None, "{cut}");
        }
    }

    #[test]
    fn invalid_messages_of_the_server_are_rejected() {
        let credentials = credentials(ScramHash::Sha256, "secret");
        for bad in [
            "",
            "r=mine",
            "r=theirs,s=c2FsdA==,i=4096",
            "r=mineX,s=!,i=4096",
            "r=mineX,s=,i=0",
            "r=mineX,s=c2FsdA==,i=-1",
            "r=mineX,s=c2FsdA==,i=16385",
            "r=mineX,s=c2FsdA==,i=4294967296",
            "e=other-error",
        ] {
            let mut client = ScramClient::new(ScramHash::Sha256, &credentials, "mine".into());
            assert_eq!(client.final_message(bad.as_bytes(), &credentials), None, "{bad}");
        }
    }

    #[test]
    fn credentials_with_too_few_iterations_are_rejected() {
        let stored = derive_credential(ScramHash::Sha256, "secret", b"salt", 4095);
        let first = ClientFirstMessage::parse(b"n,,n=a,r=b").unwrap();
        assert!(ScramServer::new(ScramHash::Sha256, &first, &stored, "c").is_none());
    }
}
