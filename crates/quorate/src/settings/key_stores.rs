//! Reads keys and certificates from PEM texts, PKCS#12 files and JKS files, which `ssl.keystore.*`
//! and `ssl.truststore.*` name.

use p12_keystore::error::Error as Pkcs12Error;
use p12_keystore::{Certificate, KeyStore as Pkcs12, KeyStoreEntry, Pkcs12ImportPolicy};
use pkcs8::der::ErrorKind;
use quorate_runtime::tls::{
    KeyStore, TlsError, TrustStore, certificates_from_pem, is_self_issued, private_key_from_pem,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, pem};

use super::encrypted_keys::decrypt_pem_key;
use super::{SettingsError, jks_file};

/// The format of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStoreKind {
    /// Text with `-----BEGIN …-----`.
    Pem,
    /// The default format of keytool since Java 9.
    Pkcs12,
    /// The default format of keytool before Java 9.
    Jks,
}

/// Reads a key and its certificates from a file. `password` opens the file, and `key_password` a
/// key in PEM or JKS.
pub fn parse_key_store(
    kind: KeyStoreKind,
    bytes: &[u8],
    password: Option<&str>,
    key_password: Option<&str>,
) -> Result<KeyStore, SettingsError> {
    let (key, chain): (_, Vec<_>) = match kind {
        KeyStoreKind::Pem => {
            let text = String::from_utf8_lossy(bytes);
            return parse_pem_key_store(&text, &text, key_password);
        }
        KeyStoreKind::Pkcs12 => {
            let store = open_pkcs12(bytes, password)?;
            let entry = single_key(store.entries().filter_map(|(_, entry)| match entry {
                KeyStoreEntry::PrivateKeyChain(key) => Some(key),
                _ => None,
            }))?;
            (entry.key().as_der().to_vec(), entry.certs().iter().map(certificate_der).collect())
        }
        KeyStoreKind::Jks => {
            // Unlike a trust store, a key store always needs its password in Kafka.
            let password = password.unwrap_or_default();
            let entries = jks_file::read_entries(bytes, Some(password))?;
            let entry = single_key(entries.into_iter().filter_map(|entry| match entry {
                jks::Entry::PrivateKey(key) => Some(key),
                jks::Entry::TrustedCertificate(_) => None,
            }))?;
            let key = jks_file::decrypt_key(&entry.private_key, key_password.unwrap_or(password))?;
            (
                key,
                entry
                    .certificate_chain
                    .into_iter()
                    .map(|certificate| certificate.content.into())
                    .collect(),
            )
        }
    };

    if chain.is_empty() {
        return Err(SettingsError::new(NO_CERTIFICATE));
    }
    Ok(KeyStore { chain, key: PrivatePkcs8KeyDer::from(key).into() })
}

/// Java chooses among several keys for each connection. The key decides the node's principal, so
/// this does not guess.
fn single_key<T>(mut keys: impl Iterator<Item = T>) -> Result<T, SettingsError> {
    match (keys.next(), keys.next()) {
        (Some(key), None) => Ok(key),
        (None, _) => Err(SettingsError::new(NO_KEY)),
        (Some(_), Some(_)) => Err(SettingsError::new(
            "it contains several private keys; copy this node's key to a store of its own with: keytool \
             -importkeystore -srckeystore OLD -srcalias ALIAS -destkeystore NEW.p12",
        )),
    }
}

/// Reads a key and its certificates from PEM texts.
pub fn parse_pem_key_store(
    chain: &str,
    key: &str,
    password: Option<&str>,
) -> Result<KeyStore, SettingsError> {
    let key = match decrypt_pem_key(key, password)? {
        Some(key) => key,
        None => private_key_from_pem(key.as_bytes()).map_err(|error| match error {
            TlsError::Pem(pem::Error::NoItemsFound) => SettingsError::new(NO_KEY),
            error => SettingsError::new(error.to_string()),
        })?,
    };

    let chain = parse_certificates(chain)?;
    Ok(KeyStore { chain, key })
}

/// Reads trusted certificates from a file. The certificate of a private key in the file is trusted
/// only if it is self-issued, because rustls cannot verify it without its issuer. The rest of its
/// chain is never trusted.
pub fn parse_trust_store(
    kind: KeyStoreKind,
    bytes: &[u8],
    password: Option<&str>,
) -> Result<TrustStore, SettingsError> {
    let certificates = match kind {
        KeyStoreKind::Pem => parse_certificates(&String::from_utf8_lossy(bytes))?,
        KeyStoreKind::Pkcs12 => {
            let store = open_pkcs12(bytes, password)?;
            let trusted = store.entries().filter_map(|(_, entry)| match entry {
                KeyStoreEntry::Certificate(trusted) => Some(certificate_der(trusted)),
                KeyStoreEntry::PrivateKeyChain(key) => {
                    key.certs().first().map(certificate_der).filter(is_self_issued)
                }
                _ => None,
            });
            trusted.collect()
        }
        KeyStoreKind::Jks => {
            let entries = jks_file::read_entries(bytes, password)?;
            let trusted = entries.into_iter().filter_map(|entry| match entry {
                jks::Entry::TrustedCertificate(trusted) => Some(trusted.certificate.content.into()),
                jks::Entry::PrivateKey(key) => {
                    let leaf = key.certificate_chain.into_iter().next();
                    leaf.map(|leaf| CertificateDer::from(leaf.content)).filter(is_self_issued)
                }
            });
            trusted.collect()
        }
    };
    if certificates.is_empty() {
        return Err(SettingsError::new(
            "it contains no certificate of an authority; add one with: keytool -importcert",
        ));
    }

    TrustStore::new(&certificates).map_err(|error| SettingsError::new(error.to_string()))
}

const NO_KEY: &str = "it contains no private key";
const NO_CERTIFICATE: &str = "it contains no certificate";

fn open_pkcs12(bytes: &[u8], password: Option<&str>) -> Result<Pkcs12, SettingsError> {
    if bytes.starts_with(&[0xce; 4]) {
        return Err(SettingsError::new(
            "JCEKS files are not supported; convert it to PKCS12 with: keytool \
         -importkeystore -srckeystore OLD -destkeystore NEW.p12 -deststoretype PKCS12",
        ));
    }

    let password = password.unwrap_or_default();
    Pkcs12::from_pkcs12(bytes, password, Pkcs12ImportPolicy::Strict).map_err(|error| match error {
        Pkcs12Error::DerError(error) if error.kind() == ErrorKind::IndefiniteLength => SettingsError::new(
            "PKCS12 files with indefinite lengths (BER) are not supported; convert it with: keytool \
             -importkeystore -srckeystore OLD -srcstoretype PKCS12 -destkeystore NEW.p12",
        ),
        error => SettingsError::new(format!("it is not a PKCS12 file, or the password is wrong: {error}")),
    })
}

fn certificate_der(certificate: &Certificate) -> CertificateDer<'static> {
    CertificateDer::from(certificate.as_der().to_vec())
}

fn parse_certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, SettingsError> {
    let certificates = certificates_from_pem(text.as_bytes());
    let certificates = certificates.map_err(|error| SettingsError::new(error.to_string()))?;
    if certificates.is_empty() {
        return Err(SettingsError::new(NO_CERTIFICATE));
    }
    Ok(certificates)
}

#[cfg(test)]
mod tests {
    use quorate_runtime::tls::{ClientAuth, ClientTls, ServerTls, TlsOptions};

    use super::*;

    macro_rules! data {
        ($name:literal) => {
            include_str!(concat!("../../../quorate-runtime/tests/data/tls/", $name))
        };
        (binary $name:literal) => {
            include_bytes!(concat!("../../../quorate-runtime/tests/data/tls/", $name))
        };
    }

    const CA: &[u8] = data!("ca.pem").as_bytes();
    const SERVER: &[u8] = data!("server.pem").as_bytes();
    const SERVER_CHAIN: &str = data!("server.crt");
    const SERVER_SEC1: &str = data!("server.sec1");
    const ENCRYPTED: &[u8] = data!("server-encrypted.pem").as_bytes();
    const TRIPLE_DES: &[u8] = data!("server-3des.pem").as_bytes();
    const SERVER_BER: &[u8] = data!(binary "server-ber.p12");
    const SERVER_P12: &[u8] = data!(binary "server.p12");
    const TRUST_P12: &[u8] = data!(binary "trust.p12");
    const TRUST_JKS: &[u8] = data!(binary "trust.jks");
    const KEYTOOL_JKS: &[u8] = data!(binary "keytool.jks");
    const KEYTOOL_PASSWORD: Option<&str> = Some("störe-€-secret");

    #[test]
    fn stores_of_every_kind_are_read() {
        let expected = parse_key_store(KeyStoreKind::Pem, SERVER, None, None).unwrap();
        // Certificates in a properties file can be in one line.
        let one_line = SERVER_CHAIN.replace('\n', " ");
        for (index, store) in [
            parse_key_store(KeyStoreKind::Pem, ENCRYPTED, None, Some("key-secret")),
            parse_key_store(KeyStoreKind::Pem, TRIPLE_DES, None, Some("key-secret")),
            parse_key_store(KeyStoreKind::Pkcs12, SERVER_P12, Some("store-secret"), None),
            parse_pem_key_store(SERVER_CHAIN, SERVER_SEC1, None),
            parse_pem_key_store(&one_line, SERVER_SEC1, None),
        ]
        .into_iter()
        .enumerate()
        {
            let store = store.unwrap();
            assert_eq!(store.chain[0], expected.chain[0], "{index}");
            // This fails if the key does not match the certificate.
            ServerTls::new(&store, None, ClientAuth::None, &TlsOptions::default()).unwrap();
        }
        let trusted =
            parse_trust_store(KeyStoreKind::Pkcs12, TRUST_P12, Some("store-secret")).unwrap();
        let expected = parse_trust_store(KeyStoreKind::Pem, CA, None).unwrap();
        assert_eq!(trusted, expected);
        for password in [Some("store-secret"), None] {
            assert_eq!(
                parse_trust_store(KeyStoreKind::Jks, TRUST_JKS, password).unwrap(),
                expected
            );
        }
    }

    #[test]
    fn a_self_signed_elliptic_curve_key_of_keytool_serves_as_key_store_and_trust_store() {
        let kind = KeyStoreKind::Jks;
        let key = parse_key_store(kind, KEYTOOL_JKS, KEYTOOL_PASSWORD, Some("key-secret")).unwrap();
        let trust = parse_trust_store(kind, KEYTOOL_JKS, None).unwrap();

        let options = TlsOptions::default();
        let server = ServerTls::new(&key, Some(&trust), ClientAuth::Required, &options).unwrap();
        let client = ClientTls::new(Some(&key), Some(&trust), true, &options).unwrap();
        server.try_handshake(&client, "localhost").unwrap();

        let other = KeyStore { chain: parse_certificates(SERVER_CHAIN).unwrap(), ..key };
        assert!(ServerTls::new(&other, None, ClientAuth::None, &options).is_err());
    }

    #[test]
    fn neither_a_signed_key_nor_the_authority_in_its_chain_is_trusted() {
        let trusted = parse_trust_store(KeyStoreKind::Pkcs12, SERVER_P12, Some("store-secret"));
        assert!(trusted.unwrap_err().to_string().contains("no certificate of an authority"));
    }

    #[test]
    fn no_damage_to_a_jks_file_causes_a_panic_or_a_huge_allocation() {
        for at in 0..KEYTOOL_JKS.len() {
            assert!(jks_file::read_entries(&KEYTOOL_JKS[..at], KEYTOOL_PASSWORD).is_err());
            for mask in [0x01, 0x40, 0x80, 0xff] {
                let mut damaged = KEYTOOL_JKS.to_vec();
                damaged[at] ^= mask;
                assert!(jks_file::read_entries(&damaged, KEYTOOL_PASSWORD).is_err());

                // Without a password, no checksum protects the key.
                for entry in jks_file::read_entries(&damaged, None).unwrap_or_default() {
                    if let jks::Entry::PrivateKey(key) = entry {
                        let _ = jks_file::decrypt_key(&key.private_key, "key-secret");
                    }
                }
            }
        }
    }

    #[test]
    fn invalid_stores_are_rejected_with_the_reason() {
        use KeyStoreKind::{Jks, Pem, Pkcs12};

        // Key stores.
        for (kind, bytes, password, expected) in [
            (Pem, CA, None, "no private key"),
            (Pem, SERVER_SEC1.as_bytes(), None, "no certificate"),
            (Pem, ENCRYPTED, None, "set ssl.key.password"),
            (Pem, ENCRYPTED, Some("wrong"), "private key cannot be read"),
            (
                Pem,
                &b"-----BEGIN PRIVATE KEY-----\n!\n-----END PRIVATE KEY-----"[..],
                None,
                "cannot be read",
            ),
            (Pem, TRIPLE_DES, Some("wrong"), "private key cannot be read"),
            (Pkcs12, SERVER_BER, Some("store-secret"), "indefinite lengths"),
            (Pkcs12, SERVER_P12, Some("wrong"), "password is wrong"),
            (Pkcs12, SERVER, Some("store-secret"), "not a PKCS12 file"),
            (Pkcs12, b"", None, "not a PKCS12 file"),
            (Pkcs12, &[0xce; 8], Some("store-secret"), "keytool -importkeystore"),
            (Jks, TRUST_JKS, Some("store-secret"), "no private key"),
            (Jks, KEYTOOL_JKS, None, "password is wrong"),
            (Jks, KEYTOOL_JKS, KEYTOOL_PASSWORD, "set ssl.key.password"),
            (Pkcs12, TRUST_P12, Some("store-secret"), "no private key"),
        ] {
            let problem = parse_key_store(kind, bytes, password, password).unwrap_err().to_string();
            assert!(problem.contains(expected), "{expected}\nin\n{problem}");
        }

        // Trust stores.
        for (kind, bytes, expected) in [
            (Pem, SERVER_SEC1.as_bytes(), "no certificate"),
            (Jks, KEYTOOL_JKS, "password is wrong"),
            (
                Pem,
                &b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----"[..],
                "cannot be read",
            ),
        ] {
            let problem = parse_trust_store(kind, bytes, Some("store-secret")).unwrap_err();
            assert!(problem.to_string().contains(expected), "{expected}\nin\n{problem}");
        }
    }
}
