//! Reloads certificates and private keys when their files change, and on request, which for the
//! binary is SIGHUP.
//!
//! 1. A thread reads the stores once a second. It compares their contents, because times and
//!    notifications miss the replacement of a symbolic link, by which Kubernetes updates a secret.
//! 2. A change is loaded when two reads in a row agree. A file that is being written can be valid,
//!    and lack certificates.
//! 3. The new stores are checked. A controller also tries a TLS handshake with itself.
//! 4. All stores are replaced, or none. After an error the previous ones stay in use, and there is
//!    one warning. The load is repeated, because a certificate can become valid later.
//! 5. While the stores are rejected, the node's health and metrics say so, because a restart would
//!    read them. If SIGHUP has found them, that lasts until one succeeds: the thread watches only
//!    the stores of the previous settings.
//!
//! Open connections are not affected.
//!
//! The handshake of step 3 uses the settings of the first listener. Without it, a certificate that
//! the other controllers reject would go unnoticed until the next restart or election. If the
//! handshake fails, `quorate info` fails, and a reload is rejected unless the previous files fail
//! in the same way. A starting controller only warns, unless the certificate has version 1 or an
//! unsupported key, or lacks the usage serverAuth.
//!
//! As in Kafka (KIP-978), a new certificate must keep the subject and the alternative names, unless
//! `ssl.allow.dn.changes` or `ssl.allow.san.changes` is set; SIGHUP reads these settings again.
//! While controllers verify host names, a reload can never remove the name to which they connect.

mod pem_files;
#[cfg(feature = "key-stores")]
pub(crate) mod settings;

use std::fmt::{Debug, Display};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use quorate_node::certificates::{CertificateStore, LoadedCertificate};
use quorate_runtime::tls::{ClientTls, ServerTls, TlsError, is_shared};
use quorate_runtime::{Clock, LoadedCertificates};
use quorate_types::WallTime;
use tracing::{info, warn};

pub use self::pem_files::watch_pem_files;
use crate::loggers::CONNECTIONS;
#[cfg(feature = "key-stores")]
use crate::settings::ProcessRoles;

/// How often the stores are read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const HANDSHAKE_FAILS: &str = "a TLS handshake of this controller with itself fails";

/// Why key or trust stores cannot be used. The error contains no secrets.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct CertificateError {
    message: String,
}

impl CertificateError {
    fn new(message: impl Display) -> CertificateError {
        CertificateError { message: message.to_string() }
    }
}

/// Where the key and trust stores come from.
trait StoreSource: Debug + Send + Sync {
    /// This source with the current values of all that it refers to, except the stores.
    fn refreshed(self: Arc<Self>) -> Result<Arc<dyn StoreSource>, CertificateError>;

    /// A hash of the current contents of the stores.
    fn fingerprint(&self) -> u64;

    /// The roles with which the node was started. New settings are validated for the same roles.
    #[cfg(feature = "key-stores")]
    fn roles(&self) -> ProcessRoles {
        ProcessRoles::Controller
    }

    /// Reads the stores.
    fn load(&self) -> Result<TlsConfigs, CertificateError>;

    /// Checks that a listener's certificate `new` may replace `old` without a restart.
    fn check_change(
        &self,
        old: &LoadedCertificate,
        new: &LoadedCertificate,
    ) -> Result<(), CertificateError>;
}

/// The TLS configurations of a running controller. Their files are watched until this is dropped.
#[derive(Clone)]
pub(crate) struct WatchedStores {
    #[cfg_attr(
        not(feature = "key-stores"),
        allow(dead_code, reason = "it keeps the thread running")
    )]
    watcher: Arc<Mutex<StoreWatcher>>,
}

#[allow(clippy::disallowed_methods)] // The thread has nothing else to wait for.
fn watch_stores(needed_watcher: impl Fn() -> Option<Arc<Mutex<StoreWatcher>>>, clock: Clock) {
    loop {
        thread::sleep(POLL_INTERVAL);
        let Some(watcher) = needed_watcher() else {
            return;
        };

        let result = watcher.lock().poll(clock.now().wall);
        match result {
            Ok(None) => {}
            Ok(Some(own)) => info!(
                target: CONNECTIONS, event = "certificates_reloaded",
                "the key or trust stores have changed; new connections use {own}"
            ),
            Err(error) => warn!(
                target: CONNECTIONS, event = "certificates_rejected",
                "the key or trust stores have changed, but the previous ones stay in use: {error}"
            ),
        }
    }
}

/// Notices changes of the stores by their [fingerprint](StoreSource::fingerprint).
#[derive(Debug)]
pub(crate) struct StoreWatcher {
    /// The source of the last load. Only SIGHUP reads the configuration file again.
    source: Arc<dyn StoreSource>,
    in_use: TlsConfigs,
    loaded: u64,
    /// The result of the previous poll.
    seen: u64,
    /// The stores whose error was reported.
    rejected: Option<u64>,
    /// Why the last SIGHUP has rejected the configuration.
    configuration_error: Option<String>,
}

impl StoreWatcher {
    /// `loaded` is the fingerprint from before the load of `in_use`, so that a change during the
    /// load is noticed later.
    fn new(source: Arc<dyn StoreSource>, loaded: u64, in_use: TlsConfigs) -> StoreWatcher {
        StoreWatcher {
            source,
            in_use,
            loaded,
            seen: loaded,
            rejected: None,
            configuration_error: None,
        }
    }

    fn load(source: Arc<dyn StoreSource>) -> Result<StoreWatcher, CertificateError> {
        let loaded = source.fingerprint();
        let in_use = source.load()?;
        Ok(StoreWatcher::new(source, loaded, in_use))
    }

    /// Starts the thread, if a listener uses TLS.
    pub(super) fn start(self, clock: Clock) -> io::Result<WatchedStores> {
        let has_tls = !self.in_use.listeners.is_empty();
        let watcher = Arc::new(Mutex::new(self));
        if has_tls {
            let watcher = Arc::downgrade(&watcher);
            let thread = thread::Builder::new().name("certificates".into());
            thread.spawn(move || watch_stores(|| watcher.upgrade(), clock))?;
        }
        Ok(WatchedStores { watcher })
    }

    /// Starts a thread that ends when nobody else uses the client's or the only listener's
    /// configuration.
    fn start_detached(self) -> Result<(), CertificateError> {
        let watcher = Arc::new(Mutex::new(self));
        let needed_watcher = move || {
            let TlsConfigs { listeners, client, .. } = &watcher.lock().in_use;
            is_shared(listeners.first().map(|(_, tls)| tls), client.as_ref())
                .then(|| watcher.clone())
        };

        let thread = thread::Builder::new().name("certificates".into());
        let thread = thread.spawn(|| watch_stores(needed_watcher, Clock::new()));
        thread
            .map(drop)
            .map_err(|error| CertificateError::new(format!("cannot watch the stores: {error}")))
    }

    /// Reloads the stores if they have changed. Then it returns a description of the node's own
    /// certificates.
    ///
    /// # Errors
    /// Once for each content of the stores that cannot be used.
    fn poll(&mut self, now: WallTime) -> Result<Option<String>, CertificateError> {
        let source = self.source.clone().refreshed();
        let current = source.as_ref().map_or(0, |source| source.fingerprint());
        let is_settled = std::mem::replace(&mut self.seen, current) == current;
        if current == self.loaded {
            self.clear_rejection();
        }
        if current == self.loaded || !is_settled {
            return Ok(None);
        }

        let new = source.and_then(|source| self.load_checked(source, now));
        match new.and_then(|new| self.replace_with(new)) {
            Ok(()) => Ok(Some(describe_own_certificates(&self.in_use.certificates()))),
            Err(error) => {
                self.in_use.loaded().set_reload_error(Some(&error.message));
                let is_reported = self.rejected.replace(current) == Some(current);
                if is_reported { Ok(None) } else { Err(error) }
            }
        }
    }

    fn clear_rejection(&mut self) {
        self.rejected = None;
        self.in_use.loaded().set_reload_error(self.configuration_error.as_deref());
    }

    fn load_checked(
        &self,
        source: Arc<dyn StoreSource>,
        now: WallTime,
    ) -> Result<StoreWatcher, CertificateError> {
        let mut new = StoreWatcher::load(source)?;
        new.in_use.keep_static_settings(&self.in_use);

        let certificates = new.in_use.certificates();
        let in_use = self.in_use.certificates();
        check_validity(&certificates, &in_use, now)?;
        check_names(&new.in_use, &self.in_use, &*new.source)?;
        check_handshake(&new.in_use, &self.in_use)?;
        new.in_use.warn_of_trusted_leaves();
        Ok(new)
    }

    fn replace_with(&mut self, new: StoreWatcher) -> Result<(), CertificateError> {
        self.in_use.replace_with(&new.in_use)?;

        self.source = new.source;
        self.loaded = new.loaded;
        self.clear_rejection();
        Ok(())
    }
}

/// The TLS configurations that are reloaded together.
#[derive(Debug, Default)]
struct TlsConfigs {
    /// Those of the listeners, by name.
    listeners: Vec<(String, ServerTls)>,
    client: Option<ClientTls>,
    /// The host name to which other controllers connect.
    host: String,
}

impl TlsConfigs {
    /// Other controllers connect to the first listener, which uses TLS if there is a client.
    fn try_handshake(&self) -> Result<(), TlsError> {
        match (self.listeners.first(), &self.client) {
            (Some((_, server)), Some(client)) => server.try_handshake(client, &self.host),
            _ => Ok(()),
        }
    }

    fn warn_of_trusted_leaves(&self) {
        for (name, tls) in &self.listeners {
            if let Err(error) = tls.check_authorities() {
                warn!(target: CONNECTIONS, "on listener {name}, {error}");
            }
        }
    }

    /// Copies what only a restart changes. New mapping rules with the old `super.users` could lock
    /// out the other controllers, or make a client a super user.
    fn keep_static_settings(&mut self, in_use: &TlsConfigs) {
        self.host.clone_from(&in_use.host);
        for (name, tls) in &mut self.listeners {
            if let Some((_, old)) = in_use.listeners.iter().find(|(other, _)| other == name) {
                *tls = tls.clone().with_principal_mapping_of(old);
            }
        }
    }

    fn loaded(&self) -> LoadedCertificates {
        LoadedCertificates::new(self.listeners.clone(), self.client.clone())
    }

    fn certificates(&self) -> Vec<LoadedCertificate> {
        self.loaded().current()
    }

    fn replace_with(&self, new: &TlsConfigs) -> Result<(), CertificateError> {
        // Every check precedes the first reload, so that an error leaves all certificates
        // unchanged.
        let mut replacements = Vec::new();
        let is_new = |name: &String| !self.listeners.iter().any(|(other, _)| other == name);
        if let Some((name, _)) = new.listeners.iter().find(|(name, _)| is_new(name)) {
            return Err(CertificateError::new(format!(
                "listener {name} now uses TLS, which requires a restart"
            )));
        }
        for (name, tls) in &self.listeners {
            let found = new.listeners.iter().find(|(other, _)| other == name);
            let (_, new_tls) = found.ok_or_else(|| {
                CertificateError::new(format!(
                    "listener {name} no longer uses TLS, which requires a restart"
                ))
            })?;
            replacements.push((tls, new_tls));
        }

        match (&self.client, &new.client) {
            (Some(tls), Some(new_tls)) => tls.reload(new_tls),
            (None, None) => {}
            _ => {
                let reason =
                    "TLS between controllers was enabled or disabled, which requires a restart";
                return Err(CertificateError::new(reason));
            }
        }
        for (tls, new_tls) in &replacements {
            tls.reload(new_tls);
        }
        Ok(())
    }
}

/// Rejects certificates of a key store that peers would reject now. One that is in use already does
/// not prevent the reload of the others.
fn check_validity(
    new: &[LoadedCertificate],
    in_use: &[LoadedCertificate],
    now: WallTime,
) -> Result<(), CertificateError> {
    let new_keys = new.iter().filter(|certificate| {
        certificate.store == CertificateStore::Key && !in_use.contains(certificate)
    });
    for certificate in new_keys {
        if now > certificate.expires {
            return Err(CertificateError::new(format!(
                "the certificate {} with serial {} has expired",
                certificate.subject, certificate.serial
            )));
        }
        if now < certificate.valid_from {
            let seconds = (certificate.valid_from.0 - now.0) / 1000;
            return Err(CertificateError::new(format!(
                "the certificate {} with serial {} is not valid for another {seconds} s",
                certificate.subject, certificate.serial
            )));
        }
    }
    Ok(())
}

/// Rejects a change of identity. A controller connects to other nodes with the key store of its
/// first listener.
fn check_names(
    new: &TlsConfigs,
    in_use: &TlsConfigs,
    source: &dyn StoreSource,
) -> Result<(), CertificateError> {
    // `replace_with` reports a listener that no longer uses TLS.
    let is_checked = |old: &LoadedCertificate| match &old.listener {
        Some(name) => new.listeners.iter().any(|(other, _)| other == name),
        None => in_use.listeners.is_empty(),
    };

    let certificates = new.certificates();
    for old in in_use.certificates().iter().filter(|old| old.is_leaf && is_checked(old)) {
        let new = certificates.iter().find(|new| new.is_leaf && new.listener == old.listener);
        let new = new.ok_or_else(|| CertificateError::new("the new certificate is malformed"))?;
        source.check_change(old, new)?;
    }
    Ok(())
}

/// Rejects stores that would break the connections between controllers.
///
/// The new certificate is tried against the new trust store only, so every step of a change of the
/// authority passes.
fn check_handshake(new: &TlsConfigs, in_use: &TlsConfigs) -> Result<(), CertificateError> {
    let Err(error) = new.try_handshake() else {
        return Ok(());
    };
    let message = format!("{HANDSHAKE_FAILS}: {error}");

    // Keeping stores that fail in the same way gains nothing.
    let is_known = in_use.try_handshake().is_err_and(|old| old.to_string() == error.to_string());
    if is_known {
        warn!(target: CONNECTIONS, "{message}");
        return Ok(());
    }
    Err(CertificateError::new(message))
}

fn describe_own_certificates(certificates: &[LoadedCertificate]) -> String {
    let own = certificates.iter().filter(|certificate| certificate.store == CertificateStore::Key);
    let mut own: Vec<_> = own
        .map(|certificate| format!("{} (serial {})", certificate.subject, certificate.serial))
        .collect();
    own.sort();
    own.dedup();
    own.join(", ")
}

#[cfg(all(test, feature = "key-stores"))]
mod tests;
