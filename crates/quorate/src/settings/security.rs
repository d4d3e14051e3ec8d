//! Reads how listeners authenticate clients and how the controller authenticates itself, including
//! key and certificate files.

use quorate_config::node::file_key;
use quorate_kafka_node::health::SCRAM_BETWEEN_CONTROLLERS;
use quorate_runtime::ClientSecurity;
use quorate_runtime::tls::{ClientTls, ServerTls};
use quorate_sasl::Mechanism;
use quorate_types::SecurityProtocol;

use super::listeners::ListenerSettings;
use super::{ControllerSettings, Settings, SettingsError, sasl, tls_settings};
use crate::ListenerSecurity;

/// The security configuration of a controller.
#[derive(Debug)]
pub struct SecuritySettings {
    /// The configuration of each listener, in the order of the listeners.
    pub listeners: Vec<ListenerSecurity>,
    /// The configuration of connections to other controllers.
    pub outgoing: ClientSecurity,
    /// Problems that do not prevent the use of the configuration.
    pub warnings: Vec<String>,
    /// A failed TLS handshake of the controller with itself, and trusted certificates that lack
    /// their issuers. These are also among the warnings. They do not prevent a start, because the
    /// peers may use Java or other settings.
    pub certificate_problems: Vec<SettingsError>,
}

impl SecuritySettings {
    /// Reads the settings, and the key and certificate files.
    ///
    /// # Errors
    /// Invalid settings, with file and line, or a certificate that a listener cannot present.
    pub fn new(
        settings: &Settings,
        controller: &ControllerSettings,
    ) -> Result<SecuritySettings, SettingsError> {
        let listeners: Vec<ListenerSecurity> = controller
            .listeners
            .iter()
            .map(|listener| listener_security(settings, listener, tls_settings::read_server_tls))
            .collect::<Result<_, SettingsError>>()?;
        let first = &controller.listeners[0];
        let name = &first.endpoint.name;
        let mechanism = sasl::CONTROLLER_MECHANISM;
        let outgoing = read_client_security(
            settings,
            name,
            first.protocol,
            mechanism,
            tls_settings::read_client_tls,
        )?;

        // An existing quorum works as long as it has a leader, so it must be able to restart.
        let scram = settings.check_controller_mechanism(first).err();
        let warnings = scram.iter().map(ToString::to_string).collect();

        let mut security =
            SecuritySettings { listeners, outgoing, warnings, certificate_problems: Vec::new() };
        security.certificate_problems =
            tls_settings::find_certificate_problems(settings, controller, &security);
        security.warnings.extend(security.certificate_problems.iter().map(ToString::to_string));
        Ok(security)
    }
}

impl Settings {
    /// Checks that controllers can log in to each other on `listener` without a leader.
    ///
    /// # Errors
    /// If they use SCRAM.
    pub fn check_controller_mechanism(
        &self,
        listener: &ListenerSettings,
    ) -> Result<(), SettingsError> {
        let settings = self.for_listener(&listener.endpoint.name);
        let key = sasl::CONTROLLER_MECHANISM;
        let mechanism = settings.text_value(key).and_then(Mechanism::from_name);
        if listener.protocol.has_sasl() && matches!(mechanism, Some(Mechanism::Scram(_))) {
            return Err(settings.setting_error(key, SCRAM_BETWEEN_CONTROLLERS));
        }
        Ok(())
    }
}

/// How this node connects to a listener of other nodes. `mechanism_key` names the mechanism of its
/// login.
pub(super) fn read_client_security(
    settings: &Settings,
    listener: &str,
    protocol: SecurityProtocol,
    mechanism_key: &str,
    read_tls: fn(&Settings) -> Result<ClientTls, SettingsError>,
) -> Result<ClientSecurity, SettingsError> {
    let settings = &settings.for_listener(listener);
    let mut security = ClientSecurity::default();
    if protocol.has_tls() {
        security = security.with_tls(read_tls(settings)?);
    }
    if protocol.has_sasl() {
        security = security.with_credentials(sasl::read_node_credentials(settings, mechanism_key)?);
    }
    Ok(security)
}

pub(super) fn listener_security(
    settings: &Settings,
    listener: &ListenerSettings,
    read_tls: fn(&Settings, &ListenerSettings) -> Result<ServerTls, SettingsError>,
) -> Result<ListenerSecurity, SettingsError> {
    let settings = &settings.for_listener(&listener.endpoint.name);

    // Ignoring a listener's own class would give its clients other principals than they have in
    // Kafka.
    const BUILDER: &str = "principal.builder.class";
    if settings.text_value(BUILDER) != file_key(BUILDER).and_then(|key| key.default) {
        let problem =
            "JVM classes are not supported; remove the key, and use ssl.principal.mapping.rules";
        return Err(settings.setting_error(BUILDER, problem));
    }

    let has_tls = listener.protocol.has_tls();
    let has_sasl = listener.protocol.has_sasl();
    let tls = has_tls.then(|| read_tls(settings, listener));
    let sasl = has_sasl.then(|| sasl::read_server_sasl(settings));
    Ok(ListenerSecurity { tls: tls.transpose()?, sasl: sasl.transpose()? })
}

#[cfg(test)]
mod tests {
    use quorate_sasl::Secret;

    use super::*;
    use crate::settings::jaas_file::SystemProperties;

    const TLS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../quorate-cli/tests/cli/tls");
    const MORE_TLS_DIR: &str =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../quorate-runtime/tests/data/tls");

    const BASE_SETTINGS: &str = "process.roles=controller\nnode.id=1\nlog.dirs=/data\n\
        controller.quorum.bootstrap.servers=a:1\ncontroller.listener.names=A,B\n\
        listeners=A://a:1,B://a:2\n";

    const SASL_SETTINGS: &str = "listener.security.protocol.map=A:SASL_PLAINTEXT,B:SASL_PLAINTEXT\n\
        sasl.mechanism.controller.protocol=PLAIN\nsasl.enabled.mechanisms=PLAIN\n\
        connections.max.reauth.ms=5000\nlistener.name.b.plain.connections.max.reauth.ms=7000\n\
        listener.name.b.sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512\n\
        plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule \
        required username=\"me\" password=\"my-secret\" user_me=\"my-secret\";\n\
        listener.name.b.scram-sha-512.sasl.jaas.config=\
        org.apache.kafka.common.security.scram.ScramLoginModule required;\n\
        listener.name.b.plain.sasl.jaas.config=\
        org.apache.kafka.common.security.plain.PlainLoginModule required user_you=\"yours\";\n";

    fn certificate_settings() -> String {
        format!(
            "listener.security.protocol.map=A:SSL,B:PLAINTEXT\nssl.keystore.type=PEM\n\
             ssl.keystore.location={TLS_DIR}/server.pem\nssl.truststore.type=PEM\n\
             ssl.truststore.location={TLS_DIR}/ca.pem\nlistener.name.a.ssl.client.auth=required\n"
        )
    }

    fn read(text: &str) -> Result<SecuritySettings, SettingsError> {
        let settings = Settings::from_text(&format!("{BASE_SETTINGS}{text}"))?;
        SecuritySettings::new(&settings, &ControllerSettings::new(&settings)?)
    }

    #[test]
    fn listeners_are_plaintext_by_default() {
        let security = read("").unwrap();
        assert_eq!(security.listeners.len(), 2);
        assert!(
            security
                .listeners
                .iter()
                .all(|listener| listener.tls.is_none() && listener.sasl.is_none())
        );
        assert!(security.outgoing.tls().is_none() && security.outgoing.credentials().is_none());
    }

    #[test]
    fn each_listener_has_its_own_sasl_settings() {
        let security = read(SASL_SETTINGS).unwrap();
        let credentials = security.outgoing.credentials().unwrap();
        assert_eq!(credentials.username, "me");
        assert_eq!(credentials.password, Secret::new("my-secret"));
        let plain = |index: usize| {
            let sasl = security.listeners[index].sasl.as_ref().unwrap();
            assert_eq!(sasl.failure_delay.as_millis(), 100);
            let plain = &sasl.mechanisms[&Mechanism::Plain];
            let users: Vec<&str> = plain.users.keys().map(String::as_str).collect();
            (sasl.mechanisms.len(), users.join(","), plain.session_lifetime.unwrap().as_millis())
        };
        assert_eq!(plain(0), (1, "me".to_owned(), 5000));
        assert_eq!(plain(1), (2, "you".to_owned(), 7000));
        assert_eq!(security.warnings, [""; 0]);
    }

    #[test]
    fn certificates_are_read() {
        let security = read(&certificate_settings()).unwrap();
        assert!(security.listeners[0].tls.is_some() && security.outgoing.tls().is_some());
        assert!(security.listeners[1].tls.is_none());
    }

    #[test]
    fn certificates_that_no_peer_accepts_are_rejected_with_the_remedy() {
        for (file, problem, remedy) in [
            ("version-1.pem", "X.509 version 1", "-extfile"),
            ("p-521.pem", "P-521", "P-256"),
            ("client-only.pem", "usage serverAuth", "extendedKeyUsage="),
        ] {
            let error = read_with_key(file, "").unwrap_err().to_string();
            assert!([file, problem, remedy].iter().all(|part| error.contains(part)), "{error}");
        }
    }

    #[test]
    fn certificates_that_suit_only_java_clients_cause_a_warning_with_the_remedy() {
        for (file, problem, remedy) in [
            ("rsa-4096.pem", "CA:TRUE", "CA:FALSE"),
            ("alice.pem", "common name", "subjectAltName="),
            ("server-only.pem", "usage clientAuth", "extendedKeyUsage="),
        ] {
            let security = read_with_key(file, "").unwrap();
            let error = security.certificate_problems[0].to_string();
            assert!([file, problem, remedy].iter().all(|part| error.contains(part)), "{error}");
            assert_eq!(security.warnings, [error]);
        }
    }

    #[test]
    fn a_leaf_that_is_trusted_without_its_issuer_is_a_problem_with_client_authentication() {
        for (key, trusted, client_auth, expected) in [
            ("server.pem", "alice.crt", "required", true),
            ("server.pem", "alice.crt", "requested", true),
            ("server.pem", "pinned.pem", "required", false),
            ("server.pem", "server.crt", "required", true),
            ("server.pem", "alice.crt", "none", false),
            ("server.pem", "ca.pem", "required", false),
            ("server.pem", "version-1.pem", "required", false),
            ("server-only.pem", "server-only.pem", "required", false),
        ] {
            let settings = format!(
                "listener.name.a.ssl.client.auth={client_auth}\nssl.truststore.location={MORE_TLS_DIR}/{trusted}"
            );
            let problems = read_with_key(key, &settings).unwrap().certificate_problems;
            let is_found =
                problems.iter().any(|problem| problem.to_string().contains("is not an authority"));
            assert_eq!(is_found, expected, "{trusted}: {problems:?}");
        }
    }

    #[test]
    fn a_certificate_needs_only_what_the_settings_verify() {
        let one_way = format!(
            "listener.name.a.ssl.client.auth=none\nssl.truststore.location={MORE_TLS_DIR}/server-only.pem"
        );
        for (file, settings) in [
            ("server.pem", ""),
            ("server-only.pem", &one_way),
            ("alice.pem", "ssl.endpoint.identification.algorithm="),
            ("elsewhere.pem", "controller.quorum.voters=1@elsewhere.example.com:1"),
        ] {
            assert_eq!(read_with_key(file, settings).unwrap().warnings, [""; 0], "{file}");
        }
    }

    #[test]
    fn a_failed_handshake_that_depends_on_the_peers_is_a_warning() {
        for (file, settings, expected) in [
            ("elsewhere.pem", "", "not valid for the host \"localhost\""),
            ("new-authority.pem", "", "no authority in the trust store"),
            ("server.pem", "ssl.principal.mapping.rules=RULE:CN=a/a/", "add a rule, or DEFAULT"),
        ] {
            let security = read_with_key(file, settings).unwrap();
            assert_eq!(security.certificate_problems.len(), 1);
            assert!(security.warnings[0].contains(expected), "{security:?}");
        }
    }

    fn read_with_key(file: &str, more: &str) -> Result<SecuritySettings, SettingsError> {
        read(&format!(
            "{}listeners=A://localhost:1,B://b:2\nssl.keystore.location={MORE_TLS_DIR}/{file}\n{more}",
            certificate_settings()
        ))
    }

    fn read_with_jaas_file(text: &str, more: &str) -> Result<SecuritySettings, SettingsError> {
        let module = "org.apache.kafka.common.security.plain.PlainLoginModule required";
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text.replace("MODULE", module)).unwrap();

        let mut settings = Settings::from_text(&format!(
            "{BASE_SETTINGS}listener.security.protocol.map=A:SASL_PLAINTEXT,B:SASL_PLAINTEXT\n\
             sasl.mechanism.controller.protocol=PLAIN\nsasl.enabled.mechanisms=PLAIN\n{}",
            more.replace("MODULE", module)
        ))?;
        let options = format!(
            "-Xmx1g -Dmine=secret -Djava.security.auth.login.config={}",
            file.path().display()
        );
        settings.system_properties = SystemProperties::parse(&options);
        SecuritySettings::new(&settings, &ControllerSettings::new(&settings)?)
    }

    #[test]
    fn a_byte_order_mark_does_not_hide_the_first_jaas_section() {
        let file = "\u{feff}a.KafkaServer { MODULE username=own password=x user_own=x; };\n\
                    KafkaServer { MODULE username=common password=x user_common=x; };";
        let security = read_with_jaas_file(file, "").unwrap();
        assert_eq!(security.outgoing.credentials().unwrap().username, "own");
    }

    #[test]
    fn a_listeners_setting_precedes_its_jaas_section_which_precedes_the_common_section() {
        let file = "KafkaServer { MODULE username=me password=\"my-${mine}\" user_common=x; };\n\
                    b.KafkaServer { MODULE user_section=x; }; Client { zookeeper.Module required; };";
        for (more, expected) in [
            ("", ["common", "section"]),
            ("plain.sasl.jaas.config=MODULE user_setting=x;", ["common", "section"]),
            (
                "listener.name.b.plain.sasl.jaas.config=MODULE user_setting=x;",
                ["common", "setting"],
            ),
        ] {
            let security = read_with_jaas_file(file, more).unwrap();
            let listeners = security.listeners.iter().flat_map(|listener| &listener.sasl);
            let users = listeners.flat_map(|sasl| sasl.mechanisms[&Mechanism::Plain].users.keys());
            assert_eq!(Vec::from_iter(users), expected);
            assert_eq!(security.outgoing.credentials().unwrap().password, Secret::new("my-secret"));
        }
    }

    #[test]
    fn an_unusable_jaas_file_is_rejected_without_revealing_passwords() {
        for (file, expected) in [
            ("KafkaClient { MODULE user_a=hush; };", "section a.KafkaServer or KafkaServer"),
            (
                "KafkaServer {\nMODULE user_a=hush };",
                ":2: a login module must end with a semicolon",
            ),
            ("KafkaServer { MODULE user_a=\"${hush}\"; };", "the option user_a contains ${…}"),
            ("KafkaServer { MODULE user_a=hush; };", "section KafkaServer: must have the options"),
            ("KafkaServer { MODULE user_a=hush; a.Ldap required; };", "JVM classes"),
        ] {
            let error = read_with_jaas_file(file, "").unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hush"), "{error}");
        }
    }

    #[test]
    fn scram_between_controllers_causes_a_warning() {
        let scram =
            SASL_SETTINGS.replace("controller.protocol=PLAIN", "controller.protocol=SCRAM-SHA-256");
        let module = "scram-sha-256.sasl.jaas.config=\
            org.apache.kafka.common.security.scram.ScramLoginModule \
            required username=\"me\" password=\"my-secret\";\n";
        let security = read(&format!("{scram}{module}")).unwrap();
        assert!(security.warnings[0].contains("use PLAIN or certificates"), "{security:?}");
        assert!(!format!("{security:?}").contains("my-secret"));
    }

    #[test]
    fn invalid_sasl_settings_are_rejected_without_revealing_passwords() {
        for (from, to, expected) in [
            ("mechanisms=PLAIN\n", "mechanisms=PLAIN,GSSAPI\n", "but not Kerberos"),
            (
                "sasl.enabled.mechanisms=PLAIN\n",
                "",
                "sasl.enabled.mechanisms is not set: the supported",
            ),
            (
                "controller.protocol=PLAIN",
                "controller.protocol=OAUTHBEARER",
                "the supported mechanisms are",
            ),
            ("username=\"me\" ", "", "must have the options username and password"),
            (
                "plain.PlainLoginModule required user_you",
                "plain.Mine required user_you",
                "JVM classes are not supported",
            ),
            ("user_you=\"yours\"", "", "user_NAME=\"PASSWORD\" is needed"),
            ("user_you=\"yours\";", "user_you=\"yours\"", "must end with a semicolon"),
            (
                "connections.max.reauth.ms=7000",
                "connections.max.reauth.ms=x",
                "must be a whole number",
            ),
            (
                "sasl.enabled",
                "listener.name.b.plain.sasl.server.callback.handler.class=a.B\nsasl.enabled",
                "JVM classes are not supported",
            ),
            (
                "sasl.enabled",
                "listener.name.b.principal.builder.class=a.B\nsasl.enabled",
                "use ssl.principal.mapping.rules",
            ),
            ("plain.sasl.jaas", "x.plain.sasl.jaas", "PLAIN needs users"),
            (
                "b.scram-sha-512.sasl.jaas",
                "c.scram-sha-512.sasl.jaas",
                "SCRAM-SHA-512 needs a login module",
            ),
        ] {
            let problem = read(&SASL_SETTINGS.replacen(from, to, 1)).unwrap_err().to_string();
            assert!(problem.contains(expected), "{expected}\nin\n{problem}");
            assert!(!problem.contains("my-secret") && !problem.contains("yours"), "{problem}");
        }
    }

    /// Stock Kafka rejects most of these too; `intended-differences.md` lists the others.
    #[test]
    fn invalid_certificates_are_rejected_with_the_file() {
        let jks = format!("truststore.password=x\nssl.truststore.location={TLS_DIR}/trust.jks");
        let trust = format!("truststore.type=PEM\nssl.truststore.location={TLS_DIR}/ca.pem");
        for (from, to, expected) in [
            ("server.pem", "nobody.pem", "nobody.pem: the file cannot be read: No such file"),
            ("server.pem", "ca.pem", "ca.pem: it contains no private key"),
            ("keystore.type=PEM", "keystore.type=PKCS12", "so set its type to PEM"),
            ("keystore.type=PEM", "keystore.type=BKS", "must be PEM, PKCS12 or JKS"),
            (&*trust, &*jks, "trust.jks: the password is wrong"),
            (&*trust, "client.auth=none", "ssl.client.auth needs the trusted certificates"),
            ("client.auth=required", "client.auth=maybe", "must be one of none, requested"),
            ("ssl.keystore.location", "ssl.protocol", "needs a private key and a certificate"),
            ("ssl.keystore.location", "ssl.keystore.key", "certificate.chain must be set as well"),
            (
                "ssl.keystore.type",
                "ssl.cipher.suites=TLS_NULL\nssl.keystore.type",
                "TLS_NULL is supported",
            ),
            (
                "keystore.type=PEM",
                "keystore.type=PEM\nssl.keystore.password=",
                "a PEM keystore has no password",
            ),
            (
                "keystore.type=PEM",
                "keystore.type=PEM\nssl.key.password=x",
                "the private key is not encrypted",
            ),
            ("truststore.type=PEM", "truststore.type=pem", "must be PEM, PKCS12 or JKS"),
            (
                "truststore.type=PEM",
                "truststore.type=PEM\nssl.truststore.certificates=",
                "ssl.truststore.location must not be set as well",
            ),
            (
                "ssl.keystore.type",
                "ssl.endpoint.identification.algorithm=http\nssl.keystore.type",
                "only https is supported",
            ),
            ("ssl.keystore.type", "ssl.enabled.protocols=SSLv3\nssl.keystore.type", "TLSv1.3 are"),
            (
                "ssl.keystore.type",
                "ssl.principal.mapping.rules=RULE:(?=x)x/y/\nssl.keystore.type",
                "rule 1: a group that begins with (?",
            ),
        ] {
            let problem =
                read(&certificate_settings().replacen(from, to, 1)).unwrap_err().to_string();
            assert!(problem.contains(expected), "{expected}\nin\n{problem}");
        }
    }
}
