//! The connections between the nodes of a store: who may open one, and when one ends.
//!
//! With TLS, both sides require the ACL of the node that the other side claims to be, also if this
//! node has no authorizer. A fetch can commit entries, and a response can remove them. The check is
//! repeated every second, so a deleted ACL ends the connection.
//!
//! Each side sends a frame at least every second, and closes after three silent seconds. Fetches
//! wait without a timeout, so a half-open connection would otherwise stop a partition for ever.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_metadata::MetadataImage;
use quorate_metadata::authorizer::{
    AuthorizerConfig, BROKER_RESOURCE_PREFIX, ClientAuthorizer, Principal,
};
use quorate_runtime::tls::ClientTls;
use quorate_runtime::{FrameReader, FrameWriter, PeerStream};
use quorate_store::{BackupHello, Hello, MAX_MESSAGE_BYTES, Peer, PeerMessage};
use quorate_types::{Address, NodeId};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::backup::BackupServer;
use super::event_loop::Event;
use super::{PEERS_LABEL, Store};
use crate::BrokerHandle;

const PING_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const MAX_SILENCE: Duration = Duration::from_secs(3);

/// A stranger can hold only this much: so many connections, each with a frame of this size, for
/// [`MAX_SILENCE`]. A further connection replaces the oldest one.
const MAX_HANDSHAKES: usize = 64;
pub(super) const MAX_HELLO_BYTES: usize = 1024;

/// Handshakes share the thread with the commits, so their rate is limited.
const ACCEPT_PAUSE: Duration = Duration::from_millis(2);

/// A peer that requests more than it reads is disconnected at this size.
const MAX_UNSENT_BYTES: usize = 256 << 20;
const FRAME_OVERHEAD: usize = 128;

/// The sending side of an open connection. Dropping it closes the connection.
pub(super) struct Connection {
    pub number: u64,
    /// The frames of in-sync replicas, and those of copies.
    queues: [UnboundedSender<Bytes>; 2],
    unsent_bytes: Arc<AtomicUsize>,
    closer: oneshot::Sender<io::Error>,
}

impl Connection {
    pub(super) fn send(&self, frame: Bytes, is_copy: bool) -> io::Result<()> {
        let bytes = FRAME_OVERHEAD + frame.len();
        if self.unsent_bytes.fetch_add(bytes, Ordering::Relaxed) > MAX_UNSENT_BYTES {
            return Err(io::Error::other("the peer does not read what it has requested"));
        }

        // If the connection has ended, its event is on the way.
        let _ = self.queues[usize::from(is_copy)].send(frame);
        Ok(())
    }

    pub(super) fn close(self, reason: io::Error) {
        let _ = self.closer.send(reason);
    }
}

/// Opens and accepts the connections of one node.
pub(super) struct Connections {
    pub broker: BrokerHandle,
    pub events: UnboundedSender<Event>,
    tls: Option<ClientTls>,
    authorizer: AuthorizerConfig,
    has_states: bool,
    count: AtomicU64,
    backups: BackupServer,
}

/// Who has opened a connection.
enum Caller {
    Follower(NodeId),
    Backup(BackupHello, OwnedSemaphorePermit),
}

impl Connections {
    pub(super) fn new(
        store: &Store,
        tls: Option<ClientTls>,
        authorizer: AuthorizerConfig,
        has_states: bool,
    ) -> Connections {
        let (broker, events) = (store.broker.clone(), store.events.clone());
        let backups =
            BackupServer::new(store.clone(), tls.is_some().then(|| authorizer.clone()), has_states);
        Connections {
            broker,
            events,
            tls,
            authorizer,
            has_states,
            count: AtomicU64::new(0),
            backups,
        }
    }

    /// Accepts followers until the future is dropped.
    pub(super) async fn accept(self: &Arc<Self>, socket: TcpListener) {
        let mut handshakes: VecDeque<JoinHandle<()>> = VecDeque::new();
        loop {
            match socket.accept().await {
                Ok((stream, _)) => handshakes.push_back(tokio::spawn(self.clone().admit(stream))),
                Err(error) => self.broker.log_connection(format!("cannot accept a node: {error}")),
            }

            handshakes.retain(|handshake| !handshake.is_finished());
            if handshakes.len() > MAX_HANDSHAKES {
                handshakes.pop_front().iter().for_each(JoinHandle::abort);
            }
            sleep(ACCEPT_PAUSE).await;
        }
    }

    async fn admit(self: Arc<Self>, socket: TcpStream) {
        let from = socket.peer_addr().map_or_else(|_| "a peer".to_owned(), |from| from.to_string());
        match within_silence_limit(self.greet_caller(socket)).await {
            Ok((stream, Caller::Backup(hello, permit))) => {
                tokio::spawn(async move {
                    let Err(error) = self.backups.serve(stream, &hello).await;
                    tracing::debug!("the connection of a backup from {from} has ended: {error}");
                    drop(permit);
                });
            }
            Ok((stream, Caller::Follower(follower))) => {
                tokio::spawn(async move {
                    let number = self.count.fetch_add(1, Ordering::Relaxed);
                    let error = self.serve(stream, Peer::Follower(follower), number).await;
                    self.broker.log_connection(format!("follower {follower} is gone: {error}"));
                    let _ = self.events.send(Event::FollowerGone(follower, number));
                });
            }
            // The active controller probes this port, and closes the connection at once.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            Err(error) => self.broker.log_connection(format!("refusing {from}: {error}")),
        }
    }

    async fn greet_caller(&self, socket: TcpStream) -> io::Result<(PeerStream, Caller)> {
        let mut stream = PeerStream::accept(socket, self.tls.as_ref()).await?;
        let hello = stream.reader.read(MAX_HELLO_BYTES, MAX_SILENCE).await;
        let caller = hello.and_then(|frame| {
            if let Some(hello) = BackupHello::decode(&frame) {
                self.check_destination(hello.node, hello.cluster_id.as_bytes())?;
                return self
                    .backups
                    .admit(&stream, &hello)
                    .map(|permit| Caller::Backup(hello, permit));
            }

            let hello = Hello::decode(&frame).map_err(io::Error::other)?;
            self.check_destination(hello.leader, &hello.cluster_id)?;
            self.authorize(hello.follower, stream.subject.as_deref(), stream.ip)?;
            if hello.has_states != self.has_states {
                let text = "only one of the two nodes has states; give the two kinds different topics, with placement rules";
                return Err(io::Error::other(text));
            }
            Ok(Caller::Follower(hello.follower))
        });

        let refusal = caller.as_ref().err().map(io::Error::to_string).unwrap_or_default();
        let sent = stream.writer.write(refusal.as_bytes()).await.and(stream.writer.flush().await);
        let caller = caller?;
        sent.map(|()| (stream, caller))
    }

    fn check_destination(&self, node: NodeId, cluster_id: &[u8]) -> io::Result<()> {
        if node == self.broker.id() && cluster_id == self.broker.cluster_id().as_bytes() {
            return Ok(());
        }
        Err(io::Error::other(
            "the address belongs to another node or cluster; check its configuration",
        ))
    }

    /// Connects to a leader after `delay`, and serves the connection until it ends.
    pub(super) async fn follow(self: Arc<Self>, leader: NodeId, delay: Duration) {
        sleep(delay).await;
        let error = match within_silence_limit(self.greet_leader(leader)).await {
            Ok(stream) => {
                let number = self.count.fetch_add(1, Ordering::Relaxed);
                self.serve(stream, Peer::Leader(leader), number).await
            }
            Err(error) => error,
        };
        let _ = self.events.send(Event::LeaderGone(leader, error));
    }

    async fn greet_leader(&self, leader: NodeId) -> io::Result<PeerStream> {
        let cluster_id = self.broker.cluster_id().into();
        let hello =
            Hello { follower: self.broker.id(), leader, cluster_id, has_states: self.has_states };
        let (image, tls) = (self.broker.metadata().image, self.tls.as_ref());
        greet_node(&image, leader, tls, tls.map(|_| &self.authorizer), &hello.encode()).await
    }

    fn authorize(&self, node: NodeId, subject: Option<&str>, ip: IpAddr) -> io::Result<()> {
        let authorizer = self.tls.as_ref().map(|_| &self.authorizer);
        authorize(&self.broker.metadata().image, authorizer, node, subject, ip)
    }

    /// Carries the messages of an open connection. Returns why it has ended.
    async fn serve(&self, stream: PeerStream, peer: Peer, number: u64) -> io::Error {
        let PeerStream { reader, writer, subject, ip } = stream;
        let [(urgent_sender, urgent), (copy_sender, copies)] =
            [(); 2].map(|()| unbounded_channel());
        let (closer, closed) = oneshot::channel();
        let unsent_bytes = Arc::<AtomicUsize>::default();
        let queues = [urgent_sender, copy_sender];
        let connection = Connection { number, queues, unsent_bytes: unsent_bytes.clone(), closer };
        let _ = self.events.send(Event::Opened(peer, connection));

        let (Peer::Leader(node) | Peer::Follower(node)) = peer;
        let stays_authorized = async {
            loop {
                sleep(PING_INTERVAL).await;
                if let Err(error) = self.authorize(node, subject.as_deref(), ip) {
                    return error;
                }
            }
        };
        tokio::select! {
            biased;
            reason = closed => reason.unwrap_or_else(|_| io::Error::other("it has connected again")),
            Err(error) = send_frames(writer, urgent, copies, &unsent_bytes) => error,
            Err(error) = self.receive_frames(reader, peer, number) => error,
            error = stays_authorized => error,
        }
    }

    async fn receive_frames(
        &self,
        mut reader: FrameReader,
        peer: Peer,
        number: u64,
    ) -> io::Result<Infallible> {
        let follower = match peer {
            Peer::Leader(_) => self.broker.id(),
            Peer::Follower(follower) => follower,
        };
        loop {
            let frame = reader.read(MAX_MESSAGE_BYTES, MAX_SILENCE).await?;
            if !frame.is_empty() {
                let message = PeerMessage::decode(frame, follower).map_err(io::Error::other)?;
                let _ = self.events.send(Event::Message(peer, number, message));
            }
        }
    }
}

/// Connects to the port for peers of a node, and sends the first frame. The node proves itself by
/// its ACL if there is an authorizer, and else by its host name. The node's own refusal has the
/// kind `PermissionDenied`.
pub(super) async fn greet_node(
    image: &MetadataImage,
    node: NodeId,
    tls: Option<&ClientTls>,
    authorizer: Option<&AuthorizerConfig>,
    hello: &[u8],
) -> io::Result<PeerStream> {
    let labels = image.broker_settings(node).labels;
    let Some(address) = labels.get(PEERS_LABEL) else {
        return Err(io::Error::other(format!(
            "it has no label {PEERS_LABEL}, so it is not a node of a store, or Kafka's \
             controllers have not stored its labels"
        )));
    };
    let address: Address = address.parse().map_err(io::Error::other)?;
    let at_address = |error: io::Error| io::Error::other(format!("{address}: {error}"));

    let stream = match authorizer {
        Some(_) => PeerStream::connect(&address, tls).await,
        None => PeerStream::connect_to_host(&address, tls).await,
    };
    let mut stream = stream.map_err(at_address)?;
    authorize(image, authorizer, node, stream.subject.as_deref(), stream.ip)?;
    stream.writer.write(hello).await?;
    stream.writer.flush().await.map_err(at_address)?;

    let refusal = stream.reader.read(MAX_HELLO_BYTES, MAX_SILENCE).await.map_err(at_address)?;
    if !refusal.is_empty() {
        let text = format!("{address} refuses: {:?}", String::from_utf8_lossy(&refusal));
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    Ok(stream)
}

/// Checks that the other side may speak for `node`. Only an authorizer checks its subject.
fn authorize(
    image: &MetadataImage,
    authorizer: Option<&AuthorizerConfig>,
    node: NodeId,
    subject: Option<&str>,
    ip: IpAddr,
) -> io::Result<()> {
    if authorizer.is_some() {
        let principal = Principal::user(subject.unwrap_or_default());
        let host = ip.to_string();
        let client = ClientAuthorizer::new(authorizer, None, image, &principal, &host);
        if subject.is_none() || !client.allows_broker(node) {
            return Err(io::Error::other(format!(
                "{:?} needs an ACL that allows Write on the topic {BROKER_RESOURCE_PREFIX}{node}",
                principal.to_string()
            )));
        }
    }

    // An ACL for a prefix would otherwise allow any number of connections.
    if image.broker(node).is_none() {
        return Err(io::Error::other(format!("broker {node} is not registered")));
    }
    Ok(())
}

async fn send_frames(
    mut writer: FrameWriter,
    mut urgent: UnboundedReceiver<Bytes>,
    mut copies: UnboundedReceiver<Bytes>,
    unsent_bytes: &AtomicUsize,
) -> io::Result<Infallible> {
    let mut pings = interval(PING_INTERVAL);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let frame = tokio::select! {
            biased;
            Some(frame) = urgent.recv() => Some(frame),
            Some(frame) = copies.recv() => Some(frame),
            _ = pings.tick() => None,
        };
        writer.write(frame.as_deref().unwrap_or_default()).await?;
        if let Some(frame) = frame {
            unsent_bytes.fetch_sub(FRAME_OVERHEAD + frame.len(), Ordering::Relaxed);
        }
        if urgent.is_empty() && copies.is_empty() {
            writer.flush().await?;
        }
    }
}

async fn within_silence_limit<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let too_slow =
        || io::Error::other(format!("the handshake has taken more than {MAX_SILENCE:?}"));
    timeout(MAX_SILENCE, work).await.unwrap_or_else(|_| Err(too_slow()))
}
