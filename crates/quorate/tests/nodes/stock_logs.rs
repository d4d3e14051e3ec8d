//! Reads logs from a server that responds like a stock broker. `checks/interop` has real brokers.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use quorate::__private::StockBroker;
use quorate::client::ConnectionConfig;
use quorate::metadata::PartitionId;
use quorate::protocol::messages::api_versions::ApiVersion;
use quorate::protocol::messages::describe_cluster::DescribeClusterBroker;
use quorate::protocol::messages::describe_configs::DescribeConfigsResult;
use quorate::protocol::messages::fetch::{EpochEndOffset, FetchableTopicResponse, PartitionData};
use quorate::protocol::messages::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use quorate::protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, DescribeClusterResponse,
    DescribeConfigsResponse, FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse,
    Request, Response, decode_request,
};
use quorate::protocol::records::Listener;
use quorate::types::{ErrorCode, LeaderEpoch, NodeId, TopicId, Uuid};
use quorate_controller::__private::WantedLog;

/// What a broker offers to prove its identity.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Proof {
    ApiVersions,
    DescribeConfigs,
    Nothing,
}

/// All logs of the broker `id` end at offset `10 * id`, in epoch 0.
#[derive(Clone, Copy)]
struct MockBroker {
    id: i32,
    cluster_id: &'static str,
    proof: Proof,
    /// The host at which the fenced broker 2 advertises the port of this broker.
    shared_host: Option<&'static str>,
    /// The number of logs that pass in one window of the quota.
    quota: usize,
    fetched_logs: usize,
    throttled_fetches: usize,
    throttle_time_ms: i32,
}

impl MockBroker {
    fn new(id: i32, proof: Proof) -> MockBroker {
        MockBroker {
            id,
            cluster_id: "ours",
            proof,
            shared_host: None,
            quota: usize::MAX,
            fetched_logs: 0,
            throttled_fetches: 0,
            throttle_time_ms: 1,
        }
    }

    /// Serves one connection.
    fn listen(mut self) -> Listener {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = socket.local_addr().unwrap().port();
        thread::spawn(move || self.serve(socket.accept()?.0, port));
        Listener { name: "LOCAL".into(), host: "127.0.0.1".into(), port, ..Default::default() }
    }

    fn serve(&mut self, mut stream: TcpStream, port: u16) -> std::io::Result<()> {
        loop {
            let mut prefix = [0; 4];
            stream.read_exact(&mut prefix)?;
            let mut frame = vec![0; u32::from_be_bytes(prefix) as usize];
            stream.read_exact(&mut frame)?;

            let (header, request) = decode_request(&frame.into()).unwrap();
            let response: Response = match request {
                Request::ApiVersions(request) => self.api_versions(&request).into(),
                Request::DescribeCluster(request) => {
                    self.describe_cluster(port, request.include_fenced_brokers).into()
                }
                Request::DescribeConfigs(request) => {
                    self.describe_configs(&request.resources[0].resource_name).into()
                }
                Request::ListOffsets(request) => self.list_offsets(&request).into(),
                Request::Fetch(request) => self.fetch(&request).into(),
                other => panic!("{other:?}"),
            };
            let frame = response.to_frame(header.api_version, header.correlation_id).unwrap();
            stream.write_all(&[&(frame.len() as u32).to_be_bytes(), &frame[..]].concat())?;
        }
    }

    fn api_versions(&self, request: &ApiVersionsRequest) -> ApiVersionsResponse {
        let is_expected = |cluster_id| cluster_id == self.cluster_id && request.node_id == self.id;
        if !request.cluster_id.as_deref().is_none_or(is_expected) {
            let error_code = ErrorCode::RebootstrapRequired;
            return ApiVersionsResponse { error_code, ..Default::default() };
        }

        let api_keys = [
            (ApiKey::ApiVersions, if self.proof == Proof::ApiVersions { 5 } else { 4 }),
            (ApiKey::Metadata, 13),
            (ApiKey::DescribeCluster, 2),
            (ApiKey::DescribeConfigs, 4),
            (ApiKey::ListOffsets, 10),
            (ApiKey::Fetch, 17),
        ];
        let api_keys = api_keys.map(|(api, max_version)| ApiVersion {
            api_key: api.code(),
            max_version,
            ..Default::default()
        });
        ApiVersionsResponse { api_keys: api_keys.into(), ..Default::default() }
    }

    fn describe_cluster(&self, port: u16, includes_fenced: bool) -> DescribeClusterResponse {
        let fenced = self.shared_host.filter(|_| includes_fenced).map(|host| (2, host));
        let brokers = [(self.id, "127.0.0.1")].into_iter().chain(fenced);
        let brokers = brokers.map(|(broker_id, host)| DescribeClusterBroker {
            broker_id,
            host: host.into(),
            port: port.into(),
            ..Default::default()
        });
        let cluster_id = self.cluster_id.into();
        DescribeClusterResponse { cluster_id, brokers: brokers.collect(), ..Default::default() }
    }

    fn describe_configs(&self, broker: &str) -> DescribeConfigsResponse {
        let error_code = match self.proof {
            Proof::DescribeConfigs if broker == self.id.to_string() => ErrorCode::None,
            Proof::DescribeConfigs => ErrorCode::InvalidRequest,
            Proof::ApiVersions | Proof::Nothing => ErrorCode::ClusterAuthorizationFailed,
        };
        let results = vec![DescribeConfigsResult { error_code, ..Default::default() }];
        DescribeConfigsResponse { results, ..Default::default() }
    }

    fn list_offsets(&self, request: &ListOffsetsRequest) -> ListOffsetsResponse {
        let partitions = request.topics[0].partitions.iter();
        let partitions = partitions.map(|wanted| ListOffsetsPartitionResponse {
            partition_index: wanted.partition_index,
            offset: if wanted.timestamp == -1 { self.end() } else { 0 },
            leader_epoch: 0,
            ..Default::default()
        });
        let topic = ListOffsetsTopicResponse {
            name: request.topics[0].name.clone(),
            partitions: partitions.collect(),
            ..Default::default()
        };
        ListOffsetsResponse { topics: vec![topic], ..Default::default() }
    }

    /// The window of the quota ends after twelve throttled requests, so halving cannot outlast it.
    fn fetch(&mut self, request: &FetchRequest) -> FetchResponse {
        let topic = &request.topics[0];
        if self.fetched_logs + topic.partitions.len() > self.quota {
            self.throttled_fetches += 1;
            if self.throttled_fetches.is_multiple_of(12) {
                self.fetched_logs = 0;
            }
            return FetchResponse { throttle_time_ms: self.throttle_time_ms, ..Default::default() };
        }
        self.fetched_logs += topic.partitions.len();

        let partitions = topic.partitions.iter().map(|wanted| PartitionData {
            partition_index: wanted.partition,
            diverging_epoch: EpochEndOffset {
                epoch: 0,
                end_offset: self.end(),
                ..Default::default()
            },
            ..Default::default()
        });
        let topic = FetchableTopicResponse {
            topic_id: topic.topic_id,
            partitions: partitions.collect(),
            ..Default::default()
        };
        FetchResponse { responses: vec![topic], ..Default::default() }
    }

    fn end(&self) -> i64 {
        10 * i64::from(self.id)
    }
}

/// Reads `count` logs of broker 2, whose listeners lead to these brokers. Returns their ends.
fn read_ends(brokers: &[MockBroker], count: i32) -> Result<Vec<i64>, String> {
    let listeners = Vec::from_iter(brokers.iter().map(|broker| broker.listen()));
    let mut config = ConnectionConfig::with_timeout(Duration::from_secs(30));
    config.cluster_id = Some("ours".into());
    let wanted = Vec::from_iter((0..count).map(|index| WantedLog {
        id: PartitionId::new(TopicId(Uuid::default()), index),
        topic: "orders".into(),
        leader_epoch: LeaderEpoch(1),
    }));

    let logs = StockBroker::connect(NodeId(2), &listeners, None, &[config], &wanted)
        .and_then(|mut broker| broker.read(&wanted))
        .map_err(|error| error.to_string())?;
    Ok(logs.into_iter().map(|log| log.unwrap().epochs.end().0).collect())
}

#[test]
fn a_listener_that_leads_to_another_broker_or_cluster_is_skipped() {
    for proof in [Proof::ApiVersions, Proof::DescribeConfigs, Proof::Nothing] {
        let wanted = MockBroker::new(2, proof);
        let other = MockBroker::new(1, proof);
        for (wrong, reason) in [
            (other, "another broker"),
            (MockBroker { shared_host: Some("127.0.0.1"), ..other }, "another broker"),
            (MockBroker { shared_host: Some("localhost"), ..other }, "another broker"),
            (MockBroker { cluster_id: "theirs", ..wanted }, "theirs"),
        ] {
            assert_eq!(read_ends(&[wrong, wanted], 1), Ok(vec![20]), "{proof:?}");
            let error = read_ends(&[wrong], 1).unwrap_err();
            assert!(error.contains(reason), "{proof:?}: {error}");
        }
    }
}

#[test]
fn all_logs_are_read_although_a_quota_refuses_even_the_smallest_fetch_for_a_while() {
    let broker = MockBroker { quota: 250, ..MockBroker::new(2, Proof::ApiVersions) };
    assert_eq!(read_ends(&[broker], 300), Ok(vec![20; 300]));
}

#[test]
fn a_quota_that_lets_nothing_pass_is_named() {
    let broker = MockBroker::new(2, Proof::ApiVersions);
    let error = read_ends(&[MockBroker { quota: 0, throttle_time_ms: i32::MAX, ..broker }], 1);
    assert_eq!(error.unwrap_err(), "a quota on consumers refuses every Fetch; raise it");
}
