//! Reads the file for `--command-config`, in which Kafka's tools have their TLS and SASL settings.
//! Other keys are ignored.

use std::path::Path;

use quorate_runtime::ClientSecurity;
use quorate_types::SecurityProtocol;

use super::{Settings, SettingsError, sasl, tls_settings};

const SECURITY_PROTOCOL: &str = "security.protocol";

/// Reads how a client's connections are encrypted and authenticated, for any
/// `with_client_security`. The key and trust stores are reloaded when they change.
///
/// # Errors
/// Invalid settings, with file and line.
pub fn load_client_security(file: &Path) -> Result<ClientSecurity, SettingsError> {
    client_security(&Settings::load_file(file, &[])?)
}

fn client_security(settings: &Settings) -> Result<ClientSecurity, SettingsError> {
    let named = settings.text_value(SECURITY_PROTOCOL).unwrap_or("PLAINTEXT");
    let protocol = SecurityProtocol::from_name(named).ok_or_else(|| {
        settings.setting_error(
            SECURITY_PROTOCOL,
            "must be one of PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL",
        )
    })?;

    let mut security = ClientSecurity::default();
    if protocol.has_tls() {
        security = security.with_tls(tls_settings::watch_client_tls(settings)?);
    }
    if protocol.has_sasl() {
        security = security.with_credentials(sasl::read_tool_credentials(settings)?);
    }
    Ok(security)
}

#[cfg(test)]
mod tests {
    use quorate_client::ConnectionConfig;
    use quorate_sasl::{Mechanism, Secret};

    use super::*;

    const CA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../quorate-cli/tests/cli/tls/ca.pem");
    const SASL_PLAIN_SETTINGS: &str = "bootstrap.servers=a:1\nsasl.mechanism=PLAIN\nsecurity.protocol=SASL_PLAINTEXT\n\
        sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
        username=\"me\" password=\"my-secret\";\n";

    fn read(text: &str) -> Result<ConnectionConfig, SettingsError> {
        Ok(client_security(&Settings::from_text(text)?)?.connection_config())
    }

    #[test]
    fn without_a_security_protocol_connections_are_plaintext() {
        let outgoing = read("client.id=me\nssl.truststore.location=/nowhere\n").unwrap();
        assert!(outgoing.tls.is_none() && outgoing.credentials.is_none());
    }

    #[test]
    fn an_encoding_that_hides_the_protocol_is_named() {
        let read = |bytes: &[u8]| client_security(&Settings::parse(Path::new("c"), bytes, &[])?);
        let text = "\u{feff}sasl.jaas.config=my-secret\nsecurity.protocol=SSL\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (bytes, cause) in [(text.as_bytes(), "byte order mark"), (&utf16, "UTF-16")] {
            let problem = read(bytes).unwrap_err().to_string();
            assert!(problem.contains(cause) && !problem.contains("my-secret"), "{problem}");
        }
        read("\u{feff}# a comment\n".as_bytes()).unwrap();
    }

    #[test]
    fn credentials_and_certificates_are_read() {
        let credentials = read(SASL_PLAIN_SETTINGS).unwrap().credentials.unwrap();
        assert_eq!(credentials.mechanism, Mechanism::Plain);
        assert_eq!(credentials.username, "me");
        assert_eq!(credentials.password, Secret::new("my-secret"));
        let trust = format!("ssl.truststore.type=PEM\nssl.truststore.location={CA}\n");
        let outgoing = read(
            &SASL_PLAIN_SETTINGS
                .replace("SASL_PLAINTEXT", "sasl_ssl")
                .replace("bootstrap", &format!("{trust}bootstrap")),
        )
        .unwrap();
        assert!(outgoing.tls.is_some() && outgoing.credentials.is_some());
    }

    #[test]
    fn invalid_settings_are_rejected_without_revealing_passwords() {
        for (from, to, expected) in [
            ("=SASL_PLAINTEXT", "=TLS", "c.properties:3: security.protocol=TLS: must be"),
            ("=SASL_PLAINTEXT", "=SSL", "need the trusted certificates"),
            ("=PLAIN\n", "=GSSAPI\n", "PLAIN, SCRAM-SHA-256 and SCRAM-SHA-512, but"),
            ("sasl.mechanism=PLAIN\n", "", "sasl.mechanism is not set: the supported mechanisms"),
            ("username=", "user_me=", "must have the options username and password"),
            ("sasl.jaas.config", "jaas", "sasl.jaas.config is not set"),
            ("PlainLoginModule", "Mine", "JVM classes"),
        ] {
            let problem = read(&SASL_PLAIN_SETTINGS.replacen(from, to, 1)).unwrap_err().to_string();
            assert!(problem.contains(expected), "{expected}\nin\n{problem}");
            assert!(!problem.contains("my-secret"), "{problem}");
        }
    }
}
