//! Reads and validates Kafka's configuration, from properties files or from the [`Environment`].
//!
//! Use this module to configure a node the way Kafka is configured. An error names the file, the
//! line and the allowed values, and all errors in a file are reported together. Broker keys are
//! accepted, so that brokers and controllers can share a file. An unknown key causes a warning,
//! unless it is a misspelt protection. The protocols `SSL` and `SASL_SSL` are an error without the
//! feature `key-stores`.
//!
//! As with Kafka's scripts, the variable `KAFKA_OPTS` of the process can name a JAAS file, even if
//! the other settings come from a properties file.
//!
//! To start a node, you only need
//! [`ControllerSpec::from_properties`](crate::ControllerSpec::from_properties) or
//! [`BrokerSpec::from_properties`](crate::BrokerSpec::from_properties).

mod addresses;
mod authorizer;
mod broker_spec;
mod command_config;
mod config_providers;
mod controller;
mod controller_keys;
mod controller_spec;
#[cfg(feature = "key-stores")]
mod encrypted_keys;
mod environment;
mod hidden_keys;
mod jaas;
mod jaas_file;
#[cfg(feature = "key-stores")]
mod jks_file;
#[cfg(feature = "key-stores")]
mod key_stores;
pub(crate) mod listeners;
mod log_directories;
mod node;
#[cfg(feature = "key-stores")]
mod principal_mapping;
mod protected_topics;
mod quotas;
mod related_settings;
mod sasl;
mod security;
mod setting_key;
mod sockets;
#[cfg(feature = "key-stores")]
pub(crate) mod tls_settings;
#[cfg(not(feature = "key-stores"))]
#[path = "no_tls.rs"]
mod tls_settings;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use command_config::load_client_security;
pub use environment::Environment;
use quorate_config::node::file_key;
use quorate_config::{ConfigKey, java};
use quorate_controller::NodeSetting;
use quorate_storage::properties;

use self::config_providers::ConfigProviders;
use self::jaas_file::{KAFKA_OPTS, SystemProperties};
use self::log_directories::read_cluster_id;
pub(crate) use self::node::ProcessRoles;
// For tools that format, inspect or recover a node from its properties file.
pub use self::{
    addresses::{AddressError, parse_address, parse_initial_controller},
    controller::{ControllerSettings, QuorumServers, voter_at},
    listeners::ListenerSettings,
    node::NodeSettings,
    security::SecuritySettings,
    setting_key::keys_to_markdown,
};

/// Why a configuration cannot be used: a line for each problem, with the file, the line and the
/// key. The error contains no secrets.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SettingsError {
    message: String,
}

impl SettingsError {
    pub(crate) fn new(message: impl std::fmt::Display) -> SettingsError {
        SettingsError::from_lines(&[message.to_string()])
    }

    /// A line break in a value is escaped, so that it cannot forge another error.
    fn from_lines(errors: &[String]) -> SettingsError {
        let lines: Vec<String> = errors.iter().map(|error| error.replace('\n', "\\n")).collect();
        SettingsError { message: lines.join("\n") }
    }
}

/// A configuration whose values have been validated.
#[derive(Debug, Clone)]
pub struct Settings {
    /// `None` for settings from the environment.
    file: Option<PathBuf>,
    /// `CLUSTER_ID` of the environment.
    cluster_id: Option<String>,
    system_properties: SystemProperties,
    entries: BTreeMap<String, SettingEntry>,
    /// The prefix of keys that take precedence, such as `listener.name.controller.`; otherwise
    /// empty.
    prefix: String,
    /// The values that refer to config providers, as they are written.
    references: BTreeMap<String, String>,
    warnings: Vec<String>,
}

#[derive(Debug, Clone)]
struct SettingEntry {
    value: String,
    origin: SettingOrigin,
}

/// Where a key is set.
#[derive(Debug, Clone)]
enum SettingOrigin {
    Line(usize),
    Variable(String),
    Override,
}

impl Settings {
    /// Reads a file. `overrides` have the form `key=value` and take precedence.
    pub fn load_file(file: &Path, overrides: &[String]) -> Result<Settings, SettingsError> {
        let bytes = std::fs::read(file).map_err(|error| {
            SettingsError::new(format!("cannot read {}: {error}", file.display()))
        })?;
        Settings::parse(file, &bytes, overrides)
    }

    /// Parses the contents of a file.
    pub fn parse(
        file: &Path,
        bytes: &[u8],
        overrides: &[String],
    ) -> Result<Settings, SettingsError> {
        let mut settings = Settings::parse_unresolved(file, bytes, overrides)?;
        let options = std::env::var_os(KAFKA_OPTS).unwrap_or_default();
        settings.system_properties = SystemProperties::parse(&options.to_string_lossy());

        settings.resolve_references()?;
        settings.check_settings()?;
        Ok(settings)
    }

    /// Parses without resolving references to config providers, and without validation.
    fn parse_unresolved(
        file: &Path,
        bytes: &[u8],
        overrides: &[String],
    ) -> Result<Settings, SettingsError> {
        if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
            let file = file.display();
            return Err(SettingsError::new(format!("{file} is in UTF-16; save it as ASCII")));
        }

        let mut settings = Settings::empty(Some(file.to_owned()));
        let assignments = properties::parse_properties(bytes)
            .map_err(|bad| SettingsError::new(format!("{}:{}: {bad}", file.display(), bad.line)))?;
        for assignment in assignments {
            settings.insert_entry(
                assignment.key,
                assignment.value,
                SettingOrigin::Line(assignment.line),
            );
        }

        settings.insert_overrides(overrides)?;
        Ok(settings)
    }

    fn empty(file: Option<PathBuf>) -> Settings {
        Settings {
            file,
            cluster_id: None,
            system_properties: SystemProperties::default(),
            entries: BTreeMap::new(),
            prefix: String::new(),
            references: BTreeMap::new(),
            warnings: Vec::new(),
        }
    }

    fn insert_overrides(&mut self, overrides: &[String]) -> Result<(), SettingsError> {
        for assignment in overrides {
            let Some((key, value)) = assignment.split_once('=') else {
                return Err(SettingsError::new(format!(
                    "--override {assignment}: expected KEY=VALUE"
                )));
            };
            self.insert_entry(key.to_owned(), value.to_owned(), SettingOrigin::Override);
        }
        Ok(())
    }

    /// The contents of a file `c.properties`.
    #[cfg(test)]
    fn from_text(text: &str) -> Result<Settings, SettingsError> {
        Settings::parse(Path::new("c.properties"), text.as_bytes(), &[])
    }

    /// The settings of a listener: `listener.name.<listener>.<key>` takes precedence over `<key>`.
    fn for_listener(&self, listener: &str) -> Settings {
        Settings { prefix: format!("listener.name.{}.", listener.to_lowercase()), ..self.clone() }
    }

    /// Problems that do not prevent the use of the file.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// The value of a key or its default; `None` if it is empty.
    pub fn text_value(&self, name: &str) -> Option<&str> {
        let set = self.effective_entry(name).map(|(_, entry)| java::trim(&entry.value));
        set.or_else(|| file_key(name)?.default).filter(|value| !value.is_empty())
    }

    /// The value of a key as written in the file.
    fn raw_value(&self, name: &str) -> Option<&str> {
        self.entries.get(name).map(|entry| entry.value.as_str())
    }

    /// The distinct values of a list.
    pub fn list_value(&self, name: &str) -> Vec<&str> {
        let mut values = Vec::new();
        for value in java::split_list(self.text_value(name).unwrap_or_default()) {
            if !value.is_empty() && !values.contains(&value) {
                values.push(value);
            }
        }
        values
    }

    /// The members of a list, each of which `parse` parses.
    ///
    /// # Errors
    /// An invalid member, with file and line.
    fn parse_list<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, AddressError>,
    ) -> Result<Vec<T>, SettingsError> {
        let members = self.list_value(name).into_iter();
        members
            .map(|member| parse(member).map_err(|problem| self.setting_error(name, problem)))
            .collect()
    }

    /// The value of an integer key; `None` if the key has no value, or `T` cannot represent the
    /// value, such as a negative number that means "no limit".
    pub fn integer_value<T: TryFrom<i64>>(&self, name: &str) -> Option<T> {
        T::try_from(java::parse_long(self.text_value(name)?)?).ok()
    }

    /// The value of a key in milliseconds; zero if it is negative.
    pub fn duration_value(&self, name: &str) -> Duration {
        Duration::from_millis(self.integer_value(name).unwrap_or_default())
    }

    /// The value of a boolean key.
    pub fn boolean_value(&self, name: &str) -> bool {
        self.text_value(name).and_then(java::parse_boolean) == Some(true)
    }

    /// Whether the key is set, even if it is empty.
    pub fn is_set(&self, name: &str) -> bool {
        self.effective_entry(name).is_some()
    }

    /// The name of a key that is set for this listener only.
    fn listener_key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// The names of the keys that are set for this listener only.
    fn listener_keys(&self) -> impl Iterator<Item = &str> {
        let names = self.entries.keys().map(String::as_str);
        names.filter(|name| name.starts_with(&self.prefix))
    }

    /// The effective entry of a key, with its name in the file.
    fn effective_entry(&self, name: &str) -> Option<(&String, &SettingEntry)> {
        let own = self.entries.get_key_value(&self.listener_key(name));
        own.or_else(|| self.entries.get_key_value(name))
    }

    /// The settings that are defaults of topic configs or limits of group configs.
    fn static_configs(&self) -> BTreeMap<String, String> {
        let entries = self.entries.iter();
        entries
            .filter(|(name, _)| setting_key::is_topic_default(name) || name.starts_with("group."))
            .map(|(name, entry)| (name.clone(), java::trim(&entry.value).to_owned()))
            .filter(|(_, value)| !value.is_empty())
            .collect()
    }

    /// The settings for DescribeConfigs: all of Kafka's keys for controllers, and other keys that
    /// are set. As in Kafka, `node.id` and `broker.id` have the same value.
    fn described_settings(&self) -> Vec<NodeSetting> {
        let is_shown =
            |key: &&ConfigKey| !key.name.starts_with("quorate.") || self.is_set(key.name);
        let known = setting_key::controller_keys().filter(is_shown).map(|key| {
            let name = match key.name {
                "broker.id" if !self.is_set("broker.id") => "node.id",
                "node.id" if !self.is_set("node.id") => "broker.id",
                name => name,
            };
            let value = self.text_value(name);
            let is_set = self.is_set(name);
            NodeSetting::new(key.name, value, is_set, Some(key.config_type))
        });
        let others = self
            .entries
            .iter()
            .filter(|(name, _)| setting_key::find_controller_setting(name).is_none())
            .map(|(name, entry)| {
                NodeSetting::new(name, Some(java::trim(&entry.value)), true, None)
            });
        known.chain(others).collect()
    }

    /// An error about the value of a key, with file and line.
    pub fn setting_error(&self, name: &str, problem: impl std::fmt::Display) -> SettingsError {
        SettingsError::new(format!("{}: {problem}", self.describe_setting(name)))
    }

    /// The place, the name and the value of a key. Secrets are hidden.
    fn describe_setting(&self, name: &str) -> String {
        let value = match self.effective_entry(name) {
            Some((name, entry)) => {
                format!("{name}={}", setting_key::redact_secret(name, java::trim(&entry.value)))
            }
            None => format!("{name} is not set"),
        };
        format!("{}: {value}", self.setting_location(name))
    }

    fn insert_entry(&mut self, key: String, value: String, origin: SettingOrigin) {
        self.entries.insert(key, SettingEntry { value, origin });
    }

    /// Replaces references to config providers.
    fn resolve_references(&mut self) -> Result<(), SettingsError> {
        let providers = ConfigProviders::new(self)?;
        let resolve = |(name, entry): (&String, &SettingEntry)| {
            let resolved = providers
                .replace_references(&entry.value)
                .map_err(|problem| self.setting_error(name, problem))?;
            Ok((name.clone(), resolved))
        };
        let resolved: Vec<_> =
            self.entries.iter().map(resolve).collect::<Result<_, SettingsError>>()?;

        for (name, resolved) in resolved {
            let place = self.setting_location(&name);
            let missing = resolved.unresolved_references.into_iter();

            // The message has no reference, which may be a part of a real secret after all.
            let admits_clients =
                name.ends_with("sasl.jaas.config") || name == "delegation.token.secret.key";
            if admits_clients && missing.clone().any(|reference| reference.contains(':')) {
                return Err(SettingsError::new(format!(
                    "{place}: {name}: a reference ${{PROVIDER:KEY}} has no value, and would become \
                     the secret; correct the reference or config.providers"
                )));
            }

            let missing = missing.filter(|_| !providers.is_empty());
            self.warnings.extend(
                missing.map(|reference| format!("{place}: {name}: {reference} has no value")),
            );
            if let Some(entry) = self.entries.get_mut(&name)
                && entry.value != resolved.text
            {
                self.references.insert(name, std::mem::replace(&mut entry.value, resolved.text));
            }
        }
        Ok(())
    }

    fn check_settings(&mut self) -> Result<(), SettingsError> {
        hidden_keys::check_hidden_keys(self)?;

        let mut errors = Vec::new();
        for (name, entry) in &self.entries {
            match file_key(name).or_else(|| setting_key::find_listener_setting(name)) {
                Some(key) => {
                    let value = java::trim(&entry.value);
                    if let Some(problem) = setting_key::value_problem(key, value) {
                        errors.push(self.setting_error(name, problem).to_string());
                    }
                }
                None if setting_key::matches_known_key_pattern(name) => {}
                None => {
                    let hint = match setting_key::suggest_setting(name) {
                        Some(known) => format!("; did you mean {known}?"),
                        None => String::new(),
                    };
                    let place = self.setting_location(name);
                    self.warnings.push(format!("{place}: unknown key {name}{hint}"));
                }
            }
        }

        if !errors.is_empty() {
            return Err(SettingsError::from_lines(&errors));
        }
        Ok(())
    }

    /// The file and line or the variable where a key is set, or would have to be.
    fn setting_location(&self, name: &str) -> String {
        match (self.effective_entry(name).map(|(_, entry)| &entry.origin), &self.file) {
            (Some(SettingOrigin::Override), _) => "--override".into(),
            (Some(SettingOrigin::Variable(variable)), _) => variable.clone(),
            (Some(SettingOrigin::Line(line)), Some(file)) => format!("{}:{line}", file.display()),
            (None, Some(file)) => file.display().to_string(),
            (_, None) => environment::variable_of_key(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_config::ConfigType;

    use super::*;

    fn read(text: &str, overrides: &[&str]) -> Result<Settings, SettingsError> {
        let overrides: Vec<String> = overrides.iter().map(|text| (*text).to_owned()).collect();
        Settings::parse(Path::new("server.properties"), text.as_bytes(), &overrides)
    }

    #[test]
    fn values_replace_defaults_and_overrides_replace_values() {
        let settings = read("num.partitions=3\nnum.partitions= 4 ", &[]).unwrap();
        assert_eq!(settings.integer_value("num.partitions"), Some(4));
        assert_eq!(settings.integer_value("default.replication.factor"), Some(1));
        assert_eq!(settings.integer_value::<i64>("log.retention.ms"), None);
        let settings = read("num.partitions=3", &["num.partitions=5"]).unwrap();
        assert_eq!(settings.integer_value("num.partitions"), Some(5));
    }

    #[test]
    fn all_invalid_values_are_reported_with_their_line() {
        let text = "num.partitions=0\n\ndelete.topic.enable=maybe\n";
        let error = read(text, &["node.id=x"]).unwrap_err().to_string();
        for line in [
            "server.properties:1: num.partitions=0: must be a whole number from 1",
            "server.properties:3: delete.topic.enable=maybe: must be true or false",
            "--override: node.id=x: must be a whole number from 0",
        ] {
            assert!(error.lines().any(|other| other == line), "{line}\nin\n{error}");
        }
    }

    #[test]
    fn unsupported_keys_are_rejected_with_the_reason() {
        let error = read("create.topic.policy.class.name=a.B", &[]).unwrap_err().to_string();
        assert!(error.contains("JVM classes are not supported; remove the key, or"), "{error}");
    }

    #[test]
    fn all_keys_and_set_values_are_described() {
        let settings = read("num.partitions=3\nbroker.rack=a\nnode.id=7\n", &[]).unwrap();
        let described = settings.described_settings();
        let int = Some(ConfigType::Int);
        let text = Some(ConfigType::String);
        for setting in [
            NodeSetting::new("num.partitions", Some("3"), true, int),
            NodeSetting::new("broker.id", Some("7"), true, int),
            NodeSetting::new("broker.session.timeout.ms", Some("9000"), false, int),
            NodeSetting::new("metadata.log.dir", None, false, text),
            NodeSetting::new("broker.rack", Some("a"), true, None),
        ] {
            let found = described.iter().filter(|other| **other == setting);
            assert_eq!(found.count(), 1, "{setting:?}");
        }
    }

    #[test]
    fn keys_of_brokers_are_accepted_and_unknown_ones_cause_warnings() {
        let text = "num.replica.fetchers=2\nlistener.name.a.b=c\nnum.partition=3\nmine=1";
        let settings = read(text, &[]).unwrap();
        assert_eq!(
            settings.warnings(),
            [
                "server.properties:4: unknown key mine",
                "server.properties:3: unknown key num.partition; did you mean num.partitions?",
            ]
        );
    }

    #[test]
    fn a_key_behind_a_byte_order_mark_is_rejected() {
        for line in ["quorate.protected.topics=orders", "  min.insync.replicas=3", "log.dirs /a"] {
            let error = read(&format!("\u{feff}{line}\n"), &[]).expect_err(line).to_string();
            assert!(error.starts_with("server.properties:1: "), "{error}");
            assert!(error.contains("byte order mark"), "{error}");
        }
        for line in ["", "# a comment", "  # a comment", "!a comment"] {
            read(&format!("\u{feff}{line}\ndelete.topic.enable=false"), &[]).unwrap();
        }
    }

    #[test]
    fn a_misspelt_key_that_protects_something_is_rejected() {
        let listeners = "listener.security.protocol.map=CONTROLLER:SSL,MY_NET:SSL";
        let client_auth = "listener.name.controller.ssl.client.auth";
        for (key, meant) in [
            ("quorate.protected.topic", "quorate.protected.topics"),
            ("\u{a0}quorate.protected.topics", "quorate.protected.topics"),
            ("delete.topics.enable", "delete.topic.enable"),
            ("AUTHORIZER_CLASS_NAME", "authorizer.class.name"),
            (r#""ssl.client.auth""#, "ssl.client.auth"),
            ("listener.name.CONTROLLER.ssl.client.auth", client_auth),
            ("listener.name.controler.ssl.client.auth", client_auth),
            ("listener.name.controller.ssl.client.auht", client_auth),
            ("listener.name.my.net.ssl.client.auth", "listener.name.my_net.ssl.client.auth"),
        ] {
            let error = read(&format!("{listeners}\n{key}=required"), &[]).expect_err(key);
            assert!(error.to_string().ends_with(&format!("did you mean {meant}?")), "{error}");
        }

        // Brokers with other listeners may share the file.
        for name in ["controller", "clients", "external", "mtls", "internal2"] {
            let key = format!("listener.name.{name}.ssl.client.auth");
            read(&format!("{listeners},INTERNAL:SSL,TLS:SSL\n{key}=required"), &[]).unwrap();
        }
    }

    #[test]
    fn a_reference_without_a_value_does_not_become_a_secret() {
        let provider = "config.providers=env\nconfig.providers.env.class=\
                        org.apache.kafka.common.config.provider.EnvVarConfigProvider\n";
        for providers in [provider, ""] {
            for line in [
                "delegation.token.secret.key=${env:NOBODY}",
                r#"listener.name.a.plain.sasl.jaas.config=M required user_a="${env:NOBODY}";"#,
            ] {
                let error = read(&format!("{providers}{line}"), &[]).expect_err(line).to_string();
                assert!(error.contains("would become the secret"), "{error}");
            }
        }
    }

    #[test]
    fn a_protection_with_quotes_or_a_comment_is_rejected() {
        for line in [
            r#"delete.topic.enable="false""#,
            "delete.topic.enable=false # for now",
            "ssl.client.auth='required'",
            "listener.name.ssl.ssl.client.auth=required;",
        ] {
            let error = read(line, &[]).expect_err(line).to_string();
            assert!(error.starts_with(&format!("server.properties:1: {line}: must")), "{error}");
        }
    }

    #[test]
    fn references_to_config_providers_are_replaced() {
        let text = "config.providers=env\nbroker.rack=${env:PATH}\nsuper.users=${env:NOBODY}\n\
                    config.providers.env.param.allowlist.pattern=.*\nconfig.providers.env.class=";
        let class = "org.apache.kafka.common.config.provider.EnvVarConfigProvider";
        let settings = read(&format!("{text}{class}"), &[]).unwrap();
        let path = std::env::var("PATH").unwrap();
        assert_eq!(settings.text_value("broker.rack"), Some(path.trim()));
        assert_eq!(
            settings.warnings(),
            ["server.properties:3: super.users: ${env:NOBODY} has no value"]
        );
        let error = read(&format!("{text}a.Vault"), &[]).unwrap_err().to_string();
        let expected = "server.properties:5: config.providers.env.class=a.Vault: JVM classes";
        assert!(error.starts_with(expected), "{error}");
        let settings = read("broker.rack=${env:PATH}", &[]).unwrap();
        assert_eq!(settings.text_value("broker.rack"), Some("${env:PATH}"));
    }

    #[test]
    fn a_malformed_file_is_rejected_with_the_line() {
        let error = read("a=1\nb=\\u1", &[]).unwrap_err().to_string();
        assert!(error.starts_with("server.properties:2: "), "{error}");
    }
}
