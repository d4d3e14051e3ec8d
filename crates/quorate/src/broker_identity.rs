//! Checks which broker answers at an address, before its [logs](crate::stock_logs) count.
//!
//! An address can lead to another broker: each broker may advertise `localhost`, several may share
//! a load balancer, or a name may be stale. An election would then compare one log with itself, and
//! erase the longer log that it has not read. The first check that the broker supports decides:
//!
//! 1. Since Kafka 4.4, a broker refuses an ApiVersions request for another node (KIP-1242).
//! 2. Each broker refuses to describe the configuration of another broker. That request needs the
//!    permission DescribeConfigs on the cluster.
//! 3. Otherwise nothing proves the identity, and the address counts only if the broker that answers
//!    knows of no other broker that may be there.
//!
//! A connection never changes its server, so one check covers all its requests.

use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs};

use quorate_client::ClientError;
use quorate_client::blocking::Connection;
use quorate_metadata::ConfigKind;
use quorate_protocol::messages::describe_cluster::DescribeClusterBroker;
use quorate_protocol::messages::describe_configs::DescribeConfigsResource;
use quorate_protocol::messages::{
    ApiKey, ApiVersionsRequest, DescribeClusterRequest, DescribeConfigsRequest,
};
use quorate_types::{Address, ErrorCode, NodeId};

#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentityError {
    #[error("another broker answers at {0} ({1})")]
    OtherBroker(Address, ErrorCode),
    #[error("another broker may answer at {0}; allow DescribeConfigs on the cluster to check that")]
    SharedAddress(Address),
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// Checks that `connection` leads to the broker `id`. Opening it has checked the `cluster_id`.
pub(crate) fn check_identity(
    connection: &Connection,
    address: Address,
    cluster_id: Option<String>,
    id: NodeId,
) -> Result<(), IdentityError> {
    let supports = |api, version| connection.versions(api).is_some_and(|all| all.max >= version);

    let code = if supports(ApiKey::ApiVersions, 5) {
        let request =
            ApiVersionsRequest { cluster_id, node_id: id.0, ..ApiVersionsRequest::from_quorate() };
        connection.send(&request)?.error_code
    } else {
        let resource = DescribeConfigsResource {
            resource_type: ConfigKind::BROKER.0,
            resource_name: id.to_string(),
            configuration_keys: Some(vec!["node.id".to_owned()]),
            ..Default::default()
        };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        let results = connection.send(&request)?.results;
        results.first().map_or(ErrorCode::UnknownServerError, |result| result.error_code)
    };
    match code {
        ErrorCode::None => return Ok(()),
        ErrorCode::ClusterAuthorizationFailed => {}
        _ => return Err(IdentityError::OtherBroker(address, code)),
    }

    // The response has the addresses of the listener that this connection has reached.
    let include_fenced_brokers = supports(ApiKey::DescribeCluster, 2);
    let request = DescribeClusterRequest { include_fenced_brokers, ..Default::default() };
    if brokers_at(&address, &connection.send(&request)?.brokers) != [id.0] {
        return Err(IdentityError::SharedAddress(address));
    }
    Ok(())
}

/// The brokers to which `address` may lead. Loopback leads to any broker that runs on this machine.
fn brokers_at(address: &Address, brokers: &[DescribeClusterBroker]) -> Vec<i32> {
    let resolve = |host: &str| -> BTreeSet<IpAddr> {
        (host, 0).to_socket_addrs().into_iter().flatten().map(|found| found.ip()).collect()
    };
    let ips = resolve(&address.host);
    let is_loopback = ips.iter().any(IpAddr::is_loopback);

    let with_port = brokers.iter().filter(|broker| broker.port == i32::from(address.port));
    let there = with_port.filter(|broker| is_loopback || !ips.is_disjoint(&resolve(&broker.host)));
    there.map(|broker| broker.broker_id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_shared_in_any_spelling_and_loopback_with_any_host() {
        let advertised = [
            (1, "2001:db8::1", 9092),
            (2, "2001:DB8:0::1", 9092),
            (3, "2001:db8::3", 9092),
            (4, "2001:db8::3", 9094),
        ];
        let brokers = advertised.map(|(broker_id, host, port)| DescribeClusterBroker {
            broker_id,
            host: host.into(),
            port,
            ..Default::default()
        });
        for (host, port, expected) in [
            ("2001:db8::1", 9092, &[1, 2][..]),
            ("2001:db8::3", 9092, &[3]),
            ("2001:db8::1", 9094, &[]),
            ("127.0.0.1", 9092, &[1, 2, 3]),
        ] {
            assert_eq!(brokers_at(&Address::new(host, port), &brokers), expected, "{host}:{port}");
        }
    }
}
