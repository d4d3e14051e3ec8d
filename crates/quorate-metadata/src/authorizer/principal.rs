//! The principals of clients.

use std::fmt;
use std::str::FromStr;

/// The type of clients' principals.
const USER_TYPE: &str = "User";

/// A principal: its type, `User` for every client, and its name. Displayed and parsed as
/// `User:alice`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Principal {
    /// The type, such as `User`.
    pub kind: String,
    /// The name.
    pub name: String,
}

impl Principal {
    /// The user of that name.
    pub fn user(name: impl Into<String>) -> Principal {
        Principal { kind: USER_TYPE.to_owned(), name: name.into() }
    }

    /// The principal of a client that is not authenticated.
    pub fn anonymous() -> Principal {
        Principal::user("ANONYMOUS")
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.name)
    }
}

/// A text that is not `type:name`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0} is not a principal; write it as User:name")]
pub struct ParsePrincipalError(pub String);

impl FromStr for Principal {
    type Err = ParsePrincipalError;

    fn from_str(text: &str) -> Result<Principal, ParsePrincipalError> {
        match text.split_once(':') {
            Some((kind, name)) => Ok(Principal { kind: kind.to_owned(), name: name.to_owned() }),
            None => Err(ParsePrincipalError(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_contain_colons() {
        let principal: Principal = "User:CN=a:b".parse().unwrap();
        assert_eq!(principal, Principal::user("CN=a:b"));
        assert_eq!(principal.to_string(), "User:CN=a:b");
    }

    /// As in Kafka's `SecurityUtils.parseKafkaPrincipal`.
    #[test]
    fn a_text_without_a_colon_is_rejected() {
        for text in ["alice", ""] {
            assert_eq!(text.parse::<Principal>(), Err(ParsePrincipalError(text.into())));
        }
        assert!(":alice".parse::<Principal>().is_ok());
    }
}
