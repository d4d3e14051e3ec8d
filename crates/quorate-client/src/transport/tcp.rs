//! Connects to a host that may have several addresses, of which some do not work.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use quorate_types::Address;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Resolver;

/// The head start of an attempt before the next one begins (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Opens a TCP connection to the first address of a host that accepts it, with IPv4 or IPv6.
///
/// An address that does not respond delays the attempt on the next address by 250 ms, so it does
/// not use up the caller's timeout. This function has no timeout of its own. To keep a slow lookup
/// out of your timeout, call [`Resolver::resolve`] first.
///
/// # Errors
/// If the host has no address, or all have failed. The error is `ConnectionRefused` if any address
/// has refused.
pub async fn connect_tcp(server: &Address) -> io::Result<TcpStream> {
    connect_to_host(Resolver::global(), server, TcpStream::connect).await
}

async fn connect_to_host<T, F>(
    resolver: &Resolver,
    server: &Address,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let connect_to = |addresses: &[IpAddr]| {
        let addresses = addresses.iter().map(|ip| SocketAddr::new(*ip, server.port));
        connect_any(alternate_families(addresses.collect()), &connect)
    };

    // The old address of a host that has moved is often silent, and must not use up the caller's
    // timeout.
    let known = resolver.resolve(&server.host).await?;
    let moved = async {
        let current = resolver.resolve_current(&server.host).await;
        current.iter().any(|ip| !known.contains(ip)).then_some(current)
    };
    let current = tokio::select! {
        result = connect_to(&known) => return result,
        Some(current) = moved => current,
    };
    connect_to(&current).await
}

/// Keeps the order within IPv4 and IPv6, but takes turns: often all addresses of one family fail
/// together.
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut counts = [0, 0];
    let mut ranked = Vec::new();
    for address in addresses {
        let count = &mut counts[usize::from(address.is_ipv6())];
        *count += 1;
        ranked.push((*count, address));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, address)| address).collect()
}

/// Returns the first connection that is established. The other attempts are cancelled.
async fn connect_any<T, F>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let mut addresses = addresses.into_iter();
    let mut attempts = JoinSet::new();
    let mut error = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    loop {
        if let Some(address) = addresses.next() {
            attempts.spawn(connect(address));
        }
        let Ok(ended) = timeout(ATTEMPT_DELAY, attempts.join_next()).await else {
            continue;
        };
        let Some(result) = ended else {
            return Err(error);
        };

        match result.map_err(io::Error::other)? {
            Ok(connection) => return Ok(connection),
            // A refusal shows that no process listens. That says more than a missing route to
            // another address.
            Err(_) if error.kind() == io::ErrorKind::ConnectionRefused => {}
            Err(failure) => error = failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::resolver::tests::{addresses, scripted_resolver};

    const SILENT: u16 = 1;
    const REFUSES: u16 = 2;
    const UNREACHABLE: u16 = 3;
    const ACCEPTS: u16 = 4;

    /// Connects to addresses whose ports say how they behave.
    async fn connect_to(ports: &[u16]) -> Result<u16, io::ErrorKind> {
        let addresses = ports.iter().map(|port| SocketAddr::from(([192, 0, 2, 1], *port)));
        let connect = |address: SocketAddr| async move {
            match address.port() {
                SILENT => std::future::pending().await,
                REFUSES => Err(io::ErrorKind::ConnectionRefused.into()),
                UNREACHABLE => Err(io::ErrorKind::NetworkUnreachable.into()),
                port => Ok(port),
            }
        };
        let result = timeout(Duration::from_secs(30), connect_any(addresses.collect(), connect));
        result.await.expect("no address blocks the others").map_err(|error| error.kind())
    }

    #[tokio::test]
    async fn addresses_that_fail_or_are_silent_do_not_hide_one_that_works() {
        assert_eq!(connect_to(&[SILENT, REFUSES, UNREACHABLE, ACCEPTS]).await, Ok(ACCEPTS));
    }

    #[tokio::test]
    async fn a_refusal_is_reported_before_other_errors() {
        let refused = Err(io::ErrorKind::ConnectionRefused);
        assert_eq!(connect_to(&[REFUSES, UNREACHABLE]).await, refused);
        assert_eq!(connect_to(&[UNREACHABLE, REFUSES]).await, refused);
        assert_eq!(connect_to(&[]).await, Err(io::ErrorKind::NotFound));
    }

    #[tokio::test]
    async fn a_silent_old_address_is_given_up_when_the_lookup_finds_a_new_one() {
        let (resolver, results) = scripted_resolver().await;
        let connect = |address: SocketAddr| {
            results.send(Ok(addresses(2))).unwrap();
            async move {
                if addresses(1).contains(&address.ip()) {
                    std::future::pending::<()>().await;
                }
                Ok(vec![address.ip()])
            }
        };

        let server = Address::new("host", 1);
        let connected =
            timeout(Duration::from_secs(30), connect_to_host(&resolver, &server, connect));
        assert_eq!(connected.await.unwrap().unwrap(), addresses(2));
    }

    #[test]
    fn the_families_take_turns() {
        let parse = |texts: [&str; 4]| texts.map(|text| text.parse().unwrap()).to_vec();
        let resolved = parse(["[::1]:1", "[::2]:1", "[::3]:1", "10.0.0.1:1"]);
        let expected = parse(["[::1]:1", "10.0.0.1:1", "[::2]:1", "[::3]:1"]);
        assert_eq!(alternate_families(resolved), expected);
    }
}
