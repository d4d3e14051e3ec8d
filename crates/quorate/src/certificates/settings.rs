//! Key and trust stores that Kafka's settings name.

use std::sync::Arc;

use quorate_node::certificates::LoadedCertificate;
use quorate_runtime::Clock;
use quorate_runtime::tls::{ClientTls, ServerTls};
use quorate_types::WallTime;

use super::{CertificateError, StoreSource, StoreWatcher, TlsConfigs};
use crate::RunningController;
use crate::nodes::run_blocking;
use crate::settings::listeners::ListenerSettings;
use crate::settings::tls_settings::{read_client_tls, read_server_tls};
use crate::settings::{
    ControllerSettings, ProcessRoles, SecuritySettings, Settings, SettingsError,
};

impl RunningController {
    /// Reads the settings again with `load_settings`, and reloads all certificates that they name.
    /// Returns how many listeners use TLS. This method needs the features `properties` and `tls`.
    ///
    /// The `quorate` binary calls this method after SIGHUP. No call is needed if only the contents
    /// of the stores change. On a combined node, the method reloads the controller's certificates,
    /// and not the broker's.
    ///
    /// # Errors
    /// If the settings or a store are invalid, or the controller has no stores in files. No
    /// certificate is replaced in that case.
    pub async fn reload_certificates(
        &self,
        load_settings: impl FnOnce() -> Result<Settings, SettingsError> + Send + 'static,
    ) -> Result<usize, CertificateError> {
        let Some(stores) = self.stores.clone() else {
            return Err(CertificateError::new("the controller has not read its stores from files"));
        };
        let reload = move || {
            let settings = load_settings();
            let mut watcher = stores.watcher.lock();
            watcher.reload_configuration(settings, Clock::new().now().wall)?;
            Ok(watcher.in_use.listeners.len())
        };
        run_blocking(reload).await.map_err(CertificateError::new)?
    }
}

impl From<SettingsError> for CertificateError {
    fn from(error: SettingsError) -> CertificateError {
        CertificateError::new(error)
    }
}

#[derive(Debug)]
struct SettingsSource {
    settings: Settings,
    user: StoreUser,
}

/// Whose stores the settings name.
#[derive(Debug, Clone)]
enum StoreUser {
    /// All listeners of a controller, and its connections to its peers.
    Controller(ProcessRoles),
    /// One listener of a broker.
    Listener(ListenerSettings),
    /// Outgoing connections.
    Client,
}

/// Reads the TLS settings of outgoing connections, and reloads their stores when they change.
pub(crate) fn watch_client_tls(settings: &Settings) -> Result<ClientTls, SettingsError> {
    let loaded = settings.tls_fingerprint();
    let tls = read_client_tls(settings)?;
    let in_use = TlsConfigs { client: Some(tls.clone()), ..TlsConfigs::default() };
    watch(settings, StoreUser::Client, loaded, in_use).map(|()| tls)
}

/// The same for a listener of a broker.
pub(crate) fn watch_server_tls(
    settings: &Settings,
    listener: &ListenerSettings,
) -> Result<ServerTls, SettingsError> {
    let loaded = settings.tls_fingerprint();
    let tls = read_server_tls(settings, listener)?;
    let listeners = vec![(listener.endpoint.name.clone(), tls.clone())];
    let in_use = TlsConfigs { listeners, ..TlsConfigs::default() };
    watch(settings, StoreUser::Listener(listener.clone()), loaded, in_use).map(|()| tls)
}

fn watch(
    settings: &Settings,
    user: StoreUser,
    loaded: u64,
    in_use: TlsConfigs,
) -> Result<(), SettingsError> {
    let source = Arc::new(SettingsSource { settings: settings.clone(), user });
    let started = StoreWatcher::new(source, loaded, in_use).start_detached();
    started.map_err(|error| SettingsError::new(error.message))
}

impl StoreSource for SettingsSource {
    fn refreshed(self: Arc<Self>) -> Result<Arc<dyn StoreSource>, CertificateError> {
        let settings = self.settings.with_current_tls_references()?;
        Ok(Arc::new(SettingsSource { settings, user: self.user.clone() }))
    }

    fn fingerprint(&self) -> u64 {
        self.settings.tls_fingerprint()
    }

    fn roles(&self) -> ProcessRoles {
        match self.user {
            StoreUser::Controller(roles) => roles,
            _ => ProcessRoles::Broker,
        }
    }

    fn load(&self) -> Result<TlsConfigs, CertificateError> {
        let controller = match &self.user {
            StoreUser::Controller(roles) => ControllerSettings::with_roles(&self.settings, *roles)?,
            StoreUser::Listener(listener) => {
                let tls = read_server_tls(&self.settings, listener)?;
                let listeners = vec![(listener.endpoint.name.clone(), tls)];
                return Ok(TlsConfigs { listeners, ..TlsConfigs::default() });
            }
            StoreUser::Client => {
                let client = Some(read_client_tls(&self.settings)?);
                return Ok(TlsConfigs { client, ..TlsConfigs::default() });
            }
        };

        // SASL is not reloaded, so a JAAS file that has been removed must not prevent a renewal.
        let mut listeners = Vec::new();
        for listener in controller.listeners.iter().filter(|listener| listener.protocol.has_tls()) {
            let tls = read_server_tls(&self.settings, listener)?;
            listeners.push((listener.endpoint.name.clone(), tls));
        }
        let client = self.settings.client_tls(&controller.listeners[0])?;
        Ok(TlsConfigs { listeners, client, host: controller.host_for_peers().to_owned() })
    }

    fn check_change(
        &self,
        old: &LoadedCertificate,
        new: &LoadedCertificate,
    ) -> Result<(), CertificateError> {
        Ok(self.settings.check_certificate_change(old, new)?)
    }
}

impl StoreWatcher {
    /// Reads the security settings of a controller. The watcher reloads the stores in them.
    pub(crate) fn from_settings(
        settings: &Settings,
        controller: &ControllerSettings,
        roles: ProcessRoles,
    ) -> Result<(SecuritySettings, StoreWatcher), SettingsError> {
        let source = Arc::new(SettingsSource {
            settings: settings.clone(),
            user: StoreUser::Controller(roles),
        });
        let loaded = source.fingerprint();
        let security = SecuritySettings::new(settings, controller)?;

        let watcher = StoreWatcher::new(source, loaded, TlsConfigs::new(controller, &security));
        Ok((security, watcher))
    }

    /// Reloads the stores of settings that were read again.
    pub(super) fn reload_configuration(
        &mut self,
        settings: Result<Settings, SettingsError>,
        now: WallTime,
    ) -> Result<(), CertificateError> {
        // This error can quote any line of the file, so it is only logged.
        let settings = settings.inspect_err(|_| {
            self.reject_configuration("the configuration is invalid, see the log")
        })?;

        // A restart would read all security settings, so the health has to report an error in any
        // of them.
        let roles = self.source.roles();
        ControllerSettings::with_roles(&settings, roles)
            .and_then(|controller| SecuritySettings::new(&settings, &controller))
            .inspect_err(|error| self.reject_configuration(&error.to_string()))?;

        let source = Arc::new(SettingsSource { settings, user: StoreUser::Controller(roles) });
        let new = self
            .load_checked(source, now)
            .inspect_err(|error| self.reject_configuration(&error.message))?;

        // The remaining errors ask for a restart, so the health must not advise against it.
        self.configuration_error = None;
        self.replace_with(new)
    }

    fn reject_configuration(&mut self, reason: &str) {
        self.configuration_error = Some(format!("{reason}; correct that, and send SIGHUP again"));
        self.in_use.loaded().set_reload_error(self.configuration_error.as_deref());
    }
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
            client: security.outgoing.tls().cloned(),
            host: controller.host_for_peers().to_owned(),
        }
    }
}
