//! The hash functions of SCRAM, and the keys that are derived from a password (RFC 5802, RFC 7677).

use hmac::{Hmac, Mac};
use pbkdf2::pbkdf2_hmac_array;
use quorate_types::{ScramCredential, ScramMechanism};
use sha2::{Digest, Sha256, Sha512};

/// The hash function of a SCRAM mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScramHash {
    /// SHA-256
    Sha256,
    /// SHA-512
    Sha512,
}

impl From<ScramHash> for ScramMechanism {
    fn from(hash: ScramHash) -> ScramMechanism {
        match hash {
            ScramHash::Sha256 => ScramMechanism::SHA_256,
            ScramHash::Sha512 => ScramMechanism::SHA_512,
        }
    }
}

fn compute_hmac<M: Mac + hmac::digest::KeyInit>(key: &[u8], parts: &[&[u8]]) -> Vec<u8> {
    let mut mac = M::new_from_slice(key).expect("HMAC accepts keys of any length");
    parts.iter().for_each(|part| mac.update(part));
    mac.finalize().into_bytes().to_vec()
}

impl ScramHash {
    /// The hash function of a mechanism; `None` if the mechanism is unknown.
    pub fn of(mechanism: ScramMechanism) -> Option<ScramHash> {
        let all = [ScramHash::Sha256, ScramHash::Sha512];
        all.into_iter().find(|hash| mechanism == (*hash).into())
    }

    /// The length of a hash in bytes, and so that of a salted password.
    pub fn output_len(self) -> usize {
        match self {
            ScramHash::Sha256 => 32,
            ScramHash::Sha512 => 64,
        }
    }

    /// H(bytes)
    pub(crate) fn hash(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            ScramHash::Sha256 => Sha256::digest(bytes).to_vec(),
            ScramHash::Sha512 => Sha512::digest(bytes).to_vec(),
        }
    }

    /// Computes the HMAC of the concatenated `parts`.
    pub fn hmac(self, key: &[u8], parts: &[&[u8]]) -> Vec<u8> {
        match self {
            ScramHash::Sha256 => compute_hmac::<Hmac<Sha256>>(key, parts),
            ScramHash::Sha512 => compute_hmac::<Hmac<Sha512>>(key, parts),
        }
    }

    /// Computes the salted password, `Hi(password, salt, iterations)` in RFC 5802.
    pub fn pbkdf2(self, password: &[u8], salt: &[u8], iterations: i32) -> Vec<u8> {
        let rounds = u32::try_from(iterations).unwrap_or(1);
        match self {
            ScramHash::Sha256 => pbkdf2_hmac_array::<Sha256, 32>(password, salt, rounds).to_vec(),
            ScramHash::Sha512 => pbkdf2_hmac_array::<Sha512, 64>(password, salt, rounds).to_vec(),
        }
    }

    /// The credential of a salted password, with the `salt` and the `iterations` that were used for
    /// it.
    pub fn credential_from_salted_password(
        self,
        salted: &[u8],
        salt: &[u8],
        iterations: i32,
    ) -> ScramCredential {
        ScramCredential {
            salt: salt.to_vec(),
            stored_key: self.hash(&self.hmac(salted, &[b"Client Key"])),
            server_key: self.hmac(salted, &[b"Server Key"]),
            iterations,
        }
    }
}
