//! Reads the SASL settings of listeners and clients.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_sasl::{Credentials, Mechanism, MechanismConfig, SaslConfig, Secret};

use super::jaas::{self, LoginModule};
use super::{Settings, SettingsError};

const ENABLED_MECHANISMS: &str = "sasl.enabled.mechanisms";
const JAAS_CONFIG: &str = "sasl.jaas.config";
pub(super) const CONTROLLER_MECHANISM: &str = "sasl.mechanism.controller.protocol";
pub(super) const INTER_BROKER_MECHANISM: &str = "sasl.mechanism.inter.broker.protocol";
const UNSUPPORTED_MECHANISM: &str = "the supported mechanisms are PLAIN, SCRAM-SHA-256 and SCRAM-SHA-512, but not \
    Kerberos (GSSAPI, Kafka's default) and OAUTHBEARER";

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
        let Some((key, module)) = read_login_module(settings, mechanism)? else {
            let (requirement, options) = match mechanism {
                Mechanism::Plain => ("users", " user_NAME=\"PASSWORD\""),
                Mechanism::Scram(_) => ("a login module", ""),
            };
            return Err(settings.setting_error(
                ENABLED_MECHANISMS,
                format!(
                    "{mechanism} needs {requirement}: set {} to {} required{options};",
                    settings.listener_key(&jaas_config_key(mechanism)),
                    login_module_class(mechanism)
                ),
            ));
        };

        let users = match mechanism {
            Mechanism::Plain => parse_plain_users(&module).ok_or_else(|| {
                settings
                    .setting_error(&key, "an option user_NAME=\"PASSWORD\" is needed for each user")
            })?,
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
    let login_module = read_login_module(settings, mechanism)?.map(|(_, module)| module);
    login_credentials(mechanism, login_module).ok_or_else(|| {
        settings.setting_error(
            key,
            format!(
                "{} must have the options username and password, for connections to other nodes",
                settings.listener_key(&jaas_config_key(mechanism))
            ),
        )
    })
}

/// The credentials of a client, from the keys that Kafka's tools use.
///
/// # Errors
/// Invalid or unsupported settings, with file and line.
pub fn read_tool_credentials(settings: &Settings) -> Result<Credentials, SettingsError> {
    let mechanism = read_mechanism(settings, "sasl.mechanism")?;
    let login_module = read_login_module_at(settings, JAAS_CONFIG, mechanism)?;
    login_credentials(mechanism, login_module).ok_or_else(|| {
        settings.setting_error(JAAS_CONFIG, "must have the options username and password")
    })
}

fn read_mechanism(settings: &Settings, key: &str) -> Result<Mechanism, SettingsError> {
    let named = settings.text_value(key).and_then(Mechanism::from_name);
    named.ok_or_else(|| settings.setting_error(key, UNSUPPORTED_MECHANISM))
}

fn login_credentials(mechanism: Mechanism, module: Option<LoginModule>) -> Option<Credentials> {
    let mut options = module?.options;
    Some(Credentials {
        mechanism,
        username: options.remove("username")?,
        password: Secret::new(options.remove("password")?),
        by_token: options.remove("tokenauth").is_some_and(|it| it.eq_ignore_ascii_case("true")),
    })
}

/// The login module of a mechanism, with the key that names it.
fn read_login_module(
    settings: &Settings,
    mechanism: Mechanism,
) -> Result<Option<(String, LoginModule)>, SettingsError> {
    let key = jaas_config_key(mechanism);
    let module = read_login_module_at(settings, &key, mechanism)?;
    Ok(module.map(|module| (key, module)))
}

/// The login module in the value of a key, which must belong to the mechanism.
fn read_login_module_at(
    settings: &Settings,
    key: &str,
    mechanism: Mechanism,
) -> Result<Option<LoginModule>, SettingsError> {
    let Some(text) = settings.text_value(key) else {
        return Ok(None);
    };
    let module = jaas::parse_jaas(text).map_err(|problem| settings.setting_error(key, problem))?;

    let expected = login_module_class(mechanism);
    if module.class != expected {
        return Err(settings.setting_error(
            key,
            format!(
                "JVM classes are not supported, except the built-in {expected} for {mechanism}"
            ),
        ));
    }
    Ok(Some(module))
}

fn login_module_class(mechanism: Mechanism) -> &'static str {
    match mechanism {
        Mechanism::Plain => "org.apache.kafka.common.security.plain.PlainLoginModule",
        Mechanism::Scram(_) => "org.apache.kafka.common.security.scram.ScramLoginModule",
    }
}

fn parse_plain_users(module: &LoginModule) -> Option<BTreeMap<String, Secret>> {
    let options = module.options.iter();
    let users: BTreeMap<String, Secret> = options
        .filter_map(|(name, password)| {
            let user = name.strip_prefix("user_")?;
            Some((user.to_owned(), Secret::new(password.clone())))
        })
        .collect();
    (!users.is_empty()).then_some(users)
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
        Some(name) => Err(settings.setting_error(name, "JVM classes are not supported")),
        None => Ok(()),
    }
}

/// The name of the key of a mechanism's login module.
fn jaas_config_key(mechanism: Mechanism) -> String {
    format!("{}.{JAAS_CONFIG}", mechanism.name().to_lowercase())
}
