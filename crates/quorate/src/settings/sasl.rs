//! Reads the SASL settings of listeners and clients.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_sasl::{Credentials, Mechanism, MechanismConfig, SaslConfig, Secret};

use super::jaas::{self, LoginModule};
use super::jaas_file::{KAFKA_OPTS, LOGIN_CONFIG};
use super::{Settings, SettingsError};

const ENABLED_MECHANISMS: &str = "sasl.enabled.mechanisms";
const JAAS_CONFIG: &str = "sasl.jaas.config";
pub(super) const CONTROLLER_MECHANISM: &str = "sasl.mechanism.controller.protocol";
pub(super) const INTER_BROKER_MECHANISM: &str = "sasl.mechanism.inter.broker.protocol";
const UNSUPPORTED_MECHANISM: &str = "the supported mechanisms are PLAIN, SCRAM-SHA-256 and SCRAM-SHA-512, but not \
    Kerberos (GSSAPI, Kafka's default) and OAUTHBEARER; choose a supported mechanism for this listener, or use \
    certificates";
const PLAIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";
const SCRAM_MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule";
pub(super) const UNSUPPORTED_CLASS: &str = "JVM classes are not supported; remove the key, or set it only in the \
    configuration of Kafka's brokers";

/// The SASL configuration of a listener.
///
/// # Errors
/// Invalid or unsupported settings, with file and line.
pub fn read_server_sasl(settings: &Settings) -> Result<SaslConfig, SettingsError> {
    reject_java_classes(settings)?;

    let mut mechanisms = BTreeMap::new();
    for name in settings.list_value(ENABLED_MECHANISMS) {
        let Some(mechanism) = Mechanism::from_name(name) else {
            return Err(settings.setting_error(ENABLED_MECHANISMS, UNSUPPORTED_MECHANISM));
        };

        // SCRAM credentials are in the metadata, but Kafka requires a login module as well.
        let Some(context) = read_server_context(settings, mechanism)? else {
            let (requirement, options) = match mechanism {
                Mechanism::Plain => ("users", " user_NAME=\"PASSWORD\""),
                Mechanism::Scram(_) => ("a login module", ""),
            };
            return Err(settings.setting_error(
                ENABLED_MECHANISMS,
                format!(
                    "{mechanism} needs {requirement}: set {} to {} required{options}; or name a JAAS file with \
                     -D{LOGIN_CONFIG}=FILE in {KAFKA_OPTS}",
                    settings.listener_key(&jaas_config_key(mechanism)),
                    login_module_class(mechanism)
                ),
            ));
        };

        let users = match mechanism {
            Mechanism::Plain => context.plain_users()?,
            Mechanism::Scram(_) => BTreeMap::new(),
        };
        let session = read_session_lifetime(settings, mechanism)?;
        let mut mechanism_config = MechanismConfig::new(users);
        mechanism_config.session_lifetime = session;
        mechanisms.insert(mechanism, mechanism_config);
    }
    if mechanisms.is_empty() {
        return Err(settings.setting_error(ENABLED_MECHANISMS, UNSUPPORTED_MECHANISM));
    }

    let mut sasl = SaslConfig::new(mechanisms);
    sasl.failure_delay = settings.duration_value("connection.failed.authentication.delay.ms");
    Ok(sasl)
}

/// The credentials for connections to other nodes, with the mechanism that `key` names.
///
/// # Errors
/// Invalid or unsupported settings, with file and line.
pub fn read_node_credentials(settings: &Settings, key: &str) -> Result<Credentials, SettingsError> {
    let mechanism = read_mechanism(settings, key)?;
    let context = read_server_context(settings, mechanism)?.ok_or_else(|| {
        settings.setting_error(
            key,
            format!(
                "{} must have the options username and password, for connections to other nodes",
                settings.listener_key(&jaas_config_key(mechanism))
            ),
        )
    })?;
    context.credentials(mechanism)
}

/// The credentials of a client, from the keys that Kafka's tools use.
///
/// # Errors
/// Invalid or unsupported settings, with file and line.
pub fn read_tool_credentials(settings: &Settings) -> Result<Credentials, SettingsError> {
    let mechanism = read_mechanism(settings, "sasl.mechanism")?;
    let context = match JaasContext::from_setting(settings, JAAS_CONFIG, mechanism)? {
        Some(context) => context,
        None => JaasContext::from_file(settings, &["KafkaClient"])?.ok_or_else(|| {
            settings.setting_error(JAAS_CONFIG, "must have the options username and password")
        })?,
    };
    context.credentials(mechanism)
}

fn read_mechanism(settings: &Settings, key: &str) -> Result<Mechanism, SettingsError> {
    let named = settings.text_value(key).and_then(Mechanism::from_name);
    named.ok_or_else(|| settings.setting_error(key, UNSUPPORTED_MECHANISM))
}

/// The login modules of a listener's mechanism. The first that exists counts: the listener's
/// setting, the listener's section of the JAAS file, and the section for all listeners.
fn read_server_context(
    settings: &Settings,
    mechanism: Mechanism,
) -> Result<Option<JaasContext>, SettingsError> {
    // Kafka ignores the key without a listener's prefix, so that key must not replace the users of
    // a file.
    let mut key = jaas_config_key(mechanism);
    if settings.system_properties.jaas_file().is_some() {
        key = settings.listener_key(&key);
    }
    if settings.is_set(&key) {
        return JaasContext::from_setting(settings, &key, mechanism);
    }

    let own_section = settings.listener_key("KafkaServer").replacen("listener.name.", "", 1);
    JaasContext::from_file(settings, &[&own_section, "KafkaServer"])
}

/// The login modules that apply to a listener or a client.
struct JaasContext {
    /// Where the modules are configured, for error messages.
    place: String,
    modules: Vec<LoginModule>,
}

impl JaasContext {
    /// The login module in the value of a key, which must belong to the mechanism.
    fn from_setting(
        settings: &Settings,
        key: &str,
        mechanism: Mechanism,
    ) -> Result<Option<JaasContext>, SettingsError> {
        let Some(text) = settings.text_value(key) else {
            return Ok(None);
        };
        let module =
            jaas::parse_jaas(text).map_err(|problem| settings.setting_error(key, problem))?;

        let expected = login_module_class(mechanism);
        if module.class != expected {
            return Err(settings.setting_error(
                key,
                format!(
                    "JVM classes are not supported, except the built-in {expected} for {mechanism}"
                ),
            ));
        }
        Ok(Some(JaasContext { place: settings.describe_setting(key), modules: vec![module] }))
    }

    /// The modules in the first of these sections of the JAAS file. They serve all mechanisms.
    fn from_file(
        settings: &Settings,
        sections: &[&str],
    ) -> Result<Option<JaasContext>, SettingsError> {
        let Some((place, modules)) = settings.system_properties.read_jaas_section(sections)? else {
            return Ok(None);
        };
        if modules.iter().any(|module| ![PLAIN_MODULE, SCRAM_MODULE].contains(&&*module.class)) {
            return Err(SettingsError::new(format!(
                "{place}: JVM classes are not supported; write a section {} with only {PLAIN_MODULE} or {SCRAM_MODULE}",
                sections[0]
            )));
        }
        Ok(Some(JaasContext { place, modules }))
    }

    /// As in Kafka, the first module with an option supplies that option, even if it is meant for
    /// another mechanism.
    fn credentials(&self, mechanism: Mechanism) -> Result<Credentials, SettingsError> {
        let option = |name| self.modules.iter().find_map(|module| module.options.get(name));
        let (Some(username), Some(password)) = (option("username"), option("password")) else {
            return Err(
                self.error("must have the options username and password, for outgoing connections")
            );
        };
        Ok(Credentials {
            mechanism,
            username: username.clone(),
            password: Secret::new(password.clone()),
            by_token: option("tokenauth").is_some_and(|value| value.eq_ignore_ascii_case("true")),
        })
    }

    /// As in Kafka, the first module with a user supplies that user's password.
    fn plain_users(&self) -> Result<BTreeMap<String, Secret>, SettingsError> {
        let mut users = BTreeMap::new();
        let modules = self.modules.iter().filter(|module| module.class == PLAIN_MODULE);
        for (name, password) in modules.flat_map(|module| &module.options) {
            if let Some(user) = name.strip_prefix("user_") {
                users.entry(user.to_owned()).or_insert_with(|| Secret::new(password.clone()));
            }
        }

        if users.is_empty() {
            return Err(self.error(
                "an option user_NAME=\"PASSWORD\" is needed for each user of PlainLoginModule",
            ));
        }
        Ok(users)
    }

    fn error(&self, problem: &str) -> SettingsError {
        SettingsError::new(format!("{}: {problem}", self.place))
    }
}

fn login_module_class(mechanism: Mechanism) -> &'static str {
    match mechanism {
        Mechanism::Plain => PLAIN_MODULE,
        Mechanism::Scram(_) => SCRAM_MODULE,
    }
}

/// The maximum lifetime of a session: `connections.max.reauth.ms`, for the mechanism or for all.
fn read_session_lifetime(
    settings: &Settings,
    mechanism: Mechanism,
) -> Result<Option<Duration>, SettingsError> {
    const KEY: &str = "connections.max.reauth.ms";
    let of_mechanism = format!("{}.{KEY}", mechanism.name().to_lowercase());
    let key = match settings.text_value(&of_mechanism) {
        Some(_) => &*of_mechanism,
        None => KEY,
    };
    match (settings.text_value(key), settings.integer_value::<i64>(key)) {
        (Some(_), None) => Err(settings.setting_error(key, "must be a whole number")),
        _ => Ok(Some(settings.duration_value(key)).filter(|lifetime| !lifetime.is_zero())),
    }
}

/// Rejects Java classes for SASL callbacks and logins.
fn reject_java_classes(settings: &Settings) -> Result<(), SettingsError> {
    const SUFFIXES: [&str; 3] = [
        ".sasl.server.callback.handler.class",
        ".sasl.login.callback.handler.class",
        ".sasl.login.class",
    ];
    let is_class = |name: &&str| SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
    match settings.listener_keys().find(is_class) {
        Some(name) => Err(settings.setting_error(name, UNSUPPORTED_CLASS)),
        None => Ok(()),
    }
}

/// The name of the key of a mechanism's login module.
fn jaas_config_key(mechanism: Mechanism) -> String {
    format!("{}.{JAAS_CONFIG}", mechanism.name().to_lowercase())
}
