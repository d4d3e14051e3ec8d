//! The signals that stop a controller, or another command that runs until it is stopped.

use std::io;

use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives SIGTERM and SIGINT, and keeps one that arrives while nobody waits.
///
/// The first process of a container has no default action for them. Without a handler they would be
/// lost.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// Installs the handlers.
    pub fn new(runtime: &Runtime) -> io::Result<StopSignals> {
        let _entered = runtime.enter();
        Ok(StopSignals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for the next signal, and returns its name.
    pub async fn receive(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// Ends the process at the next signal.
    pub async fn exit_at_next(mut self) {
        self.receive().await;
        std::process::exit(130);
    }
}
