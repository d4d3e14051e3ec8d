//! Lists the certificates that a node uses now.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_node::certificates::{CertificateStatus, LoadedCertificate};
use quorate_node::metrics::{CERTIFICATE_METRICS, PrometheusText, write_metrics};

use crate::tls::{ClientTls, ServerTls};

/// The certificates of a node's listeners and of its connections to other nodes. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct LoadedCertificates {
    listeners: Arc<Mutex<Vec<(String, ServerTls)>>>,
    outbound: Option<ClientTls>,
}

impl LoadedCertificates {
    /// The certificates of listeners with these names, and of the connections to other nodes.
    pub fn new(
        listeners: Vec<(String, ServerTls)>,
        outbound: Option<ClientTls>,
    ) -> LoadedCertificates {
        LoadedCertificates { listeners: Arc::new(Mutex::new(listeners)), outbound }
    }

    /// The certificates that new connections use, also after a reload. The call reads no file.
    ///
    /// The certificates are sorted, and no two have the same listener, store, subject and serial
    /// number.
    pub fn current(&self) -> Vec<LoadedCertificate> {
        let mut all = self.outbound.as_ref().map(ClientTls::certificates).unwrap_or_default();
        for (name, tls) in self.listeners.lock().iter() {
            let named =
                |certificate| LoadedCertificate { listener: Some(name.clone()), ..certificate };
            all.extend(tls.certificates().into_iter().map(named));
        }

        all.sort();
        all.dedup_by(|a, b| {
            (&a.listener, a.store, &a.subject, &a.serial)
                == (&b.listener, b.store, &b.subject, &b.serial)
        });
        all
    }

    /// The [current](Self::current) certificates, and the
    /// [error of their files](Self::set_reload_error).
    pub fn status(&self) -> CertificateStatus {
        let loaded = self.current();
        let listeners = self.listeners.lock();
        let reload_error = listeners.iter().find_map(|(_, tls)| tls.reload_error().lock().clone());
        CertificateStatus { loaded, reload_error }
    }

    /// Sets or clears the reason why changed stores are rejected. Every node that uses one of these
    /// listeners' configurations reports the reason in its health and its metrics, so the reason
    /// must not contain a secret.
    pub fn set_reload_error(&self, error: Option<&str>) {
        for (_, tls) in self.listeners.lock().iter() {
            *tls.reload_error().lock() = error.map(str::to_owned);
        }
    }

    /// The [status](Self::status) in Prometheus' text format. It is empty without TLS.
    pub fn prometheus_text(&self) -> String {
        let mut text = PrometheusText::default();
        write_metrics(&mut text, CERTIFICATE_METRICS, &self.status());
        text.into()
    }

    pub(crate) fn add_listener(&self, name: &str, tls: Option<&ServerTls>) {
        self.listeners.lock().extend(tls.map(|tls| (name.to_owned(), tls.clone())));
    }
}
