//! The listening sockets of a broker.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;

use super::BrokerListener;
use crate::nodes::ListenerSpec;

/// The pause after a failed `accept`, for example without free file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(250);

pub(crate) struct Listeners {
    /// All listeners, also those without a socket.
    pub(super) specs: Vec<Arc<ListenerSpec>>,
    /// The address of the first socket.
    pub(super) address: Option<SocketAddr>,
    /// The sockets in the order of their turns. They are closed by clearing the list.
    sockets: Mutex<Vec<(Arc<ListenerSpec>, TcpListener)>>,
    /// A socket wakes only the task that polled it last, so tasks take turns.
    accepting: tokio::sync::Mutex<()>,
}

impl Listeners {
    /// Takes the sockets of the listeners.
    pub(crate) fn new(listeners: &mut [BrokerListener], tokio: &Handle) -> io::Result<Listeners> {
        let _entered = tokio.enter();
        let mut specs = Vec::new();
        let mut sockets = Vec::new();
        for listener in listeners {
            let spec = Arc::new(listener.spec.clone());
            if let Some(socket) = listener.socket.take() {
                socket.set_nonblocking(true)?;
                sockets.push((spec.clone(), TcpListener::from_std(socket)?));
            }
            specs.push(spec);
        }

        let address = sockets.first().map(|(_, socket)| socket.local_addr()).transpose()?;
        let sockets = Mutex::new(sockets);
        let accepting = tokio::sync::Mutex::default();
        Ok(Listeners { specs, address, sockets, accepting })
    }

    /// The next connection of any listener. It never returns if there is no socket.
    pub(super) async fn accept(&self) -> (Arc<ListenerSpec>, TcpStream, SocketAddr) {
        let _turn = self.accepting.lock().await;
        loop {
            let accepted = poll_fn(|context| {
                let mut sockets = self.sockets.lock();
                for index in 0..sockets.len() {
                    if let Poll::Ready(result) = sockets[index].1.poll_accept(context) {
                        // A flood on one listener must not starve the others.
                        let spec = sockets[index].0.clone();
                        sockets.rotate_left(index + 1);
                        return Poll::Ready((spec, result));
                    }
                }
                Poll::Pending
            });

            match accepted.await {
                (spec, Ok((socket, peer))) => return (spec, socket, peer),
                (spec, Err(error)) => {
                    let name = &spec.endpoint.name;
                    tracing::warn!("connections on {name} cannot be accepted: {error}");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Closes the sockets, so that their ports can be bound again at once.
    pub(super) fn close(&self) {
        self.sockets.lock().clear();
    }
}
