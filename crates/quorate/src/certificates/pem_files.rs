//! A key and an authority in PEM files, for mutual TLS on all listeners, or for a client.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_node::certificates::LoadedCertificate;
use quorate_runtime::tls::{
    ClientAuth, ClientTls, KeyStore, ServerTls, TlsError, TlsOptions, trust_from_pem,
};

use super::{CertificateError, HANDSHAKE_FAILS, StoreSource, StoreWatcher, TlsConfigs};
use crate::{ClientSecurity, ControllerSpec};

impl ControllerSpec {
    /// Uses mutual TLS on the listeners that the controller has now, and on its connections to the
    /// other controllers. `key` is a PEM file with a private key and its certificates, which must
    /// be valid for the controller's host name. `authority` is a PEM file with the certificates
    /// that have signed the certificates of all peers and clients. This method needs the feature
    /// `tls`.
    ///
    /// The controller reloads the files when they change. The previous certificates stay in use if
    /// the new certificate is not valid now, has another subject, lacks a name, or fails a
    /// handshake of the controller with itself.
    ///
    /// # Errors
    /// If a file cannot be read, the key does not belong to the certificate, or a listener cannot
    /// present the certificate.
    pub fn with_tls_files(
        mut self,
        key: impl Into<PathBuf>,
        authority: impl Into<PathBuf>,
    ) -> Result<ControllerSpec, CertificateError> {
        let key = key.into();
        let listeners =
            self.listeners.iter().map(|listener| listener.endpoint.name.clone()).collect();
        let host = self
            .listeners
            .first()
            .map(|listener| listener.endpoint.host.clone())
            .unwrap_or_default();
        let files = Arc::new(PemFiles {
            key: Some(key.clone()),
            authority: authority.into(),
            listeners,
            host,
        });
        let watcher = StoreWatcher::load(files)?;
        if let Err(error) = watcher.in_use.try_handshake() {
            tracing::warn!("{}: {HANDSHAKE_FAILS}: {error}", key.display());
        }
        watcher.in_use.warn_of_trusted_leaves();

        for (listener, (_, tls)) in self.listeners.iter_mut().zip(&watcher.in_use.listeners) {
            listener.security.tls = Some(tls.clone());
        }
        if let Some(tls) = &watcher.in_use.client {
            self.client_security = self.client_security.with_tls(tls.clone());
        }
        self.store_watcher = Some(watcher);
        Ok(self)
    }
}

/// Configures TLS for a data node, a worker, a router or any other client, as
/// [`ClientSecurity::from_pem`] does, but from files. The files are reloaded when they change, and
/// each new connection uses the current certificates.
///
/// The previous certificates stay in use if the new certificate is not valid now, has another
/// subject, or lacks a name.
///
/// # Errors
/// If a file cannot be read, or the key does not belong to the certificate.
pub fn watch_pem_files(
    authority: impl Into<PathBuf>,
    key: Option<&Path>,
) -> Result<ClientSecurity, CertificateError> {
    let watcher = StoreWatcher::load(Arc::new(PemFiles::for_client(authority.into(), key)))?;
    let tls = watcher.in_use.client.clone();
    watcher.start_detached()?;
    Ok(tls.into_iter().fold(ClientSecurity::default(), ClientSecurity::with_tls))
}

#[derive(Debug)]
pub(super) struct PemFiles {
    key: Option<PathBuf>,
    authority: PathBuf,
    listeners: Vec<String>,
    host: String,
}

impl PemFiles {
    pub(super) fn for_client(authority: PathBuf, key: Option<&Path>) -> PemFiles {
        PemFiles { key: key.map(Into::into), authority, listeners: Vec::new(), host: String::new() }
    }

    fn key_error(&self, problem: impl std::fmt::Display) -> CertificateError {
        file_error(self.key.as_ref().unwrap_or(&self.authority), problem)
    }
}

impl StoreSource for PemFiles {
    fn refreshed(self: Arc<Self>) -> Result<Arc<dyn StoreSource>, CertificateError> {
        Ok(self)
    }

    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        // A pipe can be read only once.
        for path in self.key.iter().chain([&self.authority]).filter(|path| path.is_file()) {
            fs::read(path).ok().hash(&mut hasher);
        }
        hasher.finish()
    }

    fn load(&self) -> Result<TlsConfigs, CertificateError> {
        let key = self.key.as_ref().map(|key| read_pem(key, KeyStore::from_pem)).transpose()?;
        let trust = read_pem(&self.authority, trust_from_pem)?;

        let options = TlsOptions::default();
        let mut listeners = Vec::new();
        if let Some(key) = key.as_ref().filter(|_| !self.listeners.is_empty()) {
            let server = ServerTls::new(key, Some(&trust), ClientAuth::Required, &options);
            let server = server.map_err(|error| self.key_error(error))?;
            listeners.extend(self.listeners.iter().map(|name| (name.clone(), server.clone())));
        }
        let client = ClientTls::new(key.as_ref(), Some(&trust), true, &options);
        let client = client.map_err(|error| self.key_error(error))?;
        Ok(TlsConfigs { listeners, client: Some(client), host: self.host.clone() })
    }

    /// Peers would reject another identity only at their next connection, which is often the next
    /// election (KIP-978).
    fn check_change(
        &self,
        old: &LoadedCertificate,
        new: &LoadedCertificate,
    ) -> Result<(), CertificateError> {
        let has_names =
            old.alternative_names.iter().all(|name| new.alternative_names.contains(name));
        if new.subject != old.subject || !has_names {
            let problem =
                "the new certificate has another subject or lacks a name, which requires a restart";
            return Err(self.key_error(problem));
        }
        Ok(())
    }
}

fn read_pem<T>(
    path: &Path,
    parse: impl Fn(&[u8]) -> Result<T, TlsError>,
) -> Result<T, CertificateError> {
    let text = fs::read(path).map_err(|error| file_error(path, error))?;
    parse(&text).map_err(|error| file_error(path, error))
}

fn file_error(path: &Path, problem: impl std::fmt::Display) -> CertificateError {
    CertificateError::new(format!("{}: {problem}", path.display()))
}
