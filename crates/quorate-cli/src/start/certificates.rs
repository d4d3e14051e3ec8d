//! Reloads certificates and private keys when their files change, and after SIGHUP.
//!
//! 1. A thread reads the stores once a second. It compares their contents, because times and notifications miss the
//!    replacement of a symbolic link, by which Kubernetes updates a secret.
//! 2. A change is loaded when two reads in a row agree. A file that is being written can be valid, and lack
//!    certificates.
//! 3. All stores are replaced, or none. After an error the previous ones stay in use, and there is one warning. The
//!    load is repeated, because a certificate can become valid later.
//! 4. While the stores are rejected, the node's health and metrics say so, because a restart would read them. If
//!    SIGHUP has found them, that lasts until one succeeds: the thread watches only the stores of the previous settings.
//!
//! Open connections are not affected.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use parking_lot::Mutex;
use quorate::node::certificates::{CertificateStore, LoadedCertificate};
use quorate::runtime::tls::{ClientTls, ServerTls};
use quorate::runtime::{Clock, LoadedCertificates};
use quorate::settings::{ControllerSettings, SecuritySettings, Settings};
use quorate::types::WallTime;
use tracing::{info, warn};

use super::Start;
use super::loggers::CONNECTIONS;
use crate::output::error_with_causes;

/// How often the stores are read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The TLS configurations in use. Their files are watched until this is dropped.
pub struct ReloadableCertificates {
    watcher: Arc<Mutex<StoreWatcher>>,
    clock: Clock,
}

impl ReloadableCertificates {
    /// Reads the security settings of a controller, and starts to watch its stores.
    pub fn load(
        settings: &Settings,
        controller: &ControllerSettings,
    ) -> anyhow::Result<(SecuritySettings, ReloadableCertificates)> {
        let (security, watcher) = StoreWatcher::load(settings, controller)?;
        let has_tls = !watcher.in_use.listeners.is_empty();
        let (watcher, clock) = (Arc::new(Mutex::new(watcher)), Clock::new());

        if has_tls {
            let watcher = Arc::downgrade(&watcher);
            thread::Builder::new()
                .name("certificates".into())
                .spawn(move || watch_stores(&watcher, clock))
                .context("cannot start a thread")?;
        }
        Ok((security, ReloadableCertificates { watcher, clock }))
    }

    /// Reads the configuration again, and reloads all certificates. Returns how many listeners use TLS.
    ///
    /// # Errors
    /// If one of them is invalid. Then none is replaced.
    pub fn reload_certificates(&self, start: &Start) -> anyhow::Result<usize> {
        let settings = start.load_settings();
        let mut watcher = self.watcher.lock();
        watcher.reload_configuration(settings, self.clock.now().wall)?;
        Ok(watcher.in_use.listeners.len())
    }
}

#[allow(clippy::disallowed_methods)] // The thread has nothing else to wait for.
fn watch_stores(watcher: &Weak<Mutex<StoreWatcher>>, clock: Clock) {
    loop {
        thread::sleep(POLL_INTERVAL);
        let Some(watcher) = watcher.upgrade() else {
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
                "the key or trust stores have changed, but the previous ones stay in use: {}",
                error_with_causes(&error)
            ),
        }
    }
}

/// Notices changes of the stores by their [fingerprint](Settings::tls_fingerprint).
struct StoreWatcher {
    /// The settings of the last load. Only SIGHUP reads the configuration file again.
    settings: Settings,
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
    fn load(
        settings: &Settings,
        controller: &ControllerSettings,
    ) -> anyhow::Result<(SecuritySettings, StoreWatcher)> {
        // The fingerprint comes first, so that a change during the load is noticed later.
        let loaded = settings.tls_fingerprint();
        let security = SecuritySettings::new(settings, controller)?;

        let in_use = TlsConfigs::new(controller, &security);
        let settings = settings.clone();
        Ok((
            security,
            StoreWatcher {
                settings,
                in_use,
                loaded,
                seen: loaded,
                rejected: None,
                configuration_error: None,
            },
        ))
    }

    /// Reloads the stores if they have changed. Then it returns a description of the node's own certificates.
    ///
    /// # Errors
    /// Once for each content of the stores that cannot be used.
    fn poll(&mut self, now: WallTime) -> anyhow::Result<Option<String>> {
        let settings = self.settings.with_current_tls_references();
        let current = settings.as_ref().map_or(0, Settings::tls_fingerprint);
        let is_settled = std::mem::replace(&mut self.seen, current) == current;
        if current == self.loaded {
            self.clear_rejection();
        }
        if current == self.loaded || !is_settled {
            return Ok(None);
        }

        let new = settings.map_err(anyhow::Error::from).and_then(|it| self.load_checked(&it, now));
        match new.and_then(|new| self.replace_with(new)) {
            Ok(()) => Ok(Some(describe_own_certificates(&self.in_use.certificates()))),
            Err(error) => {
                self.in_use.loaded().set_reload_error(Some(&error_with_causes(&error)));
                let is_reported = self.rejected.replace(current) == Some(current);
                if is_reported { Ok(None) } else { Err(error) }
            }
        }
    }

    fn clear_rejection(&mut self) {
        self.rejected = None;
        self.in_use.loaded().set_reload_error(self.configuration_error.as_deref());
    }

    /// Reloads the stores of the settings that SIGHUP has read.
    fn reload_configuration(
        &mut self,
        settings: anyhow::Result<Settings>,
        now: WallTime,
    ) -> anyhow::Result<()> {
        // This error can quote any line of the file, so it is only logged.
        let settings = settings.inspect_err(|_| {
            self.reject_configuration("the configuration is invalid, see the log")
        })?;
        let new = self
            .load_checked(&settings, now)
            .inspect_err(|error| self.reject_configuration(&error_with_causes(error)))?;

        // The remaining errors ask for a restart, so the health must not advise against it.
        self.configuration_error = None;
        self.replace_with(new)
    }

    fn reject_configuration(&mut self, reason: &str) {
        self.configuration_error = Some(format!("{reason}; correct that, and send SIGHUP again"));
        self.in_use.loaded().set_reload_error(self.configuration_error.as_deref());
    }

    fn load_checked(&self, settings: &Settings, now: WallTime) -> anyhow::Result<StoreWatcher> {
        let (_, new) = StoreWatcher::load(settings, &ControllerSettings::new(settings)?)?;
        let (certificates, in_use) = (new.in_use.certificates(), self.in_use.certificates());
        check_validity(&certificates, &in_use, now)?;
        check_names(&certificates, &in_use, settings)?;
        Ok(new)
    }

    fn replace_with(&mut self, new: StoreWatcher) -> anyhow::Result<()> {
        self.in_use.replace_with(&new.in_use)?;

        (self.settings, self.loaded) = (new.settings, new.loaded);
        self.clear_rejection();
        Ok(())
    }
}

/// The TLS configurations of a controller.
struct TlsConfigs {
    /// Those of the listeners, by name.
    listeners: Vec<(String, ServerTls)>,
    client: Option<ClientTls>,
}

impl TlsConfigs {
    fn new(controller: &ControllerSettings, security: &SecuritySettings) -> TlsConfigs {
        let listeners = controller.listeners.iter().zip(&security.listeners);
        TlsConfigs {
            listeners: listeners
                .filter_map(|(listener, security)| {
                    Some((listener.endpoint.name.clone(), security.tls.clone()?))
                })
                .collect(),
            client: security.outgoing.tls.clone(),
        }
    }

    fn loaded(&self) -> LoadedCertificates {
        LoadedCertificates::new(self.listeners.clone(), self.client.clone())
    }

    fn certificates(&self) -> Vec<LoadedCertificate> {
        self.loaded().current()
    }

    fn replace_with(&self, new: &TlsConfigs) -> anyhow::Result<()> {
        // Every check precedes the first reload, so that an error leaves all certificates unchanged.
        let mut replacements = Vec::new();
        let is_new = |name: &String| !self.listeners.iter().any(|(it, _)| it == name);
        if let Some((name, _)) = new.listeners.iter().find(|(name, _)| is_new(name)) {
            bail!("listener {name} now uses TLS, which requires a restart");
        }
        for (name, tls) in &self.listeners {
            let found = new.listeners.iter().find(|(it, _)| it == name);
            let (_, new_tls) = found.with_context(|| {
                format!("listener {name} no longer uses TLS, which requires a restart")
            })?;
            replacements.push((tls, new_tls));
        }

        match (&self.client, &new.client) {
            (Some(tls), Some(new_tls)) => tls.reload(new_tls),
            (None, None) => {}
            _ => bail!("TLS between controllers was enabled or disabled, which requires a restart"),
        }
        for (tls, new_tls) in &replacements {
            tls.reload(new_tls);
        }
        Ok(())
    }
}

/// Rejects certificates of a key store that peers would reject now. One that is in use already does not prevent the
/// reload of the others.
fn check_validity(
    new: &[LoadedCertificate],
    in_use: &[LoadedCertificate],
    now: WallTime,
) -> anyhow::Result<()> {
    for it in new.iter().filter(|it| it.store == CertificateStore::Key && !in_use.contains(it)) {
        if now > it.expires {
            bail!("the certificate {} with serial {} has expired", it.subject, it.serial);
        }
        if now < it.valid_from {
            let seconds = (it.valid_from.0 - now.0) / 1000;
            bail!(
                "the certificate {} with serial {} is not valid for another {seconds} s",
                it.subject,
                it.serial
            );
        }
    }
    Ok(())
}

/// Rejects a change of a listener's identity. Connections to other nodes use the key store of the first listener.
fn check_names(
    new: &[LoadedCertificate],
    in_use: &[LoadedCertificate],
    settings: &Settings,
) -> anyhow::Result<()> {
    for old in in_use.iter().filter(|it| it.is_leaf && it.listener.is_some()) {
        if let Some(new) = new.iter().find(|it| it.is_leaf && it.listener == old.listener) {
            settings.check_certificate_change(old, new)?;
        }
    }
    Ok(())
}

fn describe_own_certificates(certificates: &[LoadedCertificate]) -> String {
    let own = certificates.iter().filter(|it| it.store == CertificateStore::Key);
    let mut own: Vec<_> = own.map(|it| format!("{} (serial {})", it.subject, it.serial)).collect();
    own.sort();
    own.dedup();
    own.join(", ")
}

#[cfg(test)]
mod tests;
