//! Opens the sockets of the listeners.

use std::net::TcpListener;

use anyhow::Context;
use quorate::runtime::{SocketOptions, bind_listener};

use crate::settings::{ControllerSettings, Settings};

/// Opens all listeners. A port of 0 is replaced by the one that the system has chosen.
pub fn open_listeners(
    controller: &mut ControllerSettings,
    settings: &Settings,
) -> anyhow::Result<Vec<TcpListener>> {
    let number = |key| settings.integer_value(key).filter(|number| *number > 0);
    let options = SocketOptions {
        backlog: number("socket.listen.backlog.size").unwrap_or(50),
        send_bytes: number("socket.send.buffer.bytes"),
        receive_bytes: number("socket.receive.buffer.bytes"),
    };
    let mut sockets = Vec::new();
    for listener in &mut controller.listeners {
        let bind = &listener.bind;
        let socket =
            bind_listener(bind, options).with_context(|| format!("cannot listen on {bind}"))?;
        if listener.endpoint.port == 0 {
            listener.endpoint.port = socket.local_addr()?.port();
        }
        sockets.push(socket);
    }
    Ok(sockets)
}
