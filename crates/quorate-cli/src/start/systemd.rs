//! Reports the state of the controller to systemd (`Type=notify`; see sd_notify(3)).
//!
//! "Ready" means that the start has succeeded on this machine: the settings are valid, the
//! listeners are open, and the log is loaded or the controller waits for the other initial voters.
//! It does not depend on a leader. Otherwise the first of three controllers that are started in
//! turn would block its `systemctl start`, and be killed at the timeout. Unlike `/readyz`, it does
//! not wait until a controller with a new disk votes either, because that needs a leader.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use quorate_kafka_node::events::KafkaEvent;
use quorate_node::events::NodeEvent;
use tracing::warn;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Sends notifications to the socket in `NOTIFY_SOCKET`, or does nothing without that variable.
#[derive(Clone)]
pub struct Notifier {
    socket: Option<Arc<UnixDatagram>>,
    /// The phase of the last status. The event loop and the main thread both set the status.
    phase: Arc<Mutex<Phase>>,
}

/// The phases of a controller, in their order. The status of an earlier one never replaces that of
/// a later one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Starting,
    Running,
    Stopping,
}

impl Notifier {
    /// Connects to the socket. A failure is logged.
    pub fn from_environment() -> Notifier {
        let name = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty());
        let socket = name.and_then(|name| {
            connect(&name)
                .inspect_err(|error| {
                    warn!("cannot notify systemd at NOTIFY_SOCKET={}: {error}", name.display())
                })
                .ok()
        });
        Notifier { socket: socket.map(Arc::new), phase: Arc::new(Mutex::new(Phase::Starting)) }
    }

    /// Reports that the start has succeeded. systemd kills a service whose report is lost, so a
    /// thread repeats the report while systemd's queue is full.
    #[allow(clippy::disallowed_methods)] // The thread waits.
    pub fn notify_ready(&self) {
        if self.try_notify_ready() {
            return;
        }

        let notifier = self.clone();
        let retries = thread::Builder::new().name("notify".to_owned()).spawn(move || {
            while !notifier.try_notify_ready() {
                thread::sleep(RETRY_INTERVAL);
            }
        });
        if let Err(error) = retries {
            warn!("cannot notify systemd of the start: {error}");
        }
    }

    /// Returns `false` if the report must be repeated.
    fn try_notify_ready(&self) -> bool {
        match self.send("READY=1") {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
            Err(error) => warn!("cannot notify systemd of the start: {error}"),
            Ok(()) => {}
        }
        true
    }

    /// Sets the line that `systemctl status` shows until the controller reports an election or a
    /// leader.
    pub fn notify_starting(&self, status: &str) {
        self.send_status(Phase::Starting, &format!("STATUS={status}"));
    }

    /// Reports that the controller stops.
    pub fn notify_stopping(&self) {
        self.send_status(Phase::Stopping, "STOPPING=1\nSTATUS=stopping");
    }

    /// A handler of events that shows each change of the leader as the status.
    pub fn leader_status(&self) -> impl FnMut(&KafkaEvent) + Send + 'static {
        let notifier = self.clone();
        move |event| {
            if let KafkaEvent::Node(change @ NodeEvent::QuorumLeader { .. }) = event {
                notifier.send_status(Phase::Running, &format!("STATUS={change}"));
            }
        }
    }

    /// Nothing depends on the status, and systemd also notices the exit, so a failure is ignored.
    fn send_status(&self, phase: Phase, message: &str) {
        let mut current = self.phase.lock().unwrap_or_else(PoisonError::into_inner);
        if phase >= *current {
            *current = phase;
            let _ = self.send(message);
        }
    }

    fn send(&self, message: &str) -> io::Result<()> {
        match &self.socket {
            Some(socket) => socket.send(message.as_bytes()).map(drop),
            None => Ok(()),
        }
    }
}

/// Whether stderr is connected to the journal; see `JOURNAL_STREAM` in systemd.exec(5). The
/// variable alone does not prove that, because a process inherits it even if a script has
/// redirected stderr.
pub fn is_stderr_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };
    let stderr = io::stderr().as_fd().try_clone_to_owned().and_then(|fd| File::from(fd).metadata());
    stderr.is_ok_and(|stderr| stream == format!("{}:{}", stderr.dev(), stderr.ino()))
}

fn connect(name: &OsStr) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&socket_address(name)?)?;

    // The event loop sends, and must not wait for systemd.
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// A path, or after `@` a name in the abstract namespace of Linux.
fn socket_address(name: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_status_does_not_replace_that_of_a_later_phase() {
        let (socket, systemd) = UnixDatagram::pair().unwrap();
        let phase = Arc::new(Mutex::new(Phase::Starting));
        let notifier = Notifier { socket: Some(Arc::new(socket)), phase };
        notifier.send_status(Phase::Running, "STATUS=leader");
        notifier.notify_starting("empty");
        notifier.notify_stopping();
        notifier.send_status(Phase::Running, "STATUS=no leader");
        notifier.notify_ready();

        let mut buffer = [0; 64];
        for expected in ["STATUS=leader", "STOPPING=1\nSTATUS=stopping", "READY=1"] {
            let length = systemd.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..length], expected.as_bytes());
        }
    }
}
