//! Asks all controllers at once what they know. It needs no leader.
//!
//! The named controllers are asked first, then all that they know. A controller of quorate adds a
//! [`HealthReport`] to its response; of one of Kafka's, only DescribeQuorum and DescribeCluster are
//! known.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_client::{ClientError, Connection, ConnectionConfig, Resolver};
use quorate_kafka_node::error_text;
use quorate_kafka_node::health::{HealthReport, HealthRequest};
use quorate_kafka_node::quorum_info::QuorumInfo;
use quorate_node::bootstrap::{Answer, StatusRequest};
use quorate_protocol::messages::{ApiKey, DescribeClusterRequest, DescribeQuorumRequest};
use quorate_types::{Address, ErrorCode, NodeId};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::survey::{Survey, SurveyError, SurveyedController};

/// The time for a controller to accept the connection and respond. Dead ones must not delay the
/// result for long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Far more than a quorum has voters. The addresses come from the network.
const MAX_ADDRESSES: usize = 64;

/// Asks the named controllers, and all voters, bootstrap servers and registered controllers that
/// they know.
///
/// # Errors
/// If the named controllers belong to different clusters, and `config` does not say which one is
/// right.
pub async fn probe_controllers(
    named: Vec<String>,
    config: &ConnectionConfig,
    request: &HealthRequest,
) -> Result<Survey, ClientError> {
    let mut addresses = BTreeSet::from_iter(named.iter().cloned());
    let mut survey = Survey::new(named);
    let mut room = MAX_ADDRESSES;
    while !addresses.is_empty() {
        room = room.saturating_sub(addresses.len());
        let tasks = JoinSet::from_iter(addresses.into_iter().map(|address| {
            let (config, request) = (config.clone(), request.clone());
            async move { (address.clone(), ask(address, &config, &request).await) }
        }));
        survey.add_results(tasks.join_all().await)?;
        addresses = survey.unasked_addresses().take(room).cloned().collect();
    }
    Ok(survey)
}

async fn ask(
    address: String,
    config: &ConnectionConfig,
    request: &HealthRequest,
) -> Result<SurveyedController, SurveyError> {
    // A slow name server must not make a controller look dead.
    let server: Address = address.parse().map_err(ClientError::from)?;
    let resolved = Resolver::global().resolve(&server.host).await;
    resolved.map_err(|error| SurveyError::Connect(error.to_string()))?;

    let timeout = RESPONSE_TIMEOUT.min(config.request_timeout);
    let timed_out = |_| SurveyError::TimedOut(timeout);
    let started_at = Instant::now();
    let opening = timeout_at(started_at + timeout, Connection::open(&address, config));
    let connection = opening.await.map_err(timed_out)??;

    let progress = connection.progress().clone();
    let asking = async {
        if connection.versions(ApiKey::Metadata).is_some() {
            return Err(SurveyError::Broker);
        }

        let (quorum, report) = match describe(&connection, request).await {
            Err(SurveyError::Closed) if is_bootstrapping(&address, config).await => {
                return Err(SurveyError::Bootstrapping);
            }
            result => result?,
        };
        let mut controller = SurveyedController {
            connection,
            quorum,
            report,
            cluster_id: None,
            voters: BTreeMap::new(),
        };
        find_voters(&mut controller).await?;
        Ok(controller)
    };
    progress.timeout(started_at, timeout, asking).await.map_err(timed_out)?
}

async fn find_voters(controller: &mut SurveyedController) -> Result<(), SurveyError> {
    if let Some(report) = &controller.report {
        controller.cluster_id = Some(report.cluster_id.clone());
        controller.voters =
            report.voters.iter().map(|voter| (NodeId(voter.id), voter.address.clone())).collect();
        return Ok(());
    }

    // Only a leader of Kafka's lists the voters. The registered controllers include removed
    // ones.
    let endpoint_type = DescribeClusterRequest::CONTROLLERS;
    let request = DescribeClusterRequest { endpoint_type, ..Default::default() };
    let cluster = controller.connection.send(&request).await?;
    let ids: Vec<i32> = match controller.quorum.is_from_leader() {
        true => controller
            .quorum
            .partition
            .current_voters
            .iter()
            .map(|voter| voter.replica_id)
            .collect(),
        false => vec![cluster.controller_id],
    };

    for id in ids.into_iter().filter_map(NodeId::from_wire) {
        let registered = cluster.brokers.iter().find(|node| node.broker_id == id.0);
        let registered = registered
            .and_then(|node| Some(Address::new(node.host.clone(), u16::try_from(node.port).ok()?)));
        let address = registered.or_else(|| controller.quorum.only_address(id));
        controller.voters.insert(id, address.map(|address| address.to_string()));
    }
    controller.cluster_id = Some(cluster.cluster_id).filter(|id| !id.is_empty());
    Ok(())
}

/// Whether the controller at an address has no cluster yet. It closes the connection after any
/// request but ApiVersions.
async fn is_bootstrapping(address: &str, config: &ConnectionConfig) -> bool {
    let Ok(connection) = Connection::open(address, config).await else {
        return false;
    };
    let Ok(response) =
        connection.send(&StatusRequest { is_confirmation: false }.to_request()).await
    else {
        return false;
    };
    matches!(Answer::from_response(&response), Answer::Status(status) if status.bootstrap().is_none())
}

/// Sends DescribeQuorum with a health request. The response of a controller that does not lead is
/// no error.
pub async fn describe(
    connection: &Connection,
    health: &HealthRequest,
) -> Result<(QuorumInfo, Option<HealthReport>), SurveyError> {
    let mut request = DescribeQuorumRequest::for_metadata_log();
    health.add_to_request(&mut request);
    let response = connection.send(&request).await?;

    if response.error_code == ErrorCode::ClusterAuthorizationFailed {
        return Err(SurveyError::Denied);
    }
    if response.error_code != ErrorCode::None {
        return Err(SurveyError::Refused(error_text(response.error_code, &response.error_message)));
    }
    let report = HealthReport::from_response(&response);
    let quorum =
        QuorumInfo::new(response).map_err(|error| SurveyError::Refused(error.to_string()))?;
    Ok((quorum, report))
}
