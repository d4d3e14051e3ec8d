//! Subjects of certificates, and handshakes in memory.

use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::time_provider::TimeProvider;
use x509_cert::der::Decode;

use super::trial_handshake::{describe_handshake_error, handshake_in_memory};
use super::*;

const CA: &[u8] = include_bytes!("../../tests/data/tls/ca.pem");
const OTHER_CA: &[u8] = include_bytes!("../../tests/data/tls/other-ca.pem");
const SERVER: &[u8] = include_bytes!("../../tests/data/tls/server.pem");
const ALICE: &[u8] = include_bytes!("../../tests/data/tls/alice.pem");
const ODD_SUBJECT: &[u8] = include_bytes!("../../tests/data/tls/odd.crt");
const UNTRUSTED: &[u8] = include_bytes!("../../tests/data/tls/stranger.pem");
const OTHER_HOST: &[u8] = include_bytes!("../../tests/data/tls/elsewhere.pem");
const WITHOUT_SUBJECT: &[u8] = include_bytes!("../../tests/data/tls/nameless.pem");
const PINNED: &[u8] = include_bytes!("../../tests/data/tls/pinned.pem");
const FORGED: &[u8] = include_bytes!("../../tests/data/tls/forged.pem");
const LONG_CA: &[u8] = include_bytes!("../../tests/data/tls/long-serial-ca.pem");
const LONG: &[u8] = include_bytes!("../../tests/data/tls/long-serial.pem");
const LONG_PINNED: &[u8] = include_bytes!("../../tests/data/tls/long-serial-pinned.pem");
const LONG_FORGED: &[u8] = include_bytes!("../../tests/data/tls/long-serial-forged.pem");
const ANY_USAGE: &[u8] = include_bytes!("../../tests/data/tls/any-usage.pem");
const POLICIES: &[u8] = include_bytes!("../../tests/data/tls/critical-policies.pem");
const CARRIAGE_RETURN: &[u8] = include_bytes!("../../tests/data/tls/carriage-return.pem");
const NEW_CA: &[u8] = include_bytes!("../../tests/data/tls/new-ca.pem");
const OF_NEW_CA: &[u8] = include_bytes!("../../tests/data/tls/new-authority.pem");

fn read_key_store(pem: &[u8]) -> KeyStore {
    KeyStore::from_pem(pem).unwrap()
}

fn read_root_store(pem: &[u8]) -> TrustStore {
    trust_from_pem(pem).unwrap()
}

fn server_tls(pem: &[u8], auth: ClientAuth) -> ServerTls {
    ServerTls::new(&read_key_store(pem), Some(&read_root_store(CA)), auth, &TlsOptions::default())
        .unwrap()
}

fn client_tls(pem: Option<&[u8]>, ca: &[u8], names: bool) -> ClientTls {
    let key = pem.map(read_key_store);
    ClientTls::new(key.as_ref(), Some(&read_root_store(ca)), names, &TlsOptions::default()).unwrap()
}

/// Performs a handshake. Returns the subject of the client's certificate.
fn handshake(server: &ServerTls, client: &ClientTls) -> Result<Option<String>, String> {
    let name = ServerName::try_from("localhost").unwrap();
    handshake_in_memory(&server.0.current(), client.client_config(), name)
        .map_err(|error| error.to_string())
}

#[test]
fn a_server_needs_a_trusted_certificate() {
    let server = server_tls(SERVER, ClientAuth::None);
    assert_eq!(handshake(&server, &client_tls(None, CA, true)), Ok(None));
    let error = handshake(&server, &client_tls(None, OTHER_CA, true)).unwrap_err();
    assert!(error.contains("UnknownIssuer"), "{error}");
}

#[test]
fn the_host_name_is_verified_unless_that_is_disabled() {
    let elsewhere = server_tls(OTHER_HOST, ClientAuth::None);
    let error = handshake(&elsewhere, &client_tls(None, CA, true)).unwrap_err();
    assert!(error.contains("not valid for name"), "{error}");
    assert_eq!(handshake(&elsewhere, &client_tls(None, CA, false)), Ok(None));
    let error = handshake(&elsewhere, &client_tls(None, OTHER_CA, false)).unwrap_err();
    assert!(error.contains("UnknownIssuer"), "{error}");
}

#[test]
fn client_certificates_are_verified_as_configured() {
    let alice = Some("CN=alice,OU=people+UID=a1,O=quorate\\, Inc.,L=Frankfurt,ST=Hessen,C=DE");
    for (auth, pem, good) in [
        (ClientAuth::None, Some(ALICE), true),
        (ClientAuth::Requested, None, true),
        (ClientAuth::Requested, Some(ALICE), true),
        (ClientAuth::Requested, Some(UNTRUSTED), false),
        (ClientAuth::Required, None, false),
        (ClientAuth::Required, Some(ALICE), true),
        (ClientAuth::Required, Some(UNTRUSTED), false),
    ] {
        let named = handshake(&server_tls(SERVER, auth), &client_tls(pem, CA, true));
        assert_eq!(named.is_ok(), good, "{auth:?} {named:?}");
        if let Ok(named) = named {
            let shown = pem.is_some() && auth != ClientAuth::None;
            assert_eq!(named.as_deref(), alice.filter(|_| shown));
        }
    }
}

#[test]
fn a_trusted_certificate_that_is_no_authority_cannot_sign_others() {
    let both = [CA, PINNED].concat();
    for (trusted, peer, is_accepted) in [
        (PINNED, PINNED, true),
        (PINNED, FORGED, false),
        (&both, PINNED, true),
        (&both, FORGED, false),
        (&both, SERVER, true),
        (LONG_PINNED, LONG_PINNED, true),
        (LONG_PINNED, LONG_FORGED, false),
        (LONG_CA, LONG, true),
        (LONG_CA, ANY_USAGE, true),
        (CA, ANY_USAGE, false),
    ] {
        let as_server =
            handshake(&server_tls(peer, ClientAuth::None), &client_tls(None, trusted, true));
        assert_eq!(as_server.is_ok(), is_accepted, "{as_server:?}");

        for auth in [ClientAuth::Requested, ClientAuth::Required] {
            let trust = read_root_store(trusted);
            let server =
                ServerTls::new(&read_key_store(SERVER), Some(&trust), auth, &TlsOptions::default())
                    .unwrap();
            let as_client = handshake(&server, &client_tls(Some(peer), CA, true));
            assert_eq!(as_client.is_ok(), is_accepted, "{as_client:?}");

            let anonymous = handshake(&server, &client_tls(None, CA, true));
            assert_eq!(anonymous.is_ok(), auth == ClientAuth::Requested);
        }
    }
}

#[test]
fn a_malformed_trusted_certificate_signs_nothing() {
    // rustls does not read the validity of a trusted certificate.
    let mut pinned = read_key_store(PINNED).chain.remove(0).to_vec();
    let time = pinned.windows(2).position(|header| header == [0x17, 13]).unwrap();
    pinned[time + 4] = b'x';

    let trust = TrustStore::new(&[pinned.into()]).unwrap();
    let options = TlsOptions::default();
    let server =
        ServerTls::new(&read_key_store(SERVER), Some(&trust), ClientAuth::Required, &options);
    let error = handshake(&server.unwrap(), &client_tls(Some(FORGED), CA, true)).unwrap_err();
    assert!(error.contains("UnknownIssuer"), "{error}");
}

#[test]
fn a_certificate_for_any_usage_must_still_name_the_host() {
    let server = server_tls(ANY_USAGE, ClientAuth::None);
    let error = server.try_handshake(&client_tls(None, LONG_CA, true), "elsewhere").unwrap_err();
    assert!(matches!(error, TlsError::HostName(_)), "{error}");
}

/// The expected values are those of Java 17.
#[test]
fn unusual_certificates_have_javas_principals() {
    for (pem, subject) in [(LONG, "CN=long"), (CARRIAGE_RETURN, "CN=\\\ra\rb\\ \\\r")] {
        assert_eq!(certificate_subject(&read_key_store(pem).chain[0]).unwrap(), subject);
    }
}

#[test]
fn critical_policies_are_named_on_both_sides() {
    let (key, trust) = (read_key_store(POLICIES), read_root_store(LONG_CA));
    let own = ClientTls::new(Some(&key), Some(&trust), true, &TlsOptions::default()).unwrap_err();

    let (provider, _) = TlsOptions::default().select_protocols_and_ciphers().unwrap();
    let verifier = verify::client_verifier(Some(&trust), &provider, ClientAuth::Required).unwrap();
    let error = verifier.verify_client_cert(&key.chain[0], &[], UnixTime::now()).unwrap_err();
    let of_peer = describe_handshake_error(&std::io::Error::other(error));

    for message in [own.to_string(), of_peer] {
        assert!(message.contains("such as certificatePolicies"), "{message}");
    }
}

#[test]
fn a_byte_order_mark_costs_no_certificate_and_utf_16_is_named() {
    let marked = ["\u{feff}".as_bytes(), CA, "\u{feff}".as_bytes(), OTHER_CA].concat();
    assert_eq!(read_root_store(&marked), read_root_store(&[CA, OTHER_CA].concat()));

    let utf16 = OTHER_CA.iter().flat_map(|byte| [*byte, 0]);
    let mixed: Vec<u8> = CA.iter().copied().chain(utf16).collect();
    assert!(matches!(trust_from_pem(&mixed), Err(TlsError::Utf16)));
}

#[test]
fn an_existing_client_uses_the_reloaded_stores() {
    let client = client_tls(Some(SERVER), CA, true);
    let config = client.client_config();

    let (key, trust) = (read_key_store(OF_NEW_CA), read_root_store(NEW_CA));
    let server = ServerTls::new(&key, Some(&trust), ClientAuth::Required, &TlsOptions::default());
    let server = server.unwrap().0.current();
    let connect = || handshake_in_memory(&server, config.clone(), "localhost".try_into().unwrap());
    assert!(connect().is_err());

    client.reload(&client_tls(Some(OF_NEW_CA), NEW_CA, true));
    assert_eq!(connect().unwrap().unwrap(), "CN=localhost,O=quorate");
}

/// A clock that always returns the same time.
#[derive(Debug)]
struct FixedTime(Duration);

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.0))
    }
}

/// A minute before a certificate expires, and a minute after.
fn around_expiry(pem: &[u8]) -> [Arc<FixedTime>; 2] {
    let certificate = x509_cert::Certificate::from_der(&read_key_store(pem).chain[0]).unwrap();
    let expires = certificate.tbs_certificate().validity().not_after.to_unix_duration();
    let minute = Duration::from_secs(60);
    [Arc::new(FixedTime(expires - minute)), Arc::new(FixedTime(expires + minute))]
}

#[test]
fn an_expired_client_certificate_is_rejected_in_a_resumed_session() {
    for protocol in ["TLSv1.2", "TLSv1.3"] {
        let options = tls_options(&[protocol], &[]);
        let ca = read_root_store(CA);
        let auth = ClientAuth::Required;
        let server = ServerTls::new(&read_key_store(SERVER), Some(&ca), auth, &options).unwrap();
        let [before, after] = around_expiry(ALICE);
        let mut client = (*client_tls(Some(ALICE), CA, true).0.current()).clone();
        // Other clients resume sessions.
        Arc::make_mut(&mut client.config).resumption = Resumption::in_memory_sessions(8);
        let client = ClientTls(ReloadableConfig::new(client, Vec::new()));
        let server_at = |time| {
            let mut listener = (*server.0.current()).clone();
            Arc::make_mut(&mut listener.config).time_provider = time;
            ServerTls(ReloadableConfig::new(listener, Vec::new()))
        };
        assert!(handshake(&server_at(before), &client).is_ok(), "{protocol}");
        let error = handshake(&server_at(after), &client).unwrap_err();
        assert!(error.contains("expired"), "{protocol} {error}");
    }
}

#[test]
fn an_expired_server_certificate_is_rejected_in_a_resumed_session() {
    let server = server_tls(SERVER, ClientAuth::None);
    let client = client_tls(None, CA, true);
    let client_at = |time| {
        let mut config = (*client.0.current()).clone();
        Arc::make_mut(&mut config.config).time_provider = time;
        ClientTls(ReloadableConfig::new(config, Vec::new()))
    };
    let [before, after] = around_expiry(SERVER);
    assert!(handshake(&server, &client_at(before)).is_ok());
    let error = handshake(&server, &client_at(after)).unwrap_err();
    assert!(error.contains("expired"), "{error}");
}

#[test]
fn a_certificate_may_have_no_subject() {
    assert_eq!(certificate_subject(&read_key_store(WITHOUT_SUBJECT).chain[0]), None);
}

#[test]
fn subjects_have_javas_format() {
    let odd = CertificateDer::from_pem_slice(ODD_SUBJECT).unwrap();
    let expected = "CN=\\ \\#Jörg\\+\\=\\<\\>\\;\\\"\\\\\\,\\ ,2.5.4.5=#130137,\
                1.2.840.113549.1.9.1=#16056140622e63,2.5.4.12=#0c024472,DC=example,DC=org";
    assert_eq!(certificate_subject(&odd).unwrap(), expected);
    assert_eq!(certificate_subject(&CertificateDer::from(vec![0x30, 0x03, 1, 2, 3])), None);
}

#[test]
fn a_key_that_does_not_match_its_certificate_is_rejected() {
    let mixed = KeyStore { chain: read_key_store(SERVER).chain, ..read_key_store(ALICE) };
    let options = TlsOptions::default();
    let error = ServerTls::new(&mixed, None, ClientAuth::None, &options).unwrap_err();
    assert!(matches!(error, TlsError::Identity(_)), "{error}");
    let error =
        ServerTls::new(&read_key_store(SERVER), None, ClientAuth::Required, &options).unwrap_err();
    assert!(matches!(error, TlsError::NoTrust), "{error}");
}

fn tls_options(protocols: &[&str], cipher_suites: &[&str]) -> TlsOptions {
    let owned = |names: &[&str]| names.iter().map(|it| (*it).to_owned()).collect();
    TlsOptions { protocols: owned(protocols), cipher_suites: owned(cipher_suites) }
}

#[test]
fn protocols_and_cipher_suites_are_selected_by_javas_names() {
    let (all, versions) = tls_options(&[], &[]).select_protocols_and_ciphers().unwrap();
    assert_eq!((all.cipher_suites.len(), versions.len()), (9, 2));
    let suites = ["TLS_AES_256_GCM_SHA384", "TLS_RSA_WITH_AES_128_CBC_SHA"];
    let (some, versions) =
        tls_options(&["TLSv1.3", "TLSv1.1"], &suites).select_protocols_and_ciphers().unwrap();
    assert_eq!((some.cipher_suites.len(), versions.len()), (1, 1));
}

#[test]
fn unsupported_protocols_and_cipher_suites_are_rejected() {
    let old = tls_options(&["TLSv1.1"], &[]).select_protocols_and_ciphers().unwrap_err();
    assert!(old.to_string().contains("TLSv1.2 and TLSv1.3 are"), "{old}");
    let odd = tls_options(&[], &["TLS_NULL"]).select_protocols_and_ciphers().unwrap_err();
    assert!(odd.to_string().contains("TLS_AES_128_GCM_SHA256"), "{odd}");
}

/// The expected values are those of `openssl x509 -serial -dates`.
#[test]
fn the_loaded_certificates_follow_a_reload() {
    let server = server_tls(SERVER, ClientAuth::Required);
    let listeners = vec![("A".to_owned(), server.clone())];
    let loaded = crate::LoadedCertificates::new(listeners, Some(client_tls(None, CA, true)));
    let lines = || -> Vec<String> {
        let line = |it: LoadedCertificate| {
            format!("{:?} {} {} {}", it.listener, it.store.name(), it.subject, it.expires)
        };
        loaded.current().into_iter().map(line).collect()
    };
    let outbound = "None trust CN=test authority,O=quorate 4949687297000";
    assert_eq!(
        lines(),
        [
            outbound,
            "Some(\"A\") key CN=localhost,O=quorate 4949687299000",
            "Some(\"A\") trust CN=test authority,O=quorate 4949687297000",
        ]
    );
    assert_eq!(loaded.current()[1].serial, "4A2173D1C5FA7F88D11BC8E271584F8A5A544831");

    server.reload(&server_tls(OTHER_HOST, ClientAuth::None));
    assert_eq!(lines(), [outbound, "Some(\"A\") key CN=elsewhere,O=quorate 4949687300000"]);
}
