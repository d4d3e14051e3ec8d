//! Connects to other nodes, probes listeners, and looks up host names.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quorate_client::{ConnectionConfig, Resolver, connect_tcp};
use quorate_node::io::{Address, ConnId, NodeInput, ProbeResult};
use quorate_sasl::Credentials;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use crate::connection::{ConnectionContext, ConnectionStream, set_nodelay};
use crate::host_monitor::{monitor_hosts, warn_of_lookup};
use crate::tls::{ClientTls, is_tls_error};
#[cfg(feature = "tls")]
use crate::tls::{KeyStore, TlsError, TlsOptions, trust_from_pem};

/// The maximum number of simultaneous lookups of host names that clients have sent. Each occupies a
/// thread until the system's resolver returns, which may be long after the timeout.
const MAX_DNS_LOOKUPS: usize = 8;

/// The timeout for the lookups of one request. Host names without a result count as unknown. A
/// silent name server delays each lookup by 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a probe waits for one IP address. Linux repeats a lost SYN after a second.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);

/// A probe tries at most this many IP addresses of a host.
const MAX_PROBED_ADDRESSES: usize = 4;

/// How connections to other nodes are encrypted and authenticated. The default is plaintext without
/// a login.
#[derive(Debug, Clone, Default)]
pub struct ClientSecurity {
    tls: Option<ClientTls>,
    credentials: Option<Credentials>,
}

impl ClientSecurity {
    /// Configures TLS from PEM texts. A server's certificate must be signed by `authority` and be
    /// valid for the server's host name. If the servers require a client certificate, pass the
    /// client's private key and certificates as `key`.
    ///
    /// # Errors
    /// If a text is invalid, or the key does not match its certificate.
    #[cfg(feature = "tls")]
    pub fn from_pem(authority: &[u8], key: Option<&[u8]>) -> Result<ClientSecurity, TlsError> {
        let trust = trust_from_pem(authority)?;
        let key = key.map(KeyStore::from_pem).transpose()?;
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

    /// The TLS configuration, if the connections are encrypted.
    pub fn tls(&self) -> Option<&ClientTls> {
        self.tls.as_ref()
    }

    /// The credentials, if the connections log in with SASL.
    pub fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// The configuration of a low-level client with this security.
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
    /// Clients choose the names of the other lookups, and must not delay the probes of brokers.
    probe_lookups: Arc<Semaphore>,
    host_monitor: Option<AbortHandle>,
}

impl Connector {
    pub(crate) fn new(context: ConnectionContext, tls: Option<ClientTls>) -> Connector {
        Connector {
            context,
            tls,
            dns_lookups: Arc::new(Semaphore::new(MAX_DNS_LOOKUPS)),
            probe_lookups: Arc::new(Semaphore::new(MAX_DNS_LOOKUPS)),
            host_monitor: None,
        }
    }

    /// Connects in the background and reports the outcome to the node.
    pub(crate) fn connect(&self, conn: ConnId, to: Address) {
        let this = self.clone();
        self.spawn_until_stopped(async move {
            let refused = match this.resolve_and_connect(&to).await {
                Ok(stream) => {
                    let connected = NodeInput::Connected { conn };
                    return this.context.open_connection(conn, stream, connected, None);
                }
                Err(error) => {
                    if is_tls_error(&error) {
                        let what = format!("TLS with {to} failed");
                        this.context.warn_at_intervals(what, &error);
                    }
                    error.kind() == io::ErrorKind::ConnectionRefused
                }
            };
            let failed = NodeInput::ConnectFailed { conn, refused };
            this.context.inbox.send_input(failed);
        });
    }

    async fn resolve_and_connect(&self, to: &Address) -> io::Result<ConnectionStream> {
        // The lookup may take longer than the connect timeout.
        let resolved = Resolver::global().resolve(&to.host).await;
        if let Some(problem) = Resolver::global().problem(&to.host) {
            warn_of_lookup(&self.context, &to.host, problem);
        }
        resolved?;

        tokio::time::timeout(self.context.limits.connect_timeout, self.connect_stream(to)).await?
    }

    async fn connect_stream(&self, to: &Address) -> io::Result<ConnectionStream> {
        let stream = connect_tcp(to).await?;
        set_nodelay(&stream);
        Ok(match &self.tls {
            Some(tls) => ConnectionStream::Encrypted(tls.connect(&to.host, stream).await?.0),
            None => ConnectionStream::Plain(stream),
        })
    }

    /// Monitors these hosts in the background, in place of the earlier ones.
    pub(crate) fn monitor_hosts(&mut self, mut hosts: BTreeSet<String>) {
        if let Some(earlier) = self.host_monitor.take() {
            earlier.abort();
        }

        hosts.retain(|host| host.parse::<IpAddr>().is_err());
        if !hosts.is_empty() {
            let monitor = monitor_hosts(self.context.clone(), hosts);
            self.host_monitor = Some(self.spawn_until_stopped(monitor));
        }
    }

    /// Probes a listener in the background and reports the result to the node.
    pub(crate) fn probe(&self, probe: u64, to: Address) {
        let this = self.clone();
        self.spawn_until_stopped(async move {
            let lookup =
                tokio::time::timeout(LOOKUP_TIMEOUT, Self::resolve(&this.probe_lookups, to.host))
                    .await;
            let result = probe_addresses(&lookup.unwrap_or_default(), to.port).await;
            this.context.inbox.send_input(NodeInput::Probed { probe, result });
        });
    }

    /// Looks up host names in the background and reports those with an address to the node.
    pub(crate) fn find_resolvable_hosts(&self, lookup: u64, hosts: BTreeSet<String>) {
        let this = self.clone();
        self.spawn_until_stopped(async move {
            let mut found = BTreeSet::new();
            let lookups = async {
                for host in hosts {
                    if !Self::resolve(&this.dns_lookups, host.clone()).await.is_empty() {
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

    /// The current IP addresses of a host; none if the lookup fails. A probe that an outdated
    /// address refuses would fence a live broker.
    async fn resolve(permits: &Arc<Semaphore>, host: String) -> Vec<IpAddr> {
        // An IP address must not wait behind slow lookups.
        if let Ok(address) = host.parse() {
            return vec![address];
        }
        let Ok(permit) = permits.clone().acquire_owned().await else {
            return Vec::new();
        };

        // A task of its own keeps the permit for as long as the lookup occupies its thread.
        let lookup = tokio::spawn(async move {
            let found = Resolver::global().resolve_current(&host).await;
            drop(permit);
            found
        });
        lookup.await.unwrap_or_default()
    }

    /// Runs a task until the node stops.
    fn spawn_until_stopped(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        let stopping = self.context.shutdown.stop_token.clone();
        self.context
            .runtime
            .spawn(async move { stopping.run_until_cancelled(task).await })
            .abort_handle()
    }
}

/// Connects to one address after the other until one accepts.
///
/// Nothing is sent, not even the start of TLS. Kafka logs every failed handshake, but no connection
/// that stays empty.
async fn probe_addresses(addresses: &[IpAddr], port: u16) -> ProbeResult {
    let mut refusals = 0;
    for ip in addresses.iter().take(MAX_PROBED_ADDRESSES) {
        let connecting = TcpStream::connect(SocketAddr::new(*ip, port));
        match tokio::time::timeout(PROBE_TIMEOUT, connecting).await {
            Ok(Ok(_)) => return ProbeResult::Accepted(Address::new(ip.to_string(), port)),
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => refusals += 1,
            _ => {}
        }
    }

    if refusals > 0 && refusals == addresses.len() {
        ProbeResult::Refused
    } else {
        ProbeResult::Failed
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::io::AsyncReadExt;
    use tokio::net::TcpSocket;

    use super::*;

    const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    #[tokio::test]
    async fn a_probe_sends_nothing_and_is_refused_only_if_all_addresses_refuse() {
        // A socket that is bound but does not listen refuses connections, and keeps its port from
        // other tests.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::new(LOOPBACK, 0)).unwrap();
        let port = socket.local_addr().unwrap().port();

        // TCP cannot connect to the broadcast address.
        let unreachable = IpAddr::V4(Ipv4Addr::BROADCAST);
        assert_eq!(probe_addresses(&[LOOPBACK], port).await, ProbeResult::Refused);
        assert_eq!(probe_addresses(&[LOOPBACK, unreachable], port).await, ProbeResult::Failed);
        assert_eq!(probe_addresses(&[], port).await, ProbeResult::Failed);

        let listener = socket.listen(1).unwrap();
        let accepted = ProbeResult::Accepted(Address::new("127.0.0.1", port));
        assert_eq!(probe_addresses(&[unreachable, LOOPBACK], port).await, accepted);
        let (mut connection, _) = listener.accept().await.unwrap();
        assert_eq!(connection.read(&mut [0]).await.unwrap(), 0);
    }
}
