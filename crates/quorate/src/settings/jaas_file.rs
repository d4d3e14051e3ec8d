//! Reads the JAAS file that `-Djava.security.auth.login.config` names in the variable `KAFKA_OPTS`.
//!
//! Kafka takes its SASL users and passwords from that file unless a `sasl.jaas.config` setting
//! applies.

use std::collections::BTreeMap;
use std::fmt;

use super::SettingsError;
use super::jaas::{LoginModule, parse_jaas_file};

/// The variable whose words Kafka's scripts pass to the JVM.
pub(super) const KAFKA_OPTS: &str = "KAFKA_OPTS";

pub(super) const LOGIN_CONFIG: &str = "java.security.auth.login.config";

/// The `-Dname=value` options of a JVM. `Debug` shows no values, because they can be passwords.
#[derive(Clone, Default)]
pub(super) struct SystemProperties(BTreeMap<String, String>);

impl fmt::Debug for SystemProperties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl SystemProperties {
    /// Kafka's scripts split the options at every space, even between quotes. The last value of a
    /// property counts.
    pub(super) fn parse(options: &str) -> SystemProperties {
        let words = options.split_ascii_whitespace();
        let pairs = words.filter_map(|word| word.strip_prefix("-D")?.split_once('='));
        SystemProperties(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// The path of the JAAS file. Java also accepts a second equals sign, and a URL.
    pub(super) fn jaas_file(&self) -> Option<&str> {
        let value = self.0.get(LOGIN_CONFIG)?;
        let value = value.strip_prefix('=').unwrap_or(value);
        Some(value.strip_prefix("file:").unwrap_or(value))
    }

    /// Whether Java would open only IPv4 sockets.
    pub(super) fn prefers_ipv4_stack(&self) -> bool {
        self.0
            .get("java.net.preferIPv4Stack")
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Reads the first of these sections that has a module. Returns its place for error messages,
    /// and its modules; `None` if no JAAS file is named.
    pub(super) fn read_jaas_section(
        &self,
        names: &[&str],
    ) -> Result<Option<(String, Vec<LoginModule>)>, SettingsError> {
        let Some(path) = self.jaas_file() else {
            return Ok(None);
        };
        let bytes = std::fs::read(path).map_err(|error| {
            SettingsError::new(format!(
                "{KAFKA_OPTS}: -D{LOGIN_CONFIG}={path}: the file cannot be read: {error}"
            ))
        })?;
        let mut sections = parse_jaas_file(String::from_utf8_lossy(&bytes).trim_prefix('\u{feff}'))
            .map_err(|(line, error)| SettingsError::new(format!("{path}:{line}: {error}")))?;

        sections.retain(|_, modules| !modules.is_empty());
        let Some((name, mut modules)) = names.iter().find_map(|name| sections.remove_entry(*name))
        else {
            return Err(SettingsError::new(format!(
                "{path}: the JAAS file in {KAFKA_OPTS} needs a section {} with a login module",
                names.join(" or ")
            )));
        };

        let place = format!("{path}: section {name}");
        for (option, value) in modules.iter_mut().flat_map(|module| &mut module.options) {
            *value = self.expand(value).ok_or_else(|| {
                SettingsError::new(format!(
                    "{place}: the option {option} contains ${{…}}, which must name a property that {KAFKA_OPTS} sets \
                     with -Dname=value; environment variables are not replaced"
                ))
            })?;
        }
        Ok(Some((place, modules)))
    }

    /// Replaces each `${name}`, as Java does. Otherwise the reference itself would be a valid
    /// password. `None` if a property is missing or empty.
    fn expand(&self, mut text: &str) -> Option<String> {
        let mut expanded = String::new();
        while let Some((before, reference)) = text.split_once("${")
            && let Some((name, after)) = reference.split_once('}')
        {
            expanded.push_str(before);
            expanded.push_str(self.0.get(name).filter(|value| !value.is_empty())?);
            text = after;
        }
        Some(expanded + text)
    }
}
