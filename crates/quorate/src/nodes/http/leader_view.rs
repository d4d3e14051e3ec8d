//! Asks the leader about the voters and the repair, as `quorate health` does. A follower hears only
//! from its leader, so its page would otherwise miss the death of another follower.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::Connection;
use quorate_kafka_node::health::{
    CERTIFICATE_WARNING_PERIOD, HealthReport, HealthRequest, Problem,
};
use quorate_node::io::Address;
use quorate_node::metrics::QuorumMetrics;
use quorate_protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse};
use quorate_runtime::ClientSecurity;
use quorate_types::{DiskSpace, NodeId};
use tokio::runtime::Handle;

/// The time limit for connecting and for the response together. The page is needed most when the
/// leader hangs.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// What only the leader knows.
#[derive(Debug, Default)]
pub(super) struct LeaderView {
    /// The problems of the quorum, of the leader itself, and of its balancer.
    pub(super) problems: Vec<Problem>,
    /// The records that each voter lacks, if it has fetched from this leader.
    pub(super) lags: BTreeMap<NodeId, u64>,
    pub(super) balancer_notes: Vec<String>,
    pub(super) disks: BTreeMap<NodeId, DiskSpace>,
}

impl LeaderView {
    /// The view in a response. `None` if the leader denies the request, or is one of Kafka's own
    /// controllers.
    pub(super) fn from_response(
        response: &DescribeQuorumResponse,
        cluster_id: &str,
    ) -> Option<LeaderView> {
        // Another cluster may have the address by now, and the leader may have resigned.
        let report = HealthReport::from_response(response)?;
        let partition = response.topics.first()?.partitions.first()?;
        if report.cluster_id != cluster_id || !partition.error_code.is_none() {
            return None;
        }

        let voters = partition.current_voters.iter().filter(|voter| voter.log_end_offset >= 0);
        let end = voters.clone().map(|voter| voter.log_end_offset).max()?;
        let lags =
            voters.map(|voter| (NodeId(voter.replica_id), end.abs_diff(voter.log_end_offset)));
        let problems = report
            .own_problems
            .iter()
            .chain(&report.quorum_problems)
            .chain(&report.certificate_problems)
            .chain(&report.balancer_problems);
        let disks = report.disks.iter().filter_map(|disk| {
            let available_bytes = disk.free_bytes.try_into().ok()?;
            let total_bytes = disk.total_bytes.try_into().ok()?;
            Some((NodeId(disk.broker_id), DiskSpace { available_bytes, total_bytes }))
        });
        Some(LeaderView {
            problems: problems.map(Problem::from).collect(),
            lags: lags.collect(),
            disks: disks.collect(),
            balancer_notes: report.balancer_notes,
        })
    }
}

/// Connects to the leader with the credentials of this controller.
pub(super) struct LeaderClient {
    security: ClientSecurity,
    connection: Mutex<Option<Connection>>,
}

impl LeaderClient {
    pub(super) fn new(security: ClientSecurity) -> LeaderClient {
        LeaderClient { security, connection: Mutex::default() }
    }

    /// The response of another node that leads. `None` if there is none, or if it does not respond.
    /// Call it on a thread for blocking work of a tokio runtime.
    pub(super) fn ask(
        &self,
        node: NodeId,
        quorum: &QuorumMetrics,
        shows_names: bool,
    ) -> Option<DescribeQuorumResponse> {
        let leader = quorum.leader.filter(|leader| *leader != node)?;
        let address = quorum.voters.iter().find(|voter| voter.id == leader)?.address.as_ref()?;

        let request = async {
            tokio::time::timeout(TIMEOUT, self.describe_quorum(address, shows_names)).await
        };
        Handle::current().block_on(request).ok()?
    }

    async fn describe_quorum(
        &self,
        address: &Address,
        shows_names: bool,
    ) -> Option<DescribeQuorumResponse> {
        let kept = self.connection.lock().take();
        let connection = match kept
            .filter(|connection| connection.server() == address && connection.is_usable())
        {
            Some(connection) => connection,
            None => {
                let config = self.security.connection_config();
                Connection::open(&address.to_string(), &config).await.ok()?
            }
        };

        let mut request = DescribeQuorumRequest::for_metadata_log();
        let certificate_warning_ms = CERTIFICATE_WARNING_PERIOD.as_millis() as i64;
        let health = HealthRequest {
            certificate_warning_ms,
            describes_balancer: true,
            shows_names,
            ..Default::default()
        };
        health.add_to_request(&mut request);

        let response = connection.send(&request).await.ok()?;
        *self.connection.lock() = Some(connection);
        Some(response)
    }
}
