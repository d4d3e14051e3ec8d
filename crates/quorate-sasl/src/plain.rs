//! The mechanism PLAIN: one message, `authorization id NUL user NUL password` (RFC 4616).

use std::collections::BTreeMap;

use crate::{Credentials, Secret};

/// Why a client's message does not authenticate it. The text is Kafka's, and is sent to the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlainError {
    /// The message has this number of parts instead of three. More than four count as four.
    #[error("Invalid SASL/PLAIN response: expected 3 tokens, got {0}")]
    TokenCount(usize),
    /// The user is empty.
    #[error("Authentication failed: username not specified")]
    NoUsername,
    /// The password is empty.
    #[error("Authentication failed: password not specified")]
    NoPassword,
    /// The user is unknown or the password is wrong. The client must not learn which.
    #[error("Authentication failed: Invalid username or password")]
    InvalidCredentials,
    /// The client wants to act as another user.
    #[error(
        "Authentication failed: Client requested an authorization id that is different from username"
    )]
    OtherAuthorizationId,
}

/// The client's message.
pub(crate) fn client_message(credentials: &Credentials) -> Vec<u8> {
    let password = credentials.password.expose();
    format!("\0{}\0{password}", credentials.username).into_bytes()
}

/// Verifies a client's message and returns the user.
///
/// # Errors
/// If the message is malformed, or its credentials are wrong.
pub(crate) fn verify_client_message(
    message: &[u8],
    users: &BTreeMap<String, Secret>,
) -> Result<String, PlainError> {
    let text = String::from_utf8_lossy(message);
    let tokens: Vec<&str> = text.splitn(5, '\0').collect();
    let [authorization_id, user, password] = tokens[..] else {
        return Err(PlainError::TokenCount(tokens.len().min(4)));
    };

    if user.is_empty() {
        return Err(PlainError::NoUsername);
    }
    if password.is_empty() {
        return Err(PlainError::NoPassword);
    }

    // Unknown users take the same time as wrong passwords.
    let no_password = Secret::new("");
    let expected = users.get(user).unwrap_or(&no_password);
    if !crate::is_same_password(expected, password) {
        return Err(PlainError::InvalidCredentials);
    }

    if !authorization_id.is_empty() && authorization_id != user {
        return Err(PlainError::OtherAuthorizationId);
    }
    Ok(user.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Mechanism;

    fn users() -> BTreeMap<String, Secret> {
        BTreeMap::from([("alice".to_owned(), Secret::new("secret"))])
    }

    #[test]
    fn a_valid_message_authenticates_its_user() {
        let credentials = Credentials {
            mechanism: Mechanism::Plain,
            username: "alice".into(),
            password: Secret::new("secret"),
            by_token: false,
        };
        assert_eq!(
            verify_client_message(&client_message(&credentials), &users()),
            Ok("alice".into())
        );
        assert_eq!(verify_client_message(b"alice\0alice\0secret", &users()), Ok("alice".into()));
    }

    #[test]
    fn invalid_messages_are_rejected_with_kafkas_errors() {
        for (message, expected) in [
            (&b""[..], "expected 3 tokens, got 1"),
            (b"\0alice", "expected 3 tokens, got 2"),
            (b"\0alice\0secret\0", "expected 3 tokens, got 4"),
            (b"\0a\0b\0c\0d\0e", "expected 3 tokens, got 4"),
            (b"\0\0secret", "username not specified"),
            (b"\0alice\0", "password not specified"),
            (b"\0alice\0Secret", "Invalid username or password"),
            (b"\0bob\0secret", "Invalid username or password"),
            (b"\0alice\0\xff", "Invalid username or password"),
            (b"bob\0alice\0secret", "different from username"),
        ] {
            let error = verify_client_message(message, &users()).unwrap_err().to_string();
            assert!(error.contains(expected), "{expected}\nin\n{error}");
        }
    }
}
