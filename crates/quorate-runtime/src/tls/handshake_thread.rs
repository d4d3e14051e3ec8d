//! TLS handshakes of accepted connections.
//!
//! A handshake takes milliseconds of CPU time, and every client can start one. So each listener
//! with TLS has a thread for them: established connections and other listeners never wait for a
//! handshake. IP addresses take turns on the thread, so a flood from one address delays the others
//! by one computation at a time.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::thread;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// The thread that computes the handshakes of one listener.
pub(super) struct HandshakeThread {
    runtime: Handle,
    turns: HandshakeTurns,
}

/// For each address with unfinished handshakes, the permit to compute one.
type HandshakeTurns = Mutex<BTreeMap<IpAddr, Arc<Semaphore>>>;

impl HandshakeThread {
    /// Starts the thread. It ends, and drops unfinished handshakes, when `stopping` is cancelled.
    pub(super) fn start(name: String, stopping: CancellationToken) -> io::Result<HandshakeThread> {
        let runtime = Builder::new_current_thread().enable_time().build()?;
        let handle = runtime.handle().clone();
        thread::Builder::new().name(name).spawn(move || runtime.block_on(stopping.cancelled()))?;
        Ok(HandshakeThread { runtime: handle, turns: Mutex::default() })
    }

    /// Runs a task on the thread.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    /// Completes a handshake with an address. Each time it can continue, it waits for earlier ones
    /// of the same address; between two of them, one of every other address continues.
    pub(super) async fn run_handshake<F: Future>(
        &self,
        address: IpAddr,
        handshake: F,
    ) -> F::Output {
        let turn = HandshakeTurn::new(&self.turns, address);
        let mut handshake = pin!(handshake);
        loop {
            // The semaphore is never closed.
            let permit = turn.semaphore.acquire().await;
            // Lets others run first; those of the same address find the permit taken.
            tokio::task::yield_now().await;
            let polled = poll_fn(|context| Poll::Ready(handshake.as_mut().poll(context))).await;
            if let Poll::Ready(output) = polled {
                return output;
            }
            drop(permit);
            wait_for_wake().await;
        }
    }
}

/// Completes when the task is woken, because the peer has sent or received something.
async fn wait_for_wake() {
    let mut is_woken = false;
    poll_fn(|_| {
        if is_woken {
            return Poll::Ready(());
        }
        is_woken = true;
        Poll::Pending
    })
    .await;
}

/// A handshake's share of its address's permit.
struct HandshakeTurn<'a> {
    turns: &'a HandshakeTurns,
    address: IpAddr,
    semaphore: Arc<Semaphore>,
}

impl HandshakeTurn<'_> {
    fn new(turns: &HandshakeTurns, address: IpAddr) -> HandshakeTurn<'_> {
        let address = address_network(address);
        let new = || Arc::new(Semaphore::new(1));
        let semaphore = turns.lock().entry(address).or_insert_with(new).clone();
        HandshakeTurn { turns, address, semaphore }
    }
}

impl Drop for HandshakeTurn<'_> {
    fn drop(&mut self) {
        let mut turns = self.turns.lock();
        // One reference is the map's, the other this one.
        if Arc::strong_count(&self.semaphore) == 2 {
            turns.remove(&self.address);
        }
    }
}

/// The address, or its /64 network for IPv6, in which one host may use any address.
fn address_network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => {
            let prefix = address.to_bits() & (u128::MAX << 64);
            IpAddr::V6(Ipv6Addr::from_bits(prefix))
        }
    }
}
