//! Opens the sockets of the listeners.

use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

use anyhow::Context;
use quorate::node::io::Address;
use tokio::net::TcpSocket;
use tokio::runtime::Runtime;

use crate::settings::{ControllerSettings, Settings};

/// The options of a listening socket and of its connections.
#[derive(Debug, Clone, Copy)]
struct SocketOptions {
    /// How many connections may wait in the kernel's queue.
    backlog: u32,
    /// `None` means the system's default.
    send_bytes: Option<u32>,
    receive_bytes: Option<u32>,
}

/// Opens all listeners. A port of 0 is replaced by the one that the system has chosen.
pub fn open_listeners(
    controller: &mut ControllerSettings,
    settings: &Settings,
    runtime: &Runtime,
) -> anyhow::Result<Vec<TcpListener>> {
    let number = |key| settings.integer_value(key).filter(|number| *number > 0);
    let options = SocketOptions {
        backlog: number("socket.listen.backlog.size").unwrap_or(50),
        send_bytes: number("socket.send.buffer.bytes"),
        receive_bytes: number("socket.receive.buffer.bytes"),
    };
    let _entered = runtime.enter();
    let mut sockets = Vec::new();
    for listener in &mut controller.listeners {
        let bind = &listener.bind;
        let socket =
            open_listener(bind, options).with_context(|| format!("cannot listen on {bind}"))?;
        if listener.endpoint.port == 0 {
            listener.endpoint.port = socket.local_addr()?.port();
        }
        sockets.push(socket);
    }
    Ok(sockets)
}

/// Opens a listener. An empty host means all interfaces, with IPv4 and IPv6 if the system supports both.
fn open_listener(address: &Address, options: SocketOptions) -> io::Result<TcpListener> {
    match (address.host.as_str(), address.port) {
        ("", port) => listen_on_host(("::", port), options).or_else(|error| match error.kind() {
            io::ErrorKind::AddrInUse => Err(error),
            _ => listen_on_host(("0.0.0.0", port), options),
        }),
        address => listen_on_host(address, options),
    }
}

/// Opens a listener on the first usable address of a host name.
fn listen_on_host(address: impl ToSocketAddrs, options: SocketOptions) -> io::Result<TcpListener> {
    let mut result = Err(io::Error::other("the name has no address"));
    for address in address.to_socket_addrs()? {
        result = listen_on_address(address, options);
        if result.is_ok() {
            break;
        }
    }
    result
}

fn listen_on_address(address: SocketAddr, options: SocketOptions) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit the buffer sizes.
    if let Some(bytes) = options.send_bytes {
        socket.set_send_buffer_size(bytes)?;
    }
    if let Some(bytes) = options.receive_bytes {
        socket.set_recv_buffer_size(bytes)?;
    }
    socket.bind(address)?;
    socket.listen(options.backlog)?.into_std()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_inherit_the_buffer_sizes_of_their_listener() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let accepted = |options| {
            let _entered = runtime.enter();
            let listener = open_listener(&Address::new("127.0.0.1", 0), options).unwrap();
            let _peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            listener.set_nonblocking(true).unwrap();
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            let (stream, _) = runtime.block_on(listener.accept()).unwrap();
            let socket = TcpSocket::from_std_stream(stream.into_std().unwrap());
            (socket.send_buffer_size().unwrap(), socket.recv_buffer_size().unwrap())
        };
        let default = SocketOptions { backlog: 50, send_bytes: None, receive_bytes: None };
        let small =
            SocketOptions { send_bytes: Some(20_000), receive_bytes: Some(30_000), ..default };
        // Linux doubles the size.
        assert!((20_000..=40_000).contains(&accepted(small).0));
        assert!((30_000..=60_000).contains(&accepted(small).1));
        assert!(accepted(default).1 > 60_000);
    }
}
