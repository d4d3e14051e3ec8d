//! Reloads certificates and private keys after SIGHUP, so they can be replaced before they expire.
//!
//! Open connections are not affected. After an error, the previous certificates stay in use.

use anyhow::{Context, bail};
use quorate::runtime::tls::{ClientTls, ServerTls};
use quorate::settings::{ControllerSettings, SecuritySettings};

use super::Start;

/// The TLS configurations in use.
pub struct ReloadableCertificates {
    /// Those of the listeners, by name.
    listeners: Vec<(String, ServerTls)>,
    client: Option<ClientTls>,
}

impl ReloadableCertificates {
    /// The TLS configurations of a controller.
    pub fn new(
        controller: &ControllerSettings,
        security: &SecuritySettings,
    ) -> ReloadableCertificates {
        let listeners = controller.listeners.iter().zip(&security.listeners);
        ReloadableCertificates {
            listeners: listeners
                .filter_map(|(listener, security)| {
                    Some((listener.endpoint.name.clone(), security.tls.clone()?))
                })
                .collect(),
            client: security.outgoing.tls.clone(),
        }
    }

    /// Reloads all certificates. Returns how many listeners use TLS.
    ///
    /// # Errors
    /// If one of them is invalid. Then none is replaced.
    pub fn reload_certificates(&self, start: &Start) -> anyhow::Result<usize> {
        let settings = start.load_settings()?;
        let controller = ControllerSettings::new(&settings)?;
        let new = ReloadableCertificates::new(
            &controller,
            &SecuritySettings::new(&settings, &controller)?,
        );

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
        Ok(replacements.len())
    }
}
