//! Reads the TLS settings of a listener and of connections to other nodes.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use quorate_controller::__private::is_tls_key;
use quorate_node::certificates::LoadedCertificate;
use quorate_runtime::tls::{ClientAuth, ClientTls, KeyStore, ServerTls, TlsOptions, TrustStore};

use super::config_providers::ConfigProviders;
use super::key_stores::{self, KeyStoreKind};
use super::listeners::ListenerSettings;
use super::principal_mapping::SslPrincipalMapper;
use super::{ControllerSettings, SecuritySettings, Settings, SettingsError, jks_file};
pub(crate) use crate::certificates::settings::{watch_client_tls, watch_server_tls};

const KEYSTORE_LOCATION: &str = "ssl.keystore.location";
const KEY: &str = "ssl.keystore.key";
const KEY_PASSWORD: &str = "ssl.key.password";
const KEYSTORE_PASSWORD: &str = "ssl.keystore.password";
const TRUSTSTORE_LOCATION: &str = "ssl.truststore.location";
const CERTIFICATES: &str = "ssl.truststore.certificates";
const CLIENT_AUTH: &str = "ssl.client.auth";
const ENDPOINT_IDENTIFICATION_ALGORITHM: &str = "ssl.endpoint.identification.algorithm";
const PRINCIPAL_MAPPING_RULES: &str = "ssl.principal.mapping.rules";
const ALLOW_DN_CHANGES: &str = "ssl.allow.dn.changes";
const ALLOW_SAN_CHANGES: &str = "ssl.allow.san.changes";

impl Settings {
    /// Reads only the TLS configuration of connections to this listener of other nodes, if it uses
    /// TLS.
    pub(crate) fn client_tls(
        &self,
        listener: &ListenerSettings,
    ) -> Result<Option<ClientTls>, SettingsError> {
        let settings = self.for_listener(&listener.endpoint.name);
        listener.protocol.has_tls().then(|| read_client_tls(&settings)).transpose()
    }

    /// Checks that a listener's certificate `new` may replace `old` without a restart (KIP-978).
    ///
    /// # Errors
    /// If the subject changes or an alternative name is removed, unless these settings allow that.
    /// Peers would reject the node only at their next connection, which is often the next election.
    pub(crate) fn check_certificate_change(
        &self,
        old: &LoadedCertificate,
        new: &LoadedCertificate,
    ) -> Result<(), SettingsError> {
        let settings = new
            .listener
            .as_ref()
            .map_or_else(|| self.clone(), |listener| self.for_listener(listener));

        if new.subject != old.subject && !settings.boolean_value(ALLOW_DN_CHANGES) {
            return Err(SettingsError::new(format!(
                "the new certificate has the subject \"{}\" instead of \"{}\", which needs {ALLOW_DN_CHANGES}=true",
                new.subject, old.subject
            )));
        }

        let removed =
            old.alternative_names.iter().find(|name| !new.alternative_names.contains(name));
        if let Some(name) = removed.filter(|_| !settings.boolean_value(ALLOW_SAN_CHANGES)) {
            return Err(SettingsError::new(format!(
                "the new certificate lacks the alternative name {name}, which needs {ALLOW_SAN_CHANGES}=true"
            )));
        }
        Ok(())
    }

    /// These settings with the values that config providers have for the TLS settings now.
    ///
    /// # Errors
    /// If a provider cannot read its file.
    pub(crate) fn with_current_tls_references(&self) -> Result<Settings, SettingsError> {
        let providers = ConfigProviders::new(self)?;
        let mut settings = self.clone();
        for (name, reference) in self.references.iter().filter(|(name, _)| is_tls_key(name)) {
            let resolved = providers
                .replace_references(reference)
                .map_err(|problem| self.setting_error(name, problem))?;
            if let Some(entry) = settings.entries.get_mut(name) {
                entry.value = resolved.text;
            }
        }
        Ok(settings)
    }

    /// A hash of the TLS settings and of the current contents of their key and trust stores.
    pub(crate) fn tls_fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for (name, entry) in self.entries.iter().filter(|(name, _)| is_tls_key(name)) {
            (name, &entry.value).hash(&mut hasher);

            // A pipe can be read only once.
            let path = Path::new(entry.value.trim());
            let is_store = name.ends_with(KEYSTORE_LOCATION) || name.ends_with(TRUSTSTORE_LOCATION);
            if is_store && path.is_file() {
                std::fs::read(path).ok().hash(&mut hasher);
            }
        }
        hasher.finish()
    }
}

/// The TLS configuration of a listener.
///
/// # Errors
/// Invalid settings, with file and line.
pub fn read_server_tls(
    settings: &Settings,
    listener: &ListenerSettings,
) -> Result<ServerTls, SettingsError> {
    let settings = &settings.for_listener(&listener.endpoint.name);
    let has_sasl = listener.protocol.has_sasl();

    // With SASL, client certificates are optional unless this listener has its own
    // `ssl.client.auth`.
    let configured = if has_sasl {
        settings.text_value(&settings.listener_key(CLIENT_AUTH))
    } else {
        settings.text_value(CLIENT_AUTH)
    };
    let client_auth = match configured {
        Some("required") => ClientAuth::Required,
        Some("requested") => ClientAuth::Requested,
        _ => ClientAuth::None,
    };

    let Some(key) = read_key_store(settings)? else {
        return Err(settings.setting_error(
            KEYSTORE_LOCATION,
            "a TLS listener needs a private key and a certificate; set it and ssl.keystore.type, or \
             ssl.keystore.certificate.chain and ssl.keystore.key"
        ));
    };

    let trust = read_trust_store(settings)?;
    if client_auth != ClientAuth::None && trust.is_none() {
        return Err(settings.setting_error(
            TRUSTSTORE_LOCATION,
            format!("{CLIENT_AUTH} needs the trusted certificates"),
        ));
    }

    let tls = ServerTls::new(&key, trust.as_ref(), client_auth, &tls_options(settings))
        .map_err(|problem| key_store_error(settings, problem))?;

    // Kafka does not even parse the rules of a listener whose principals come from SASL.
    if has_sasl {
        return Ok(tls);
    }
    let mapper =
        SslPrincipalMapper::parse(settings.text_value(PRINCIPAL_MAPPING_RULES).unwrap_or_default())
            .map_err(|problem| settings.setting_error(PRINCIPAL_MAPPING_RULES, problem))?;
    Ok(tls.with_principal_mapping(move |subject| mapper.principal_name(subject)))
}

/// Tries the handshake that other controllers perform with this one, and checks whom each listener
/// trusts.
pub fn find_certificate_problems(
    settings: &Settings,
    controller: &ControllerSettings,
    security: &SecuritySettings,
) -> Vec<SettingsError> {
    let mut problems = Vec::new();
    if let (Some(server), Some(client)) = (&security.listeners[0].tls, security.outgoing.tls())
        && let Err(cause) = server.try_handshake(client, controller.host_for_peers())
    {
        problems.push(key_store_error(
            &settings.for_listener(&controller.endpoint().name),
            format!("a TLS handshake of this controller with itself fails: {cause}"),
        ));
    }

    for (listener, security) in controller.listeners.iter().zip(&security.listeners) {
        if let Some(Err(cause)) = security.tls.as_ref().map(ServerTls::check_authorities) {
            let name = &listener.endpoint.name;
            let settings = settings.for_listener(name);
            let key =
                if settings.is_set(CERTIFICATES) { CERTIFICATES } else { TRUSTSTORE_LOCATION };
            problems.push(settings.setting_error(key, format!("on listener {name}, {cause}")));
        }
    }
    problems
}

/// An error at the setting that supplies the private key.
fn key_store_error(settings: &Settings, problem: impl std::fmt::Display) -> SettingsError {
    let key = if settings.is_set(KEY) { KEY } else { KEYSTORE_LOCATION };
    settings.setting_error(key, problem)
}

/// The TLS configuration of connections to listeners with these settings.
///
/// # Errors
/// Invalid settings, with file and line.
pub fn read_client_tls(settings: &Settings) -> Result<ClientTls, SettingsError> {
    let Some(trust) = read_trust_store(settings)? else {
        return Err(settings.setting_error(
            TRUSTSTORE_LOCATION,
            "outgoing TLS connections need the trusted certificates; set it and ssl.truststore.type, \
             or ssl.truststore.certificates"
        ));
    };
    let key = read_key_store(settings)?;
    let verifies =
        match settings.text_value(ENDPOINT_IDENTIFICATION_ALGORITHM) {
            None => false,
            Some(algorithm) if algorithm.eq_ignore_ascii_case("https") => true,
            Some(_) => return Err(settings.setting_error(
                ENDPOINT_IDENTIFICATION_ALGORITHM,
                "only https is supported; an empty value disables the verification of host names",
            )),
        };
    ClientTls::new(key.as_ref(), Some(&trust), verifies, &tls_options(settings))
        .map_err(|problem| key_store_error(settings, problem))
}

fn tls_options(settings: &Settings) -> TlsOptions {
    let owned = |key| settings.list_value(key).into_iter().map(str::to_owned).collect();
    let mut options = TlsOptions::default();
    options.protocols = owned("ssl.enabled.protocols");
    options.cipher_suites = owned("ssl.cipher.suites");
    options
}

fn read_key_store(settings: &Settings) -> Result<Option<KeyStore>, SettingsError> {
    const CHAIN: &str = "ssl.keystore.certificate.chain";
    let key_password = value_if_set(settings, KEY_PASSWORD);
    match (value_if_set(settings, CHAIN), value_if_set(settings, KEY)) {
        (Some(chain), Some(key)) => {
            check_inline_store(settings, KEY, "keystore")?;
            check_key_password(settings, KeyStoreKind::Pem, key.as_bytes())?;
            let read = key_stores::parse_pem_key_store(chain, key, key_password);
            return read.map(Some).map_err(|problem| settings.setting_error(CHAIN, problem));
        }
        (Some(_), None) => {
            return Err(settings.setting_error(CHAIN, format!("{KEY} must be set as well")));
        }
        (None, Some(_)) => {
            return Err(settings.setting_error(KEY, format!("{CHAIN} must be set as well")));
        }
        (None, None) => {}
    }

    let Some(path) = settings.text_value(KEYSTORE_LOCATION) else {
        return Ok(None);
    };
    let (kind, bytes) = read_store_file(settings, "keystore", path)?;
    check_key_password(settings, kind, &bytes)?;

    let password = value_if_set(settings, KEYSTORE_PASSWORD);
    key_stores::parse_key_store(kind, &bytes, password, key_password).map(Some).map_err(|problem| {
        settings.setting_error(KEYSTORE_LOCATION, add_format_hint(kind, &bytes, problem))
    })
}

fn read_trust_store(settings: &Settings) -> Result<Option<TrustStore>, SettingsError> {
    if let Some(certificates) = value_if_set(settings, CERTIFICATES) {
        check_inline_store(settings, CERTIFICATES, "truststore")?;
        let read = key_stores::parse_trust_store(KeyStoreKind::Pem, certificates.as_bytes(), None);
        return read.map(Some).map_err(|problem| settings.setting_error(CERTIFICATES, problem));
    }

    let Some(path) = settings.text_value(TRUSTSTORE_LOCATION) else {
        return Ok(None);
    };

    let (kind, bytes) = read_store_file(settings, "truststore", path)?;
    key_stores::parse_trust_store(kind, &bytes, value_if_set(settings, "ssl.truststore.password"))
        .map(Some)
        .map_err(|problem| {
            settings.setting_error(TRUSTSTORE_LOCATION, add_format_hint(kind, &bytes, problem))
        })
}

/// Whether the `keystore` or `truststore` has the type PEM. As in Kafka, PEM must be in capitals
/// and must not have a password.
fn is_pem_store(settings: &Settings, store: &str) -> Result<bool, SettingsError> {
    let key = format!("ssl.{store}.type");
    let password = format!("ssl.{store}.password");
    match settings.text_value(&key).unwrap_or("JKS") {
        "PEM" if settings.is_set(&password) => {
            Err(settings
                .setting_error(&password, format!("a PEM {store} has no password; remove it")))
        }
        "PEM" => Ok(true),
        kind if ["PKCS12", "JKS"].contains(&&*kind.to_uppercase()) => Ok(false),
        _ => Err(settings.setting_error(
            &key,
            "must be PEM, PKCS12 or JKS; convert other stores with `keytool -importkeystore`",
        )),
    }
}

/// The value of a password or of an inline store. For Kafka, an empty value differs from none.
fn value_if_set<'a>(settings: &'a Settings, key: &str) -> Option<&'a str> {
    let is_set = settings.is_set(key);
    is_set.then(|| settings.text_value(key).unwrap_or_default())
}

/// Checks that an inline store has the type PEM and that no file is configured as well.
fn check_inline_store(settings: &Settings, key: &str, store: &str) -> Result<(), SettingsError> {
    let location = format!("ssl.{store}.location");
    if !is_pem_store(settings, store)? {
        return Err(settings.setting_error(key, format!("ssl.{store}.type must be PEM")));
    }
    if settings.is_set(&location) {
        return Err(settings.setting_error(key, format!("{location} must not be set as well")));
    }
    Ok(())
}

/// Checks that a password for the private key is used. Kafka rejects superfluous ones.
fn check_key_password(
    settings: &Settings,
    kind: KeyStoreKind,
    store: &[u8],
) -> Result<(), SettingsError> {
    if !settings.is_set(KEY_PASSWORD) {
        return Ok(());
    }
    match kind {
        KeyStoreKind::Pem if !contains_bytes(store, b"-----BEGIN ENCRYPTED PRIVATE KEY-----") => {
            Err(settings.setting_error(KEY_PASSWORD, "the private key is not encrypted; remove it"))
        }
        KeyStoreKind::Pkcs12
            if settings.text_value(KEY_PASSWORD) != settings.text_value(KEYSTORE_PASSWORD) =>
        {
            Err(settings.setting_error(
                KEY_PASSWORD,
                format!("the password of a PKCS12 key is {KEYSTORE_PASSWORD}; remove it"),
            ))
        }
        _ => Ok(()),
    }
}

fn contains_bytes(bytes: &[u8], wanted: &[u8]) -> bool {
    bytes.windows(wanted.len()).any(|part| part == wanted)
}

/// The format and the contents of the `keystore` or `truststore`. Java tells JKS from PKCS12 by the
/// contents, whichever of the two types is configured.
fn read_store_file(
    settings: &Settings,
    store: &str,
    path: &str,
) -> Result<(KeyStoreKind, Vec<u8>), SettingsError> {
    let is_pem = is_pem_store(settings, store)?;
    let bytes = std::fs::read(path).map_err(|error| {
        let key = format!("ssl.{store}.location");
        settings.setting_error(&key, format!("the file cannot be read: {error}"))
    })?;

    let kind = if is_pem {
        KeyStoreKind::Pem
    } else if jks_file::is_jks(&bytes) {
        KeyStoreKind::Jks
    } else {
        KeyStoreKind::Pkcs12
    };
    Ok((kind, bytes))
}

/// The error with its probable cause.
fn add_format_hint(kind: KeyStoreKind, bytes: &[u8], problem: SettingsError) -> String {
    let is_pem = contains_bytes(bytes, b"-----BEGIN ");
    match kind {
        KeyStoreKind::Pkcs12 if is_pem => {
            format!("{problem}; the file looks like PEM, so set its type to PEM")
        }
        KeyStoreKind::Pem if !is_pem => format!("{problem}; the file does not look like PEM"),
        _ => problem.to_string(),
    }
}
