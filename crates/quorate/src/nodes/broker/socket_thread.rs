//! The thread for the sockets of the broker's node, and of its controller if it has one.
//!
//! They do not run on the user's tokio runtime. A handler that blocks its workers on a slow disk
//! would stop the heartbeats, and the controller would fence the broker.

use std::io;
use std::thread;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// How long the sockets of stopped nodes may still write their last responses.
const LINGER_TIME: Duration = Duration::from_secs(1);

/// A tokio runtime on a thread of its own. Dropping it ends the thread without waiting for it.
pub(crate) struct SocketThread {
    pub(super) tokio: Handle,
    _running: oneshot::Sender<()>,
}

impl SocketThread {
    pub(crate) fn start(node_name: &str) -> io::Result<SocketThread> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let tokio = runtime.handle().clone();
        let (running, dropped) = oneshot::channel();
        thread::Builder::new().name(format!("{node_name}-sockets")).spawn(move || {
            runtime.block_on(async {
                // Nothing is ever sent.
                let _ = dropped.await;
                tokio::time::sleep(LINGER_TIME).await;
            });
        })?;
        Ok(SocketThread { tokio, _running: running })
    }
}
