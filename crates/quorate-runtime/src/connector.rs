//! Connects to other nodes, and looks up host names.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::ConnectionConfig;
use quorate_client::connect_tcp;
use quorate_node::io::{Address, ConnId, NodeInput};
use quorate_sasl::Credentials;
use tokio::net::lookup_host;
use tokio::sync::Semaphore;

use crate::connection::{ConnectionContext, ConnectionStream, set_nodelay};
use crate::tls::{ClientTls, is_tls_error};
#[cfg(feature = "tls")]
use crate::tls::{KeyStore, TlsError, TlsOptions, trust_from_pem};

/// The maximum number of simultaneous lookups of host names. Each occupies a thread until the
/// system's resolver returns, which may be long after the timeout.
const DNS_LOOKUPS_MAX: usize = 8;

/// The timeout for the lookups of one request. Host names without a result count as unknown.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// How connections to other nodes are encrypted and authenticated. By default they are neither.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ClientSecurity {
    /// The TLS configuration, if the nodes use TLS.
    pub tls: Option<ClientTls>,
    /// The credentials, if the nodes require SASL.
    pub credentials: Option<Credentials>,
}

impl ClientSecurity {
    /// TLS with servers whose certificates `authority` has signed for their host names. `key` has the client's private
    /// key and its certificates, if the servers require them. Both are PEM texts.
    ///
    /// # Errors
    /// If a text is invalid, or the key does not match its certificate.
    #[cfg(feature = "tls")]
    pub fn from_pem(authority: &[u8], key: Option<&[u8]>) -> Result<ClientSecurity, TlsError> {
        let (trust, key) = (trust_from_pem(authority)?, key.map(KeyStore::from_pem).transpose()?);
        let tls = ClientTls::new(key.as_ref(), Some(&trust), true, &TlsOptions::default())?;
        Ok(ClientSecurity::default().with_tls(tls))
    }

    /// Encrypts the connections.
    #[must_use]
    pub fn with_tls(self, tls: ClientTls) -> ClientSecurity {
        ClientSecurity { tls: Some(tls), ..self }
    }

    /// Logs in with SASL.
    #[must_use]
    pub fn with_credentials(self, credentials: Credentials) -> ClientSecurity {
        ClientSecurity { credentials: Some(credentials), ..self }
    }

    /// The configuration of a client with this security and the current certificates.
    pub fn connection_config(&self) -> ConnectionConfig {
        let mut config = ConnectionConfig::default();
        config.credentials = self.credentials.clone();
        #[cfg(feature = "tls")]
        {
            config.tls = self.tls.as_ref().map(ClientTls::client_config);
        }
        config
    }
}

#[derive(Clone)]
pub(crate) struct Connector {
    context: ConnectionContext,
    tls: Option<ClientTls>,
    dns_lookups: Arc<Semaphore>,
}

impl Connector {
    pub(crate) fn new(context: ConnectionContext, tls: Option<ClientTls>) -> Connector {
        Connector { context, tls, dns_lookups: Arc::new(Semaphore::new(DNS_LOOKUPS_MAX)) }
    }

    /// Connects in the background and reports the outcome to the node.
    pub(crate) fn connect(&self, conn: ConnId, to: Address) {
        let this = self.clone();
        self.spawn_until_stopped(async move {
            let connecting = this.connect_stream(&to);
            let timeout = this.context.limits.connect_timeout;
            let refused = match tokio::time::timeout(timeout, connecting).await {
                Ok(Ok(stream)) => {
                    let connected = NodeInput::Connected { conn };
                    return this.context.open_connection(conn, stream, connected, None);
                }
                Ok(Err(error)) => {
                    if is_tls_error(&error) {
                        let what = format!("TLS with {to} failed");
                        this.context.warn_at_intervals(what, &error);
                    }
                    error.kind() == io::ErrorKind::ConnectionRefused
                }
                Err(_elapsed) => false,
            };
            let failed = NodeInput::ConnectFailed { conn, refused };
            this.context.inbox.send_input(failed);
        });
    }

    async fn connect_stream(&self, to: &Address) -> io::Result<ConnectionStream> {
        let stream = connect_tcp(to).await?;
        set_nodelay(&stream);
        Ok(match &self.tls {
            Some(tls) => ConnectionStream::Encrypted(tls.connect(&to.host, stream).await?),
            None => ConnectionStream::Plain(stream),
        })
    }

    /// Looks up host names in the background and reports those with an address to the node.
    pub(crate) fn find_resolvable_hosts(&self, lookup: u64, hosts: BTreeSet<String>) {
        let this = self.clone();
        self.spawn_until_stopped(async move {
            let mut found = BTreeSet::new();
            let lookups = async {
                for host in hosts {
                    if this.host_has_address(host.clone()).await {
                        found.insert(host);
                    }
                }
            };
            // After a timeout the results so far are used.
            let _ = tokio::time::timeout(LOOKUP_TIMEOUT, lookups).await;
            let hosts = found;
            this.context.inbox.send_input(NodeInput::Resolved { lookup, hosts });
        });
    }

    async fn host_has_address(&self, host: String) -> bool {
        let Ok(permit) = self.dns_lookups.clone().acquire_owned().await else {
            return false;
        };
        // A task of its own keeps the permit for as long as the lookup occupies its thread.
        let lookup = tokio::spawn(async move {
            let found = lookup_host((host, 0)).await;
            drop(permit);
            found.is_ok_and(|mut addresses| addresses.next().is_some())
        });
        lookup.await.unwrap_or(false)
    }

    /// Runs a task until the node stops.
    fn spawn_until_stopped(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stopping = self.context.shutdown.stop_token.clone();
        self.context.runtime.spawn(async move { stopping.run_until_cancelled(task).await });
    }
}
