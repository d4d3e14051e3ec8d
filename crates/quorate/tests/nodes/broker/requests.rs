//! Which requests a broker answers, forwards, and leaves to its user.

use std::io::Write;
use std::net::{Ipv4Addr, TcpStream};
use std::time::Instant;

use bytes::Bytes;
use quorate::controller::{ConfigKey, ConfigType, Plugins, Validator};
use quorate::protocol::messages::alter_client_quotas::{EntityData, OpData, RequestEntryData};
use quorate::protocol::messages::describe_client_quotas::ComponentData;
use quorate::protocol::messages::describe_configs::DescribeConfigsResource;
use quorate::protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate::protocol::messages::{
    AlterClientQuotasRequest, DescribeAclsRequest, DescribeClientQuotasRequest,
    DescribeClusterRequest, DescribeConfigsRequest, DescribeTopicPartitionsRequest, FetchRequest,
    FindCoordinatorRequest, IncrementalAlterConfigsRequest,
};
use quorate::types::VersionRange;
use quorate::{Routed, SessionError};

use super::*;

#[test]
fn topics_are_created_automatically_and_described() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let storage = TestStorage::default();
    let mut spec = broker_spec(&cluster, 4, data.path()).with_storage(storage.clone());
    spec.topic_defaults.insert("num.partitions".into(), "3".into());
    let broker = start(&cluster, spec);
    let client = client_of(&broker);

    let partitions =
        || client.send(&metadata_request("orders")).unwrap().topics.remove(0).partitions;
    assert!(eventually(|| partitions().len() == 3 && storage.is_leader("orders")));
    assert!(partitions().iter().all(|partition| partition.leader_id == 4));

    let brokers = client.send(&DescribeClusterRequest::default()).unwrap().brokers;
    assert_eq!(brokers[0].port, i32::from(broker.address().unwrap().port()));
    let topics = client.send(&DescribeTopicPartitionsRequest::default()).unwrap().topics;
    assert_eq!(topics[0].partitions.len(), 3);
    let resource = DescribeConfigsResource {
        resource_type: 2,
        resource_name: "orders".into(),
        ..Default::default()
    };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    assert_eq!(client.send(&request).unwrap().results[0].error_code, ErrorCode::None);
    let acls = client.send(&DescribeAclsRequest::default()).unwrap();
    assert_eq!(acls.error_code, ErrorCode::SecurityDisabled);
}

#[test]
fn quotas_are_forwarded_and_described_by_their_filter() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let broker = start(&cluster, broker_spec(&cluster, 4, data.path()));
    let client = client_of(&broker);
    let entry = |parts: &[(&str, Option<&str>)]| RequestEntryData {
        entity: Vec::from_iter(parts.iter().map(|(kind, name)| EntityData {
            entity_type: (*kind).into(),
            entity_name: name.map(Into::into),
            ..Default::default()
        })),
        ops: vec![OpData { key: "producer_byte_rate".into(), value: 5.0, ..Default::default() }],
        ..Default::default()
    };
    let alice = ("user", Some("alice"));
    let default = ("user", None);
    let entries = vec![entry(&[alice]), entry(&[default]), entry(&[alice, ("client-id", None)])];
    client.send(&AlterClientQuotasRequest { entries, ..Default::default() }).unwrap();

    let count = |kind: &str, match_type, name: Option<&str>, strict| {
        let entity_type = kind.into();
        let match_name = name.map(Into::into);
        let component = ComponentData { entity_type, match_type, match_name, ..Default::default() };
        let request = DescribeClientQuotasRequest {
            components: vec![component],
            strict,
            ..Default::default()
        };
        let response = client.send(&request).unwrap();
        response.entries.map(|entries| entries.len()).ok_or(response.error_code)
    };
    assert!(eventually(|| count("user", 2, None, false) == Ok(3)));
    assert_eq!(count("user", 0, Some("alice"), false), Ok(2));
    assert_eq!(count("user", 0, Some("alice"), true), Ok(1));
    assert_eq!(count("user", 1, None, false), Ok(1));
    assert_eq!(count("user", 0, None, false), Err(ErrorCode::InvalidRequest));
    assert_eq!(count("group", 2, None, false), Err(ErrorCode::UnsupportedVersion));
}

#[test]
fn served_requests_reach_the_user_in_order_and_others_close_the_connection() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, controller) = start_controller();
    let broker = start(&cluster, broker_spec(&cluster, 4, data.path()));
    let client = client_of(&broker);
    assert_eq!(client.versions(ApiKey::Produce), Some(VersionRange { min: 3, max: 12 }));
    assert_eq!(client.versions(ApiKey::Fetch), None);

    // None of this needs a controller.
    controller.crash();
    assert_eq!(produce(&client, "orders"), (ErrorCode::None, "User:ANONYMOUS".into()));
    let open = || {
        let stream = TcpStream::connect(broker.address().unwrap()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    };
    let mut stream = open();
    let produce_frame = |id, acks| encode_frame(9, id, &produce_request("orders", acks).into());
    let frames =
        [produce_frame(1, 1), api_versions_frame(2), produce_frame(3, 0), produce_frame(4, 1)];
    stream.write_all(&frames.concat()).unwrap();
    assert_eq!([(); 3].map(|()| read_correlation_id(&mut stream).unwrap()), [1, 2, 4]);

    let unlisted = encode_frame(13, 1, &ProduceRequest::default().into());
    let unserved = encode_frame(12, 1, &FetchRequest::default().into());
    for frame in [unlisted, unserved, vec![0, 0, 0, 1, 0], i32::MAX.to_be_bytes().to_vec()] {
        let mut stream = open();
        stream.write_all(&frame).unwrap();
        let error = read_correlation_id(&mut stream).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }
}

#[test]
fn a_session_routes_without_copying_records_until_the_broker_stops() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let broker = start(&cluster, broker_spec(&cluster, 4, data.path()));
    assert!(broker.session("MISSPELLED", Ipv4Addr::LOCALHOST.into(), None).is_none());
    let subject = Some("CN=alice".to_owned());
    let mut session = broker.session("PLAINTEXT", Ipv4Addr::LOCALHOST.into(), subject).unwrap();
    let mut route = |frame: &Bytes| cluster.runtime.block_on(session.route(frame.clone()));

    let frame = Bytes::from(encode_frame(9, 1, &produce_request("orders", 1).into())).slice(4..);
    let Ok(Routed::Yours(request)) = route(&frame) else { panic!("Produce is served") };
    assert_eq!(request.principal().to_string(), "User:CN=alice");
    let Ok(Request::Produce(produce)) = request.decode() else { panic!("it is a Produce") };
    let records = produce.topic_data[0].partition_data[0].records.as_ref().unwrap();
    assert!(frame.as_ptr_range().contains(&records.as_ptr()));

    let versions = Bytes::from(api_versions_frame(2)).slice(4..);
    assert!(matches!(route(&versions), Ok(Routed::Answered(_))));
    broker.crash();
    assert!(matches!(route(&frame), Err(SessionError::Stopped)));
}

#[test]
fn producer_ids_are_unique_across_blocks_and_brokers() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let mut ids = BTreeSet::new();
    for id in [4, 5] {
        let broker = start(&cluster, broker_spec(&cluster, id, data.path()));
        let handle = broker.handle();
        cluster.runtime.block_on(async {
            // A block has 1,000 ids.
            for _ in 0..1001 {
                assert!(ids.insert(broker.next_producer_id().await.unwrap()));
            }
            broker.shutdown().await.unwrap();
            assert!(handle.accept().await.is_none());
        });
    }
}

#[test]
fn only_produce_may_fill_a_whole_frame() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let spec = broker_spec(&cluster, 4, data.path());
    let broker = start(
        &cluster,
        spec.with_served_api(ApiKey::Fetch, 4..=12).with_served_api(ApiKey::FindCoordinator, 4..=4),
    );
    let mut session = broker.session("PLAINTEXT", Ipv4Addr::LOCALHOST.into(), None).unwrap();
    let mut route = |version, request: Request, bytes| {
        let mut frame = encode_frame(version, 1, &request).split_off(4);
        frame.resize(bytes, 0);
        cluster.runtime.block_on(session.route(frame.into()))
    };

    assert!(route(9, ProduceRequest::default().into(), 11 << 20).is_ok());
    let fetch = route(12, FetchRequest::default().into(), 11 << 20);
    assert!(matches!(fetch, Err(SessionError::TooLarge { .. })));
    let find = route(4, FindCoordinatorRequest::default().into(), 2 << 20);
    assert!(matches!(find, Err(SessionError::TooLarge { .. })));
}

#[test]
fn a_client_over_its_mutation_quota_waits_at_the_broker() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let broker = start(&cluster, broker_spec(&cluster, 4, data.path()));
    let client = client_of(&broker);
    let entry = RequestEntryData {
        entity: vec![EntityData {
            entity_type: "user".into(),
            entity_name: None,
            ..Default::default()
        }],
        ops: vec![OpData {
            key: "controller_mutation_rate".into(),
            value: 1.0,
            ..Default::default()
        }],
        ..Default::default()
    };
    client.send(&AlterClientQuotasRequest { entries: vec![entry], ..Default::default() }).unwrap();

    // The bucket holds 11 partitions, and gets one more each second.
    let throttled_until = (0..1000).find_map(|count| {
        let topic = CreatableTopic {
            name: format!("topic-{count}"),
            num_partitions: 2,
            replication_factor: 1,
            ..Default::default()
        };
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, ..Default::default() };
        let sent_at = Instant::now();
        let millis = client.send(&request).unwrap().throttle_time_ms;
        (millis > 0).then(|| sent_at + Duration::from_millis(millis as u64))
    });
    client.send(&DescribeClusterRequest::default()).unwrap();
    assert!(Instant::now() >= throttled_until.unwrap());
}

#[test]
fn a_users_topic_configuration_is_changed_and_described_through_a_broker() {
    const ANALYZER: ConfigKey = ConfigKey::new("index.analyzer", ConfigType::String)
        .with_default("standard")
        .with_validator(Validator::OneOf(&["standard", "keyword"]));

    let data = tempfile::tempdir().unwrap();
    let mut cluster = TcpQuorum::new(1);
    let _controller = cluster.start_on_disk(1, Arc::new(MemVfs::new()), |mut spec| {
        spec.config.plugins = Plugins::default().with_topic_config(ANALYZER);
        spec
    });
    let broker = start(&cluster, broker_spec(&cluster, 4, data.path()).with_topic_config(ANALYZER));
    let client = client_of(&broker);
    assert_eq!(create_topic(&client, "books", &[4]), ErrorCode::None);

    let is_described_as = |value: &str| {
        let resource_type = 2;
        let resource_name = "books".to_owned();
        let resource =
            DescribeConfigsResource { resource_type, resource_name, ..Default::default() };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        let configs = client.send(&request).unwrap().results.remove(0).configs;
        configs.iter().any(|it| it.name == ANALYZER.name && it.value.as_deref() == Some(value))
    };
    let set = |value: &str| {
        let name = ANALYZER.name.to_owned();
        let value = Some(value.to_owned());
        let resources = vec![AlterConfigsResource {
            resource_type: 2,
            resource_name: "books".into(),
            configs: vec![AlterableConfig { name, value, ..Default::default() }],
            ..Default::default()
        }];
        let request = IncrementalAlterConfigsRequest { resources, ..Default::default() };
        client.send(&request).unwrap().responses[0].error_code
    };

    assert!(eventually(|| is_described_as("standard")));
    assert_eq!([set("other"), set("keyword")], [ErrorCode::InvalidConfig, ErrorCode::None]);
    assert!(eventually(|| is_described_as("keyword")));
}
