//! Decrypts a private key in a PEM text with `ssl.key.password`.

use std::error::Error;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockModeDecrypt, KeyIvInit};
use des::TdesEde3;
use pkcs8::der::Decode;
use pkcs8::{EncryptedPrivateKeyInfoRef, PrivateKeyInfoRef};
use pkcs12::PKCS_12_PBE_WITH_SHAAND3_KEY_TRIPLE_DES_CBC as PBE_SHA1_3DES;
use pkcs12::kdf::{Pkcs12KeyType, derive_key_utf8};
use pkcs12::pbe_params::{EncryptedPrivateKeyInfo, Pkcs12PbeParams};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use sha1::Sha1;

use super::SettingsError;

/// Java's limit.
const MAX_ITERATIONS: i32 = 5_000_000;

/// Returns `None` if the text has no encrypted key.
pub(super) fn decrypt_pem_key(
    text: &str,
    password: Option<&str>,
) -> Result<Option<PrivateKeyDer<'static>>, SettingsError> {
    let Some((_, rest)) = text.split_once("-----BEGIN ENCRYPTED PRIVATE KEY-----") else {
        return Ok(None);
    };
    let password = password
        .ok_or_else(|| SettingsError::new("the private key is encrypted; set ssl.key.password"))?;

    let base64: String = rest.split('-').take(1).flat_map(str::split_whitespace).collect();
    let key = decrypt(&base64, password).map_err(|error| {
        SettingsError::new(format!(
            "the private key cannot be read: {error}; check ssl.key.password, or convert the key \
             with: openssl pkcs8 -topk8 -v2 aes-256-cbc -in OLD -out NEW"
        ))
    })?;
    Ok(Some(PrivatePkcs8KeyDer::from(key).into()))
}

fn decrypt(base64: &str, password: &str) -> Result<Vec<u8>, Box<dyn Error>> {
    let der = STANDARD.decode(base64)?;
    let EncryptedPrivateKeyInfo { encryption_algorithm: algorithm, encrypted_data } =
        EncryptedPrivateKeyInfo::from_der(&der)?;
    if algorithm.oid != PBE_SHA1_3DES {
        let key = EncryptedPrivateKeyInfoRef::try_from(&*der)?.decrypt(password)?;
        return Ok(key.as_bytes().to_vec());
    }

    // Kafka's documentation creates keys with this scheme of PKCS #12 (RFC 7292, appendix C).
    let Pkcs12PbeParams { salt, iterations } =
        algorithm.parameters.ok_or("it has no salt")?.decode_as()?;
    if !(1..=MAX_ITERATIONS).contains(&iterations) {
        return Err(format!("it needs {iterations} iterations").into());
    }
    let derive =
        |kind, length| derive_key_utf8::<Sha1>(password, salt.as_bytes(), kind, iterations, length);
    let cipher = cbc::Decryptor::<TdesEde3>::new_from_slices(
        &derive(Pkcs12KeyType::EncryptionKey, 24)?,
        &derive(Pkcs12KeyType::Iv, 8)?,
    )?;

    // One wrong password in 256 yields a valid padding.
    let key = cipher.decrypt_padded_vec::<Pkcs7>(encrypted_data.as_bytes()).unwrap_or_default();
    PrivateKeyInfoRef::from_der(&key).map_err(|_| "the password is wrong")?;
    Ok(key)
}
