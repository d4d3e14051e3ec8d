//! The users of SCRAM: those in the metadata, and delegation tokens (KIP-48). The name of a token
//! is its id, and the password is its secret in base64. The client acts as the token's owner.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_controller::__private::token_secret;
use quorate_metadata::MetadataImage;
use quorate_metadata::authorizer::Principal;
use quorate_sasl::server::{ScramUsers, TokenOwner};
use quorate_sasl::{Nonces, ScramHash, scram};
use quorate_types::{MonoTime, ScramCredential, Secret, WallTime};

/// The iterations of a token's SCRAM credential: the minimum of SCRAM, because a random secret
/// cannot be guessed.
const TOKEN_SCRAM_ITERATIONS: i32 = 4096;

/// The users in the metadata.
pub(crate) struct MetadataScramUsers<'a> {
    /// The metadata.
    pub image: &'a MetadataImage,
    /// The key that the secrets of tokens are derived from. Without it no token is accepted.
    pub token_key: Option<&'a Secret>,
    /// The current time.
    pub now: WallTime,
    /// The credentials of tokens.
    pub token_credentials: &'a mut TokenCredentialCache,
}

/// A cache of SCRAM credentials of tokens. Deriving one takes some thousand hashes, so it is done
/// only once per token.
#[derive(Debug)]
pub(crate) struct TokenCredentialCache {
    credentials: BTreeMap<(ScramHash, String), ScramCredential>,
    salts: Nonces,
}

impl TokenCredentialCache {
    pub(crate) fn new(salts: Nonces) -> TokenCredentialCache {
        TokenCredentialCache { credentials: BTreeMap::new(), salts }
    }
}

impl ScramUsers for MetadataScramUsers<'_> {
    fn credential(&self, hash: ScramHash, user: &str) -> Option<ScramCredential> {
        self.image.scram().get(hash.into(), user).cloned()
    }

    fn delegation_token(
        &mut self,
        now: MonoTime,
        hash: ScramHash,
        id: &str,
    ) -> Option<(TokenOwner, ScramCredential)> {
        let secret_key = self.token_key?;
        let all = self.image.delegation_tokens();
        let token = all.get(id)?;
        let left_ms =
            u64::try_from(token.expiration_timestamp.0.saturating_sub(self.now.0)).ok()?;
        if left_ms == 0 {
            return None;
        }

        let principal: Principal = token.owner.parse().ok()?;
        let owner =
            TokenOwner { name: principal.name, expires: now + Duration::from_millis(left_ms) };

        let key = (hash, id.to_owned());
        let TokenCredentialCache { credentials: cache, salts } = &mut *self.token_credentials;
        if !cache.contains_key(&key) {
            // The credentials of deleted tokens are dropped here, so that the cache stays bounded.
            cache.retain(|(_, id), _| all.get(id).is_some());
        }
        let credential = cache.entry(key).or_insert_with(|| {
            let password = STANDARD.encode(token_secret(secret_key, id));
            scram::derive_credential(
                hash,
                &password,
                salts.next_nonce().as_bytes(),
                TOKEN_SCRAM_ITERATIONS,
            )
        });
        Some((owner, credential.clone()))
    }
}
