//! Ports for tests whose nodes stop and start again at the same address.
//!
//! The port of a stopped node is unbound, but must not be used by anything else. So these ports lie
//! below those that the kernel gives to outgoing connections, and all tests of a process take them
//! from one counter.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const TEST_PORTS: Range<u16> = 10_000..32_000;

/// Consecutive ports that no other test of this process uses.
#[derive(Debug, Clone, Copy)]
pub struct PortRange {
    first: u16,
    count: u16,
}

impl PortRange {
    /// Reserves this number of ports, on which no process listens.
    pub fn reserve(count: u16) -> PortRange {
        static RESERVED: AtomicU64 = AtomicU64::new(0);

        // Test programs that run side by side have similar ids, and should begin far apart.
        let start = u64::from(std::process::id()) * 997;
        let candidates = TEST_PORTS.map(|_| {
            let position = start + RESERVED.fetch_add(count.into(), Ordering::Relaxed);
            TEST_PORTS.start + (position % TEST_PORTS.len() as u64) as u16
        });

        let mut free = candidates.filter(|first| (*first..first + count).all(is_free));
        PortRange { first: free.next().expect("free ports"), count }
    }

    /// The port with this index, counted from 0.
    ///
    /// # Panics
    ///
    /// If the port was not reserved. It belongs to another test, which would fail only rarely.
    #[track_caller]
    pub fn port(&self, index: u16) -> u16 {
        assert!(index < self.count, "port {index} is used, but only {} are reserved", self.count);
        self.first + index
    }

    /// The loopback address with [`PortRange::port`].
    #[track_caller]
    pub fn address(&self, index: u16) -> String {
        format!("127.0.0.1:{}", self.port(index))
    }
}

/// Reserves one port.
pub fn free_port() -> u16 {
    PortRange::reserve(1).port(0)
}

/// Listens on a reserved port, which can be bound again once the listener is closed.
pub fn bind_free_port() -> TcpListener {
    TEST_PORTS
        .map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, free_port())))
        .find_map(Result::ok)
        .expect("a port that can be bound")
}

/// This connects instead of binding. A process that another test is just starting would inherit the
/// bound socket, and keep the port in use for a moment after it was closed here.
fn is_free(port: u16) -> bool {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    TcpStream::connect_timeout(&address, Duration::from_secs(5))
        .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

/// A listener at `0.0.0.0:port` that only this machine can reach, because it is tied to the
/// loopback device.
#[cfg(target_os = "linux")]
pub fn bind_wildcard_on_loopback(port: u16) -> TcpListener {
    use socket2::{Domain, Socket, Type};

    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind_device(Some(b"lo")).unwrap();
    socket.bind(&std::net::SocketAddr::from(([0; 4], port)).into()).unwrap();
    socket.listen(128).unwrap();
    socket.into()
}
