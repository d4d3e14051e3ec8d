//! Keeps a new deployment closed to strangers.
//!
//! A listener beyond loopback must require certificates, unless the program has asked for open
//! access. The rule holds only for a deployment whose [id](crate::directory) has the mark, so that
//! one of 0.1 keeps running, also on a replaced disk or after a restore. A node can open a listener
//! before or after it learns its deployment, so both steps check the rule.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_runtime::tls::ServerTls;

use crate::directory::is_closed;

/// Clones share the state.
#[derive(Debug, Clone, Default)]
pub(crate) struct AccessGuard(Arc<Mutex<Access>>);

#[derive(Debug, Default)]
struct Access {
    has_consent: bool,
    is_closed: bool,
    open_listener: Option<SocketAddr>,
}

impl AccessGuard {
    pub(crate) fn allow_open_access(&self) {
        self.0.lock().has_consent = true;
    }

    /// Call this before the listener accepts connections.
    pub(crate) fn add_listener(
        &self,
        address: SocketAddr,
        tls: Option<&ServerTls>,
    ) -> io::Result<()> {
        let mut access = self.0.lock();
        let is_protected = address.ip().to_canonical().is_loopback()
            || tls.is_some_and(ServerTls::requires_client_certificate);
        if is_protected || access.has_consent {
            return Ok(());
        }

        if access.is_closed {
            return Err(refusal(address));
        }
        access.open_listener = Some(address);
        Ok(())
    }

    /// Call this before the node takes part in the deployment with this `cluster.id`.
    pub(crate) fn enter_deployment(&self, cluster_id: &str) -> io::Result<()> {
        let mut access = self.0.lock();
        access.is_closed = is_closed(cluster_id);
        match access.open_listener {
            Some(address) if access.is_closed => Err(refusal(address)),
            _ => Ok(()),
        }
    }
}

fn refusal(address: SocketAddr) -> io::Error {
    let reason = format!(
        "anybody who reaches {address} could read and change this service; require certificates \
         with ServiceSpec::with_tls and Tls::with_client_authority; or, if only trusted machines \
         reach the port, call ServiceSpec::with_open_access"
    );
    io::Error::new(io::ErrorKind::PermissionDenied, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: &str = "locks.MvDxzVmcRsaTz33bUuRU6A~closed";
    const OLD: &str = "locks.MvDxzVmcRsaTz33bUuRU6A";

    #[test]
    fn only_an_open_listener_of_a_new_deployment_is_refused_in_either_order() {
        for (address, id, has_consent, is_allowed) in [
            ("0.0.0.0:7001", NEW, false, false),
            ("[::]:7001", NEW, false, false),
            ("192.0.2.1:7001", "locks.MvDxzVmcRsaTz33bUuRU6A~closed~0badcafe", false, false),
            ("0.0.0.0:7001", NEW, true, true),
            ("127.0.0.1:7001", NEW, false, true),
            ("0.0.0.0:7001", OLD, false, true),
            ("0.0.0.0:7001", "my~closed~name.MvDxzVmcRsaTz33bUuRU6A~0badcafe", false, true),
        ] {
            for listens_first in [true, false] {
                let guard = AccessGuard::default();
                if has_consent {
                    guard.allow_open_access();
                }
                let listen = || guard.add_listener(address.parse().unwrap(), None);
                let result = if listens_first {
                    listen().and_then(|()| guard.enter_deployment(id))
                } else {
                    guard.enter_deployment(id).and_then(|()| listen())
                };
                assert_eq!(result.is_ok(), is_allowed, "{address} {id} {listens_first}");
            }
        }
    }
}
