//! Opens listening sockets, with IPv4 and IPv6.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::time::Duration;

use quorate_node::io::Address;
use socket2::{Domain, Socket, Type};

/// A process that the program is just starting holds a copy of each socket for a moment. So the
/// port of a listener that was closed meanwhile gets a second to become free.
const BIND_RETRIES: u32 = 100;
const BIND_RETRY_DELAY: Duration = Duration::from_millis(10);

/// The options of a listening socket and of its connections.
#[derive(Debug, Clone, Copy)]
pub struct SocketOptions {
    /// How many connections may wait in the kernel's queue.
    pub backlog: u32,
    /// The size of the send buffer. `None` means the system's default.
    pub send_bytes: Option<u32>,
    /// The size of the receive buffer. `None` means the system's default.
    pub receive_bytes: Option<u32>,
}

impl Default for SocketOptions {
    fn default() -> SocketOptions {
        SocketOptions { backlog: 128, send_bytes: None, receive_bytes: None }
    }
}

/// Opens a listener on the first usable address of a host. An empty host means all interfaces, with
/// IPv4 and IPv6 if the system supports both.
///
/// # Errors
/// If the port stays in use for a second, or the host has no address on this machine.
pub fn bind_listener(address: &Address, options: SocketOptions) -> io::Result<TcpListener> {
    let candidates: Vec<SocketAddr> = match (address.host.as_str(), address.port) {
        ("", port) => {
            vec![(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()]
        }
        address => address.to_socket_addrs()?.collect(),
    };

    let mut error = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    for candidate in candidates {
        match bind_when_free(candidate, options) {
            Ok(listener) => return Ok(listener),
            // With the next address two processes would share the name, and peers would reach
            // either.
            Err(failure) if failure.kind() == io::ErrorKind::AddrInUse => return Err(failure),
            Err(failure) => error = failure,
        }
    }
    Err(error)
}

#[allow(clippy::disallowed_methods, reason = "only the start of a node waits here")]
fn bind_when_free(address: SocketAddr, options: SocketOptions) -> io::Result<TcpListener> {
    for _ in 0..BIND_RETRIES {
        match bind_address(address, options) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                std::thread::sleep(BIND_RETRY_DELAY);
            }
            result => return result,
        }
    }
    bind_address(address, options)
}

fn bind_address(address: SocketAddr, options: SocketOptions) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    // On Windows this option would let a second process take the port of a running node.
    #[cfg(unix)]
    socket.set_reuse_address(true)?;

    // Whether `::` includes IPv4 would otherwise depend on a setting of the system.
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        socket.set_only_v6(false)?;
    }

    // Accepted connections inherit the buffer sizes.
    if let Some(bytes) = options.send_bytes {
        socket.set_send_buffer_size(bytes as usize)?;
    }
    if let Some(bytes) = options.receive_bytes {
        socket.set_recv_buffer_size(bytes as usize)?;
    }

    socket.bind(&address.into())?;
    socket.listen(i32::try_from(options.backlog).unwrap_or(i32::MAX))?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn connections_inherit_the_buffer_sizes_of_their_listener() {
        let accepted = |options| {
            let listener = bind_listener(&Address::new("127.0.0.1", 0), options).unwrap();
            let _peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let socket = Socket::from(listener.accept().unwrap().0);
            (socket.send_buffer_size().unwrap(), socket.recv_buffer_size().unwrap())
        };
        let default = SocketOptions::default();
        let small =
            SocketOptions { send_bytes: Some(20_000), receive_bytes: Some(30_000), ..default };
        // Linux doubles the size.
        assert!((20_000..=40_000).contains(&accepted(small).0));
        assert!((30_000..=60_000).contains(&accepted(small).1));
        assert!(accepted(default).1 > 60_000);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_port_is_bound_again_while_another_thread_starts_processes() {
        // No other test uses this host, so none takes the port.
        let port = TcpListener::bind("127.0.0.2:0").unwrap().local_addr().unwrap().port();
        let address = Address::new("127.0.0.2", port);
        std::thread::scope(|scope| {
            let spawner = scope.spawn(|| {
                for _ in 0..200 {
                    std::process::Command::new("true").status().unwrap();
                }
            });
            while !spawner.is_finished() {
                bind_listener(&address, SocketOptions::default()).unwrap();
            }
        });
    }

    #[test]
    fn an_empty_host_accepts_both_families_and_is_not_bound_twice() {
        let listener = bind_listener(&Address::new("", 0), SocketOptions::default()).unwrap();
        let port = listener.local_addr().unwrap().port();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
            TcpStream::connect((Ipv6Addr::LOCALHOST, port)).unwrap();
        }

        let second = bind_listener(&Address::new("", port), SocketOptions::default());
        assert_eq!(second.unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
