//! The secrets of delegation tokens.
//!
//! Clients identify a token only by its secret, which is not in the log. The active controller
//! derives each secret once, so that it finds a token without scanning all tokens.

use std::collections::BTreeMap;
use std::fmt;

use quorate_metadata::MetadataImage;
use quorate_sasl::ScramHash;
use quorate_types::Secret;

/// The secret of one token.
pub type TokenSecret = [u8; 64];

/// The ids of tokens by their secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenIdsBySecret {
    secret_key: Option<Secret>,
    token_ids: BTreeMap<TokenSecret, String>,
}

impl TokenIdsBySecret {
    /// The secrets of all tokens in the image; none without a key.
    pub(crate) fn from_image(image: &MetadataImage, key: Option<&Secret>) -> TokenIdsBySecret {
        let mut secrets = TokenIdsBySecret { secret_key: key.cloned(), token_ids: BTreeMap::new() };
        for (id, _) in image.delegation_tokens().iter() {
            secrets.add_token(id);
        }
        secrets
    }

    /// Adds a token.
    pub(crate) fn add_token(&mut self, id: &str) {
        if let Some(key) = &self.secret_key {
            self.token_ids.insert(token_secret(key, id), id.to_string());
        }
    }

    /// Removes a token.
    pub(crate) fn remove_token(&mut self, id: &str) {
        if let Some(key) = &self.secret_key {
            self.token_ids.remove(&token_secret(key, id));
        }
    }

    /// The id of the token with this secret.
    pub(crate) fn find_token_id(&self, secret: &[u8]) -> Option<&str> {
        let secret: TokenSecret = secret.try_into().ok()?;
        self.token_ids.get(&secret).map(String::as_str)
    }
}

/// Prints no secrets.
impl fmt::Debug for TokenIdsBySecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.token_ids.values()).finish()
    }
}

/// The secret of a token: HMAC-SHA512 of its id (KIP-48).
pub fn token_secret(key: &Secret, id: &str) -> TokenSecret {
    let secret = ScramHash::Sha512.hmac(key.expose().as_bytes(), &[id.as_bytes()]);
    secret.try_into().expect("SHA-512 has 64 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DelegationTokenConfig;

    #[test]
    fn a_secret_is_the_hmac_of_the_id() {
        let config = DelegationTokenConfig::new("not a secret");
        let secret = token_secret(&config.secret_key, "567_pFC3RNKFTm5-sqC5kA");
        let hex: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
        // Computed with another implementation.
        let expected = "55edf119642dda0e00184ebb03c13086b42a8208b702c42471c3e5938a39c872\
                        9ff302799b9066235a373aa0091f38c4ffaef3dd7d5afe3a40b21d2319476034";
        assert_eq!(hex, expected);
        assert_eq!(format!("{:?}", config.secret_key), "[hidden]");
    }
}
