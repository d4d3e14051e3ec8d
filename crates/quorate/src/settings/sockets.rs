//! Opens the sockets of the listeners.

use std::net::TcpListener;

use quorate_runtime::{SocketOptions, bind_listener};

use super::{ListenerSettings, Settings, SettingsError};

/// Opens all listeners. A port of 0 is replaced by the one that the system has chosen.
///
/// # Errors
/// If a port is in use, or a host has no address on this machine.
pub fn open_listeners(
    listeners: &mut [ListenerSettings],
    settings: &Settings,
) -> Result<Vec<TcpListener>, SettingsError> {
    let number = |key| settings.integer_value(key).filter(|number| *number > 0);
    let options = SocketOptions {
        backlog: number("socket.listen.backlog.size").unwrap_or(50),
        send_bytes: number("socket.send.buffer.bytes"),
        receive_bytes: number("socket.receive.buffer.bytes"),
    };

    let mut sockets = Vec::new();
    for listener in listeners {
        let bind = &listener.bind;
        let failed = |error| SettingsError::new(format!("cannot listen on {bind}: {error}"));
        let socket = bind_listener(bind, options).map_err(failed)?;
        if listener.endpoint.port == 0 {
            listener.endpoint.port = socket.local_addr().map_err(failed)?.port();
        }
        sockets.push(socket);
    }
    Ok(sockets)
}
