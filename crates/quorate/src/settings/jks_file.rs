//! Reads JKS, the format of Java's key and trust stores before Java 9, with the crate `jks`.
//!
//! This uses the crate's decoder, because its `KeyStore` always needs a password, and only supports
//! ASCII in it. The decoder trusts the lengths in a file. A running controller reloads its stores
//! and must survive a damaged one, so the lengths are checked first.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Buf;
use jks::common::{MAGIC, PRIVATE_KEY_TAG, VERSION_02, WHITENER_MESSAGE};
use jks::decoder::Decoder;
use jks::{Entry, KeyStoreError};
use pkcs8::der::{AnyRef, Decode};
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier};

use super::SettingsError;

/// The only algorithm with which JKS encrypts a private key.
const KEY_PROTECTOR: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.4.1.42.2.17.1.1");

const DAMAGED: &str = "the JKS file is damaged or incomplete; check it with `keytool -list`";

pub(super) fn is_jks(bytes: &[u8]) -> bool {
    bytes.starts_with(&MAGIC.to_be_bytes())
}

/// The entries of a file, whose private keys are still encrypted. As in Java, the checksum is
/// verified only if there is a password.
pub(super) fn read_entries(
    bytes: &[u8],
    password: Option<&str>,
) -> Result<Vec<Entry>, SettingsError> {
    check_lengths(bytes).ok_or_else(|| SettingsError::new(DAMAGED))?;
    decode_entries(bytes, password).map_err(|error| match error {
        KeyStoreError::InvalidDigest => {
            SettingsError::new("the password is wrong, or the JKS file is damaged")
        }
        _ => SettingsError::new(DAMAGED),
    })
}

fn decode_entries(mut bytes: &[u8], password: Option<&str>) -> jks::Result<Vec<Entry>> {
    let mut decoder = Decoder::new(&mut bytes);
    decoder.update_digest(&encode_password(password.unwrap_or_default()));
    decoder.update_digest(WHITENER_MESSAGE);

    let _magic = decoder.read_u32()?;
    let version = decoder.read_u32()?;
    let mut entries = Vec::new();
    for _ in 0..decoder.read_u32()? {
        let (_alias, entry) = decoder.read_entry(version)?;
        entries.push(entry);
    }

    if password.is_some() {
        decoder.verify_digest()?;
    }
    Ok(entries)
}

/// Decrypts the private key of an entry to PKCS#8.
pub(super) fn decrypt_key(encrypted: &[u8], password: &str) -> Result<Vec<u8>, SettingsError> {
    // The crate panics on malformed DER.
    let algorithm = AnyRef::from_der(encrypted).and_then(|key_info| {
        key_info.sequence(|fields| {
            let algorithm = AlgorithmIdentifierRef::decode(fields)?;
            let _key = AnyRef::decode(fields)?;
            Ok(algorithm)
        })
    });
    if !algorithm.is_ok_and(|algorithm| algorithm.oid == KEY_PROTECTOR) {
        return Err(SettingsError::new(DAMAGED));
    }

    jks::keyprotector::decrypt(encrypted, &encode_password(password), <[u8]>::to_vec).map_err(
        |_| {
            SettingsError::new(
                "the private key cannot be decrypted; set ssl.key.password to its password",
            )
        },
    )
}

fn encode_password(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

/// `None` if a length or a count exceeds the file, or if a time exceeds the range of this system.
fn check_lengths(mut bytes: &[u8]) -> Option<()> {
    let _magic = bytes.try_get_u32().ok()?;
    let version = bytes.try_get_u32().ok()?;
    for _ in 0..bytes.try_get_u32().ok()? {
        let tag = bytes.try_get_u32().ok()?;
        let _alias = take_field(&mut bytes, 2)?;
        let _created = UNIX_EPOCH.checked_add(Duration::from_millis(bytes.try_get_u64().ok()?))?;

        let mut certificate_count = 1;
        if tag == PRIVATE_KEY_TAG {
            let _key = take_field(&mut bytes, 4)?;
            certificate_count = bytes.try_get_u32().ok()?;
        }
        for _ in 0..certificate_count {
            if version == VERSION_02 {
                let _type = take_field(&mut bytes, 2)?;
            }
            let _certificate = take_field(&mut bytes, 4)?;
        }
    }
    Some(())
}

fn take_field<'a>(bytes: &mut &'a [u8], length_bytes: usize) -> Option<&'a [u8]> {
    let length = usize::try_from(bytes.try_get_uint(length_bytes).ok()?).ok()?;
    bytes.split_off(..length)
}
