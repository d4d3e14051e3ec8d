//! Keeps a deployment closed to strangers.

use std::io;
use std::net::SocketAddr;

use quorate_runtime::tls::ServerTls;

/// Refuses a listener beyond loopback that does not require certificates, unless the program has
/// asked for open access. Call this before the listener accepts connections.
pub(crate) fn check_listener(
    address: SocketAddr,
    tls: Option<&ServerTls>,
    has_open_access: bool,
) -> io::Result<()> {
    let is_protected = address.ip().to_canonical().is_loopback()
        || tls.is_some_and(ServerTls::requires_client_certificate);
    if is_protected || has_open_access {
        return Ok(());
    }

    let reason = format!(
        "anybody who reaches {address} could read and change this service; require certificates \
         with ServiceSpec::with_tls and Tls::with_client_authority; or, if only trusted machines \
         reach the port, call ServiceSpec::with_open_access"
    );
    Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listener_beyond_loopback_needs_the_consent() {
        for (address, has_consent, is_allowed) in [
            ("0.0.0.0:7001", false, false),
            ("[::]:7001", false, false),
            ("192.0.2.1:7001", false, false),
            ("0.0.0.0:7001", true, true),
            ("127.0.0.1:7001", false, true),
            ("[::ffff:127.0.0.1]:7001", false, true),
        ] {
            let result = check_listener(address.parse().unwrap(), None, has_consent);
            assert_eq!(result.is_ok(), is_allowed, "{address}");
        }
    }
}
