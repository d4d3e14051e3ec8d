//! Accepts the connections of a listener, within the quotas.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_node::events::ConnectionErrorKind;
use quorate_node::io::{AcceptedPeer, ConnId, NodeInput};
use tokio::net::TcpListener;

use crate::connection::{
    ConnectionContext, ConnectionOrigin, ConnectionStream, FlowControl, set_nodelay,
};
use crate::connection_quotas::{ConnectionPermit, TooManyFromIp};
use crate::tls::Handshakes;

/// The pause after a failed `accept`, for example without free file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

pub(crate) struct Acceptor {
    pub(crate) context: ConnectionContext,
    /// The index of the listener.
    pub(crate) listener_index: usize,
    pub(crate) listener_name: String,
    /// The TLS handshakes of its connections, if the listener uses TLS.
    pub(crate) tls: Option<Handshakes>,
    /// Whether clients have to authenticate with SASL.
    pub(crate) requires_sasl: bool,
}

/// An accepted connection that is not reported to the node yet.
pub(crate) struct PendingConnection {
    pub(crate) origin: ConnectionOrigin,
    pub(crate) permit: ConnectionPermit,
}

impl Acceptor {
    /// Accepts connections until the node stops.
    pub(crate) async fn run(self: Arc<Self>, socket: TcpListener) {
        let stopping = self.context.shutdown.stop_token.clone();
        let accepting = async {
            loop {
                self.accept(&socket).await;
            }
        };
        stopping.run_until_cancelled(accepting).await;
    }

    async fn accept(self: &Arc<Self>, socket: &TcpListener) {
        let (stream, address) = match socket.accept().await {
            Ok((stream, address)) => (stream, address.ip().to_canonical()),
            Err(error) => {
                let what = format!("connections on {} cannot be accepted", self.listener_name);
                self.context.warn_at_intervals(what, &error);
                return tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        };
        set_nodelay(&stream);

        let origin = ConnectionOrigin { listener: self.listener_name.clone(), address };
        let report = |what: &str| {
            let event = origin.error_event(ConnectionErrorKind::TooManyConnections, what);
            self.context.report_event(event);
        };
        let acquired = self.context.quotas.acquire_permit(self.listener_index, address, report);
        let permit = match acquired.await {
            Ok(permit) => permit,
            Err(TooManyFromIp(max)) => {
                return report(&format!(
                    "closed: its address has {max} connections, as many as max.connections.per.ip allows"
                ));
            }
        };

        let pending = PendingConnection { origin, permit };
        match &self.tls {
            None => self.open_connection(pending, ConnectionStream::Plain(stream), None),
            Some(tls) => tls.begin_handshake(self.clone(), pending, stream),
        }
    }

    /// Reports a connection to the node and starts its task. `subject` is that of the client's
    /// certificate.
    pub(crate) fn open_connection(
        &self,
        pending: PendingConnection,
        stream: ConnectionStream,
        subject: Option<String>,
    ) {
        let PendingConnection { origin, permit } = pending;
        let id = self.context.next_connection_id.fetch_add(1, Ordering::Relaxed);
        let conn = ConnId::Accepted(id);
        let peer = AcceptedPeer {
            address: match origin.address {
                IpAddr::V4(ip) => ip.octets().to_vec(),
                IpAddr::V6(ip) => ip.octets().to_vec(),
            },
            listener_index: self.listener_index,
            certificate_subject: subject,
        };

        let flow = FlowControl::new(
            self.context.clock,
            &self.context.limits,
            self.context.shared_request_permits.clone(),
            permit,
            self.requires_sasl,
        );

        let accepted = Some((origin, Arc::new(flow)));
        let input = NodeInput::Accepted { conn, peer };
        self.context.open_connection(conn, stream, input, accepted);
    }
}
