//! Reads keys and certificates from PEM texts and PKCS#12 files, which `ssl.keystore.*` and
//! `ssl.truststore.*` name.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use p12_keystore::{Certificate, KeyStore as Pkcs12, KeyStoreEntry};
use quorate_runtime::tls::{KeyStore, TrustStore};
use regex::Regex;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use super::SettingsError;

/// The format of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStoreKind {
    /// Text with `-----BEGIN …-----`.
    Pem,
    /// The default format of keytool since Java 9.
    Pkcs12,
}

/// Reads a key and its certificates from a file; `password` opens the file or, in PEM, the key.
pub fn parse_key_store(
    kind: KeyStoreKind,
    bytes: &[u8],
    password: Option<&str>,
) -> Result<KeyStore, SettingsError> {
    if kind == KeyStoreKind::Pem {
        let text = String::from_utf8_lossy(bytes);
        return parse_pem_key_store(&text, &text, password);
    }
    let store = open_pkcs12(bytes, password)?;
    let (_, entry) = store.private_key_chain().ok_or_else(|| SettingsError::new(NO_KEY))?;
    let key = PrivatePkcs8KeyDer::from(entry.key().to_vec()).into();
    let chain: Vec<_> = entry.chain().iter().map(certificate_der).collect();
    if chain.is_empty() {
        return Err(SettingsError::new(NO_CERTIFICATE));
    }
    Ok(KeyStore { chain, key })
}

/// Reads a key and its certificates from PEM texts.
pub fn parse_pem_key_store(
    chain: &str,
    key: &str,
    password: Option<&str>,
) -> Result<KeyStore, SettingsError> {
    let invalid =
        |error: String| SettingsError::new(format!("the private key cannot be read: {error}"));

    let encrypted = compile_pattern("-----BEGIN ENCRYPTED PRIVATE KEY-----([^-]*)").captures(key);
    let key = if let Some(encrypted) = encrypted {
        let password = password.ok_or_else(|| {
            SettingsError::new("the private key is encrypted; set ssl.key.password")
        })?;
        let base64: String = encrypted[1].split_whitespace().collect();
        let der = STANDARD.decode(base64).map_err(|error| invalid(error.to_string()))?;
        let key = pkcs8::EncryptedPrivateKeyInfo::try_from(&*der)
            .and_then(|encrypted| encrypted.decrypt(password))
            .map_err(|error| invalid(error.to_string()))?;
        PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into()
    } else {
        let key = PrivateKeyDer::from_pem_slice(split_pem_lines(key).as_bytes());
        key.map_err(|error| match error {
            pem::Error::NoItemsFound => SettingsError::new(NO_KEY),
            error => invalid(describe_pem_error(&error)),
        })?
    };

    let chain = parse_certificates(chain)?;
    Ok(KeyStore { chain, key })
}

/// Reads trusted certificates from a file.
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
                _ => None,
            });
            trusted.collect()
        }
    };
    if certificates.is_empty() {
        return Err(SettingsError::new(NO_CERTIFICATE));
    }

    TrustStore::new(&certificates).map_err(|error| SettingsError::new(error.to_string()))
}

const NO_KEY: &str = "it contains no private key";
const NO_CERTIFICATE: &str = "it contains no certificate";

fn invalid_certificate(error: impl std::fmt::Display) -> SettingsError {
    SettingsError::new(format!("a certificate cannot be read: {error}"))
}

fn open_pkcs12(bytes: &[u8], password: Option<&str>) -> Result<Pkcs12, SettingsError> {
    if bytes.starts_with(&[0xfe, 0xed, 0xfe, 0xed]) {
        return Err(SettingsError::new(
            "JKS files are not supported; convert it to PKCS12 with: keytool \
         -importkeystore -srckeystore OLD -destkeystore NEW.p12 -deststoretype PKCS12",
        ));
    }
    Pkcs12::from_pkcs12(bytes, password.unwrap_or_default()).map_err(|error| {
        SettingsError::new(format!("it is not a PKCS12 file, or the password is wrong: {error}"))
    })
}

fn certificate_der(certificate: &Certificate) -> CertificateDer<'static> {
    CertificateDer::from(certificate.as_der().to_vec())
}

fn parse_certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, SettingsError> {
    let text = split_pem_lines(text);
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|error| invalid_certificate(describe_pem_error(&error)))?;
    if certificates.is_empty() {
        return Err(SettingsError::new(NO_CERTIFICATE));
    }
    Ok(certificates)
}

/// The parser's own messages quote the input, which may be a private key.
fn describe_pem_error(error: &pem::Error) -> String {
    match error {
        pem::Error::IllegalSectionStart { .. } => "a BEGIN line is malformed".to_owned(),
        pem::Error::MissingSectionEnd { .. } => "an END line is missing".to_owned(),
        error => error.to_string(),
    }
}

/// Gives BEGIN and END lines of their own: a properties file may have a whole certificate in one line.
fn split_pem_lines(pem: &str) -> String {
    let markers = compile_pattern("-----(BEGIN|END) [A-Z0-9 ]+-----");
    markers.replace_all(pem, "\n$0\n").into_owned()
}

fn compile_pattern(regex: &str) -> Regex {
    Regex::new(regex).expect("the pattern is valid")
}

#[cfg(test)]
mod tests {
    use quorate_runtime::tls::{ClientAuth, ServerTls, TlsOptions};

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
    const SERVER_P12: &[u8] = data!(binary "server.p12");
    const TRUST_P12: &[u8] = data!(binary "trust.p12");
    const TRUST_JKS: &[u8] = data!(binary "trust.jks");

    #[test]
    fn stores_of_every_kind_are_read() {
        let expected = parse_key_store(KeyStoreKind::Pem, SERVER, None).unwrap();
        // Certificates in a properties file can be in one line.
        let one_line = SERVER_CHAIN.replace('\n', " ");
        for (index, store) in [
            parse_key_store(KeyStoreKind::Pem, ENCRYPTED, Some("key-secret")),
            parse_key_store(KeyStoreKind::Pkcs12, SERVER_P12, Some("store-secret")),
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
    }

    #[test]
    fn invalid_stores_are_rejected_with_the_reason() {
        use KeyStoreKind::{Pem, Pkcs12};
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
            (Pkcs12, SERVER_P12, Some("wrong"), "password is wrong"),
            (Pkcs12, SERVER, Some("store-secret"), "not a PKCS12 file"),
            (Pkcs12, b"", None, "not a PKCS12 file"),
            (Pkcs12, TRUST_JKS, Some("store-secret"), "keytool -importkeystore"),
            (Pkcs12, TRUST_P12, Some("store-secret"), "no private key"),
        ] {
            let problem = parse_key_store(kind, bytes, password).unwrap_err().to_string();
            assert!(problem.contains(expected), "{expected}\nin\n{problem}");
        }
        for (kind, bytes, expected) in [
            (Pem, SERVER_SEC1.as_bytes(), "no certificate"),
            (Pkcs12, SERVER_P12, "no certificate"),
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
