//! Reads the authorizer's settings.

use std::collections::BTreeSet;

use quorate_config::java;
use quorate_controller::__private::{check_principal, check_subject};
use quorate_kafka_node::controller::AccessGuard;
use quorate_metadata::MetadataImage;
use quorate_metadata::authorizer::{AuthorizerConfig, Principal};

use super::listeners::read_listeners;
use super::{ProcessRoles, Settings, SettingsError};
use crate::nodes::authorizer_settings::PluginSettings;

const AUTHORIZER_CLASS_NAME: &str = "authorizer.class.name";
pub(super) const OPEN_ACCESS: &str = "quorate.open.access";
const SUPER_USERS: &str = "super.users";

/// The built-in authorizer.
const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// The configured authorizer; `None` if every request is allowed.
///
/// # Errors
/// Another class, or invalid principals in `super.users`, which is ignored without a class.
pub fn read_authorizer(settings: &Settings) -> Result<Option<AuthorizerConfig>, SettingsError> {
    match settings.text_value(AUTHORIZER_CLASS_NAME) {
        None => Ok(None),
        Some(STANDARD_AUTHORIZER) => read_authorizer_config(settings).map(Some),
        Some(_) => Err(settings.setting_error(
            AUTHORIZER_CLASS_NAME,
            format!(
                "JVM classes are not supported, except the built-in {STANDARD_AUTHORIZER}; for other \
                 rules, remove this setting and build the controller with an Authorizer in Rust"
            ),
        )),
    }
}

impl Settings {
    pub(super) fn has_authorizer(&self) -> bool {
        self.text_value(AUTHORIZER_CLASS_NAME).is_some()
    }

    /// Checks that a controller with these settings may start.
    ///
    /// # Errors
    /// If it lacks `quorate.open.access`, and listens beyond loopback without an authorizer or with
    /// one that admits anonymous clients.
    pub fn check_open_access(&self) -> Result<(), SettingsError> {
        let refusal = self.access_guard()?.and_then(|guard| guard.refusal());
        refusal.map_or(Ok(()), |refusal| Err(SettingsError::new(refusal)))
    }

    /// The same for the existing cluster with this metadata.
    ///
    /// # Errors
    /// As [`check_open_access`](Self::check_open_access), and also if the listener of a registered
    /// broker is open in that way.
    pub fn check_open_access_in(&self, image: &MetadataImage) -> Result<(), SettingsError> {
        let refusal = self.access_guard()?.and_then(|guard| guard.refusal_in(image));
        refusal.map_or(Ok(()), |refusal| Err(SettingsError::new(refusal)))
    }

    /// The guard as far as the settings alone show it. The start checks again.
    fn access_guard(&self) -> Result<Option<AccessGuard>, SettingsError> {
        // A program that installs its own authorizer has only `super.users`.
        let may_have_authorizer = self.has_authorizer() || self.text_value(SUPER_USERS).is_some();
        let config = may_have_authorizer.then(|| read_authorizer_config(self).unwrap_or_default());
        let guard = AccessGuard::for_controller(config.as_ref());
        let Some(mut guard) = guard.filter(|_| !self.boolean_value(OPEN_ACCESS)) else {
            return Ok(None);
        };

        let listeners = read_listeners(self, ProcessRoles::read(self)?)?.of_controller;
        for listener in listeners.iter().filter(|listener| !listener.bind.is_loopback()) {
            let name = &listener.endpoint.name;
            let requires_certificate = listener.protocol.has_tls()
                && self.for_listener(name).text_value("ssl.client.auth") == Some("required");
            let has_authentication = listener.protocol.has_sasl() || requires_certificate;
            guard.add_listener(name, &listener.bind, has_authentication);
        }
        Ok(Some(guard))
    }
}

/// The settings for an authorizer that the user may install later.
pub(super) fn read_plugin_settings(settings: &Settings) -> PluginSettings {
    PluginSettings(read_authorizer_config(settings).map_err(|error| error.to_string()))
}

fn read_authorizer_config(settings: &Settings) -> Result<AuthorizerConfig, SettingsError> {
    let mut authorizer = AuthorizerConfig::new(parse_super_users(settings)?);
    authorizer.allow_everyone_if_no_acl_found =
        settings.boolean_value("allow.everyone.if.no.acl.found");
    Ok(authorizer)
}

/// Parses `super.users`: principals of the form `TYPE:NAME`, separated by semicolons.
fn parse_super_users(settings: &Settings) -> Result<BTreeSet<Principal>, SettingsError> {
    let users = settings.text_value(SUPER_USERS).unwrap_or_default().split(';');
    users
        .map(java::trim)
        .filter(|text| !text.is_empty())
        .map(|text| {
            let principal: Principal =
                text.parse().map_err(|problem| settings.setting_error(SUPER_USERS, problem))?;
            check_principal(&principal).map_err(|problem| {
                settings.setting_error(
                    SUPER_USERS,
                    format!("{problem}, and separate principals with ;"),
                )
            })?;
            check_super_user_subject(settings, &principal)?;
            Ok(principal)
        })
        .collect()
}

/// Refuses a subject that neither a certificate nor a mapping rule of this file can produce.
fn check_super_user_subject(settings: &Settings, user: &Principal) -> Result<(), SettingsError> {
    // A broker's rules with `L`, and logins through LDAP, produce keywords in lower case.
    let is_lower_case = |before: &str| {
        let keyword = before.rsplit([',', '+']).next().unwrap_or_default();
        keyword.bytes().all(|letter| letter.is_ascii_lowercase())
    };
    let has_lower_case_keywords = user.name.rsplit('=').skip(1).all(is_lower_case);

    // A rule has the form `RULE:pattern/replacement/`.
    let writes_separators = |rule: &str| {
        rule.rsplit('/').nth(1).is_some_and(|replacement| replacement.contains(['=', ',', ' ']))
    };
    let has_own_form = (settings.entries.iter())
        .filter(|(key, _)| key.ends_with("ssl.principal.mapping.rules"))
        .any(|(_, entry)| entry.value.split("RULE:").any(writes_separators));

    if user.kind != "User" || has_lower_case_keywords || has_own_form {
        return Ok(());
    }
    check_subject(&user.name).map_err(|problem| {
        let advice = "write each backslash twice here; if the mapping rules of a broker produce this \
                      name, set them in this file too";
        settings.setting_error(SUPER_USERS, format!("{problem}; {advice}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Option<AuthorizerConfig>, SettingsError> {
        read_authorizer(&Settings::from_text(text)?)
    }

    /// Stock Kafka accepts each of these, including the malformed super users.
    #[test]
    fn without_an_authorizer_every_request_is_allowed() {
        for text in
            ["", "super.users=User:a\nallow.everyone.if.no.acl.found=true", "super.users=User:a;b"]
        {
            assert_eq!(read(text).unwrap(), None);
        }
    }

    #[test]
    fn super_users_are_separated_by_semicolons() {
        let text = format!(
            "{AUTHORIZER_CLASS_NAME}={STANDARD_AUTHORIZER}\n{SUPER_USERS}=User:CN=a,O=b; User:c;\n"
        );
        let read = read(&text).unwrap().unwrap();
        let expected = [Principal::user("CN=a,O=b"), Principal::user("c")];
        assert_eq!(read.super_users, expected.into());
        assert!(!read.allow_everyone_if_no_acl_found);
    }

    /// Stock Kafka rejects each of these.
    #[test]
    fn other_classes_and_malformed_super_users_are_rejected() {
        let malformed =
            format!("super.users=User:b;alice\n{AUTHORIZER_CLASS_NAME}={STANDARD_AUTHORIZER}");
        for (text, expected) in [
            (
                "authorizer.class.name=a.B",
                "c.properties:1: authorizer.class.name=a.B: JVM classes are not supported",
            ),
            (&malformed, "c.properties:1: super.users=User:b;alice: alice is not a principal"),
        ] {
            let error = read(text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn a_super_user_may_be_a_name_that_mapping_rules_or_sasl_produce() {
        let common = "ssl.principal.mapping.rules=RULE:^CN=([^,]+),OU=ops$/$1/L,DEFAULT";
        let spaced = "listener.name.a.ssl.principal.mapping.rules=RULE:^(CN=.*),(O=.*)$/$1, $2/";
        for (user, rules, is_accepted) in [
            ("uid=Ann,ou=people", "", true),
            ("tenant=a", "", true),
            ("CN=a, O=b", spaced, true),
            ("CN=a, O=b", common, false),
            ("CN=a, O=b", "", false),
        ] {
            let text = format!(
                "{SUPER_USERS}=User:{user}\n{rules}\n{AUTHORIZER_CLASS_NAME}={STANDARD_AUTHORIZER}"
            );
            assert_eq!(read(&text).is_ok(), is_accepted, "{user} with {rules}");
        }
    }

    /// Stock Kafka accepts each of these, and denies the requests of the intended users.
    #[test]
    fn super_users_that_no_client_can_be_are_rejected() {
        for users in [r#""User:a;User:b""#, "User:a,User:b", "User:a User:b", "user:a", "User: a"] {
            let text =
                format!("{SUPER_USERS}={users}\n{AUTHORIZER_CLASS_NAME}={STANDARD_AUTHORIZER}");
            let error = read(&text).expect_err(users).to_string();
            assert!(error.contains("super.users=") && error.contains("no client has"), "{error}");
        }
    }
}
