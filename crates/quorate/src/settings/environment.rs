//! Reads settings from environment variables, by the rules of the image `apache/kafka`.
//!
//! A variable `KAFKA_…` sets the key that the rest of its name spells in lower case. `_` stands for
//! `.`, `__` for `_`, and `___` for `-`. Its value is read like that of a properties file, because
//! the image writes it into one.

use std::collections::BTreeMap;
use std::ffi::OsString;

use quorate_config::node::file_key;
use quorate_storage::properties::parse_properties;

use super::jaas_file::{KAFKA_OPTS, SystemProperties};
use super::{SettingOrigin, Settings, SettingsError};

const PREFIX: &str = "KAFKA_";

/// The variable with the cluster's id.
pub(super) const CLUSTER_ID: &str = "CLUSTER_ID";

/// The variables that the image uses for the JVM and its logging.
const EXCLUDED_VARIABLES: [&str; 11] = [
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JMX_HOSTNAME",
    "KAFKA_JMX_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_LOG4J_LOGGERS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_LOG4J_ROOT_LOGLEVEL",
    KAFKA_OPTS,
    "KAFKA_TOOLS_LOG4J_LOGLEVEL",
    "KAFKA_VERSION",
];

/// The variables that configure a node: `KAFKA_…` and `CLUSTER_ID`. `Debug` shows no values.
#[derive(Clone, Default)]
pub struct Environment {
    variables: BTreeMap<String, String>,
    system_properties: SystemProperties,
}

impl Environment {
    /// Selects the node's variables from `variables`, for example from [`std::env::vars_os`].
    pub fn new<T: Into<OsString>>(variables: impl IntoIterator<Item = (T, T)>) -> Environment {
        let to_text = |text: T| text.into().to_string_lossy().into_owned();

        // The first variable of an environment file can keep the file's byte order mark.
        let to_name = |name: T| to_text(name).trim_start_matches('\u{feff}').to_owned();
        let mut variables: BTreeMap<String, String> =
            variables.into_iter().map(|(name, value)| (to_name(name), to_text(value))).collect();

        let system_properties =
            SystemProperties::parse(variables.get(KAFKA_OPTS).map_or("", String::as_str));

        let services: Vec<String> = variables
            .keys()
            .filter_map(|name| Some(name.strip_suffix("_SERVICE_HOST")?.to_owned()))
            .collect();
        variables.retain(|name, _| {
            let is_setting = name.starts_with(PREFIX)
                && !EXCLUDED_VARIABLES.contains(&name.as_str())
                && !services.iter().any(|service| is_service_link(name, service));
            is_setting || name == CLUSTER_ID
        });
        Environment { variables, system_properties }
    }

    /// The names of the variables that set one of Kafka's keys. Other variables, such as
    /// `KAFKA_HOME`, may have another purpose.
    pub fn known_variables(&self) -> Vec<&str> {
        let names = self.variables.keys().map(String::as_str);
        names
            .filter(|name| key_of_variable(name).is_some_and(|key| file_key(&key).is_some()))
            .collect()
    }
}

impl std::fmt::Debug for Environment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.variables.keys()).finish()
    }
}

impl Settings {
    /// Reads the settings from environment variables. `overrides` have the form `key=value` and
    /// take precedence.
    ///
    /// # Errors
    /// The invalid settings, with the names of their variables.
    pub fn from_environment(
        environment: &Environment,
        overrides: &[String],
    ) -> Result<Settings, SettingsError> {
        let mut settings = Settings::empty(None);
        settings.system_properties = environment.system_properties.clone();
        for (name, value) in &environment.variables {
            let Some(key) = key_of_variable(name) else {
                continue;
            };

            // The image takes this one as not set if it is empty.
            if key == "advertised.listeners" && value.is_empty() {
                continue;
            }
            let value = unescape(name, value)?;
            settings.insert_entry(key, value, SettingOrigin::Variable(name.clone()));
        }

        let cluster_id = environment.variables.get(CLUSTER_ID).map(|id| id.trim());
        settings.cluster_id = cluster_id.filter(|id| !id.is_empty()).map(str::to_owned);

        settings.insert_overrides(overrides)?;
        settings.resolve_references()?;
        settings.check_settings()?;
        Ok(settings)
    }

    /// Whether the settings are from environment variables. `controller.quorum.voters` then names
    /// the initial voters of a dynamic quorum.
    pub fn is_from_environment(&self) -> bool {
        self.file.is_none()
    }
}

/// Whether Kubernetes sets this variable in all pods of a namespace with that service, as it sets
/// `KAFKA_PORT=tcp://10.0.0.1:9092` for the service `kafka`.
fn is_service_link(name: &str, service: &str) -> bool {
    name.strip_prefix(service).is_some_and(|rest| {
        ["_SERVICE_HOST", "_SERVICE_PORT", "_PORT"].contains(&rest)
            || rest.starts_with("_SERVICE_PORT_")
            || rest.starts_with("_PORT_")
    })
}

fn key_of_variable(name: &str) -> Option<String> {
    let with_dots = name.strip_prefix(PREFIX)?.to_lowercase().replace('_', ".");
    Some(with_dots.replace("...", "-").replace("..", "_"))
}

/// The variable that sets a key.
pub(super) fn variable_of_key(key: &str) -> String {
    let name = key.replace('_', "__").replace('-', "___").replace('.', "_");
    format!("{PREFIX}{}", name.to_uppercase())
}

/// Resolves the backslashes in the value of a variable. Unlike in the image, a line break stays
/// part of the value: otherwise the lines of a private key would be logged as unknown keys.
fn unescape(name: &str, value: &str) -> Result<String, SettingsError> {
    let mut assignment = "key=".to_owned();
    let mut is_escaped = false;
    for char in value.replace("\r\n", "\n").chars() {
        match char {
            '\n' | '\r' if !is_escaped => assignment.push_str("\\n"),
            _ => assignment.push(char),
        }
        is_escaped = char == '\\' && !is_escaped;
    }

    let properties = parse_properties(assignment.as_bytes())
        .map_err(|error| SettingsError::new(format!("{name}: {error}")))?;
    Ok(properties.into_iter().next().map(|property| property.value).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::ControllerSettings;

    fn read(variables: &[(&str, &str)]) -> Result<Settings, SettingsError> {
        Settings::from_environment(&Environment::new(variables.iter().copied()), &[])
    }

    /// The first three are the examples in the documentation of the image.
    #[test]
    fn underscores_stand_for_dots_underscores_and_hyphens() {
        for (variable, key) in [
            ("KAFKA_ABC_DEF", "abc.def"),
            ("KAFKA_ABC___DEF", "abc-def"),
            ("KAFKA_ABC__DEF", "abc_def"),
            (
                "KAFKA_LISTENER_NAME_MY__NET_SCRAM___SHA___512_SASL_JAAS_CONFIG",
                "listener.name.my_net.scram-sha-512.sasl.jaas.config",
            ),
            ("KAFKA_KAFKA_METRICS_REPORTERS", "kafka.metrics.reporters"),
        ] {
            assert_eq!(key_of_variable(variable).as_deref(), Some(key));
            assert_eq!(variable_of_key(key), variable);
        }
    }

    #[test]
    fn variables_of_the_jvm_and_of_kubernetes_services_are_no_settings() {
        let settings = read(&[
            ("KAFKA_HEAP_OPTS", "-Xmx1g"),
            ("KAFKA_OPTS", "-Dx=\\u"),
            ("KAFKA_SERVICE_HOST", "10.0.0.1"),
            ("KAFKA_SERVICE_PORT", "9092"),
            ("KAFKA_SERVICE_PORT_PLAIN", "9092"),
            ("KAFKA_PORT", "tcp://10.0.0.1:9092"),
            ("KAFKA_PORT_9092_TCP_ADDR", "10.0.0.1"),
            ("KAFKA_CONTROLLER_SERVICE_HOST", "10.0.0.2"),
            ("KAFKA_CONTROLLER_PORT", "tcp://10.0.0.2:9093"),
            ("KAFKA_CONTROLLER_LISTENER_NAMES", "A"),
            ("NUM_PARTITIONS", "2"),
        ]);
        assert_eq!(Vec::from_iter(settings.unwrap().entries.keys()), ["controller.listener.names"]);
    }

    #[test]
    fn values_have_the_escapes_of_a_properties_file_and_keep_line_breaks() {
        for (value, expected) in [
            ("a\\nb", "a\nb"),
            ("a\nb=\r\n#c", "a\nb=\n#c"),
            ("a \\\n  b", "a b"),
            ("a\\\\\nb", "a\\\nb"),
            ("", ""),
        ] {
            assert_eq!(unescape("KAFKA_A", value).unwrap(), expected, "{value:?}");
        }
    }

    #[test]
    fn no_protection_is_lost_by_the_spelling_of_its_variable() {
        let settings = read(&[("\u{feff}KAFKA_DELETE_TOPIC_ENABLE", "false")]).unwrap();
        assert!(!settings.boolean_value("delete.topic.enable"));

        // The underscore of a listener's name must be doubled.
        let variable = "KAFKA_LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH";
        let error = read(&[(variable, "required")]).unwrap_err().to_string();
        assert!(error.ends_with("KAFKA_LISTENER_NAME_SASL__SSL_SSL_CLIENT_AUTH?"), "{error}");
    }

    #[test]
    fn errors_and_warnings_name_the_variable_and_no_secret() {
        let error = read(&[("KAFKA_NUM_PARTITIONS", "0")]).unwrap_err().to_string();
        assert_eq!(error, "KAFKA_NUM_PARTITIONS: num.partitions=0: must be a whole number from 1");

        let error = read(&[("KAFKA_SSL_KEY_PASSWORD", "hush\\u")]).unwrap_err().to_string();
        assert!(
            error.starts_with("KAFKA_SSL_KEY_PASSWORD: ") && !error.contains("hush"),
            "{error}"
        );

        let settings =
            read(&[("KAFKA_SSL_KEY_PASWORD", "hush"), ("KAFKA_PROCESS_ROLES", "controller")]);
        let settings = settings.unwrap();
        assert_eq!(
            settings.warnings(),
            ["KAFKA_SSL_KEY_PASWORD: unknown key ssl.key.pasword; did you mean ssl.key.password?"]
        );

        let error = ControllerSettings::new(&settings).unwrap_err().to_string();
        assert!(error.starts_with("KAFKA_NODE_ID: node.id is not set"), "{error}");
    }
}
