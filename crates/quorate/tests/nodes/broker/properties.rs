//! Brokers from properties files.

use quorate::metadata::authorizer::{Action, AuthorizationResult, Authorizer};
use quorate::metadata::{AclOperation, MetadataImage};
use quorate::protocol::messages::DescribeClusterRequest;
use quorate::settings::SettingsError;

use super::security::{log_in, plain, start_secure_controller};
use super::*;

const TLS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../quorate-runtime/tests/data/tls");

/// Reads the settings, with two formatted directories of node `id`.
pub(super) fn read(parent: &Path, id: i32, settings: &str) -> Result<BrokerSpec, SettingsError> {
    let [a, b] = ["a", "b"].map(|name| format_directory(parent.join(name), id));
    let file = parent.join("broker.properties");
    let a = a.display();
    let b = b.display();
    let common = format!("node.id={id}\nlog.dirs={a},{b}\nbroker.heartbeat.interval.ms=50\n");
    std::fs::write(&file, common + settings).unwrap();
    let spec = BrokerSpec::from_properties(file)?;
    Ok(spec.with_storage(TestStorage::default()).with_served_api(ApiKey::Produce, 3..=12))
}

#[test]
fn a_secured_broker_starts_from_its_file() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_secure_controller();
    let settings = format!(
        "process.roles=broker\nbroker.rack=east\nnum.partitions=2\n\
         controller.quorum.bootstrap.servers={}\ncontroller.listener.names=CONTROLLER\n\
         listeners=OPEN://127.0.0.1:0,INTERNAL://127.0.0.1:0\ninter.broker.listener.name=INTERNAL\n\
         listener.security.protocol.map=CONTROLLER:SASL_SSL,INTERNAL:SASL_SSL,OPEN:PLAINTEXT\n\
         ssl.keystore.type=PEM\nssl.keystore.location={TLS_DIR}/server.pem\n\
         ssl.truststore.type=PEM\nssl.truststore.location={TLS_DIR}/ca.pem\n\
         sasl.enabled.mechanisms=PLAIN\nsasl.mechanism.controller.protocol=PLAIN\n\
         sasl.mechanism.inter.broker.protocol=PLAIN\n\
         plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
         username=\"quorum\" password=\"quorum-secret\" user_quorum=\"quorum-secret\" user_alice=\"alice-secret\";\n\
         authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:quorum\n",
        cluster.address(NodeId(1))
    );
    let broker = start(&cluster, read(data.path(), 4, &settings).unwrap());

    let image = broker.metadata().image;
    let registration = image.broker(NodeId(4)).unwrap();
    assert_eq!((registration.rack.as_deref(), registration.directories.len()), (Some("east"), 2));
    let open =
        connect(&format!("127.0.0.1:{}", registration.endpoint("OPEN").unwrap().port)).unwrap();
    let denied = ErrorCode::TopicAuthorizationFailed;
    assert_eq!(produce(&open, "orders"), (denied, "User:ANONYMOUS".into()));
    let alice = log_in(broker.address().unwrap(), plain("alice")).unwrap();
    assert_eq!(produce(&alice, "orders"), (denied, "User:alice".into()));

    let follower = cluster.runtime.block_on(broker.connect_to_broker(NodeId(4))).unwrap();
    let request = metadata_request("orders");
    let metadata = || cluster.runtime.block_on(follower.send(&request)).unwrap();
    assert!(eventually(|| metadata().topics[0].partitions.len() == 2));
}

fn read_combined(parent: &Path, more: &str) -> BrokerSpec {
    let address = bind_free_port().local_addr().unwrap();
    let settings = format!(
        "process.roles=broker,controller\ncontroller.quorum.voters=1@{address}\n\
         controller.listener.names=CONTROLLER\nlisteners=CONTROLLER://{address},PLAINTEXT://127.0.0.1:0\n{more}"
    );
    read(parent, 1, &settings).unwrap()
}

struct DenySecret;

impl Authorizer for DenySecret {
    fn authorize(&self, action: &Action<'_>, _: &MetadataImage) -> AuthorizationResult {
        let creates_any_topic =
            action.resource_name == "kafka-cluster" && action.operation == AclOperation::CREATE;
        match creates_any_topic || action.resource_name == "secret" {
            true => AuthorizationResult::Denied,
            false => AuthorizationResult::Allowed,
        }
    }
}

#[test]
fn both_roles_use_an_own_authorizer_with_the_super_users_of_the_file() {
    let denied = ErrorCode::TopicAuthorizationFailed;
    for (super_users, expected) in [("", denied), ("User:ANONYMOUS", ErrorCode::None)] {
        let data = tempfile::tempdir().unwrap();
        let cluster = TcpQuorum::new(0);
        let spec = read_combined(data.path(), &format!("super.users={super_users}\n"));
        let broker = start(&cluster, spec.with_authorizer(DenySecret));

        let client = client_of(&broker);
        assert_eq!(create_topic(&client, "orders", &[1]), ErrorCode::None);
        assert_eq!(create_topic(&client, "secret", &[1]), expected);
        assert_eq!(produce(&client, "secret").0, expected);
        cluster.runtime.block_on(broker.shutdown()).unwrap();
    }
}

#[test]
fn a_file_with_both_roles_starts_a_controller_too() {
    let data = tempfile::tempdir().unwrap();
    let cluster = TcpQuorum::new(0);
    let broker = start(&cluster, read_combined(data.path(), ""));
    let client = client_of(&broker);
    assert_eq!(client.send(&DescribeClusterRequest::default()).unwrap().cluster_id, CLUSTER_ID);
    assert_eq!(create_topic(&client, "orders", &[1]), ErrorCode::None);
    assert_eq!(partition(broker.controller().unwrap(), "orders").leader, Some(NodeId(1)));
    cluster.runtime.block_on(broker.shutdown()).unwrap();
}

/// Stock Kafka rejects each of these, except the first.
#[test]
fn mistakes_are_reported_with_their_line() {
    let data = tempfile::tempdir().unwrap();
    let valid = "process.roles=broker\ncontroller.quorum.voters=1@localhost:9093\n\
                 controller.listener.names=CONTROLLER\nlisteners=PLAINTEXT://127.0.0.1:0\n";
    let spec = read(data.path(), 4, valid).unwrap();
    assert_eq!(spec.bootstrap_servers, ["localhost:9093".parse().unwrap()]);
    assert!(spec.topic_defaults.is_empty(), "the controller's defaults of topics apply");

    for (from, to, expected) in [
        (
            "=broker",
            "=controller",
            "broker.properties:4: process.roles=controller: must contain broker",
        ),
        ("=1@", "=4@", ":5: controller.quorum.voters=4@localhost:9093: contains node.id=4"),
        ("=broker", "=broker,controller", "the controller listener CONTROLLER is missing"),
        (":0\n", ":0,CONTROLLER://127.0.0.1:0\n", "but this node is only a broker"),
        (
            ":0\n",
            ":0\nsecurity.inter.broker.protocol=SSL\n",
            "the inter-broker listener SSL is missing",
        ),
        (":0\n", ":0\nmetadata.log.dir=/not/there\n", "/not/there cannot be used"),
    ] {
        let error = read(data.path(), 4, &valid.replacen(from, to, 1)).err().unwrap().to_string();
        assert!(error.contains(expected), "{expected}\nin\n{error}");
    }
}

#[test]
fn the_controller_of_a_file_cannot_be_replaced() {
    let data = tempfile::tempdir().unwrap();
    let directory = data.path().join("a");
    let mine = quorate::ControllerSpec::formatted(
        NodeId(1),
        CLUSTER_ID,
        directory,
        endpoint("CONTROLLER"),
    );
    let spec = read_combined(data.path(), "").with_controller(mine);

    let start = async { tokio::time::timeout(TIMEOUT, spec.start()).await };
    let error = TcpQuorum::new(0).runtime.block_on(start).unwrap().err().unwrap();
    assert!(error.to_string().contains("BrokerSpec::controller_mut"), "{error}");
}

#[test]
fn a_file_with_both_roles_needs_open_access_to_advertise_another_host() {
    let cluster = TcpQuorum::new(0);
    let advertised = "advertised.listeners=PLAINTEXT://192.0.2.4:9092\n";

    let data = tempfile::tempdir().unwrap();
    let refused = cluster.runtime.block_on(read_combined(data.path(), advertised).start());
    let error = refused.err().unwrap().to_string();
    assert!(error.contains("PLAINTEXT at 192.0.2.4:9092"), "{error}");

    let data = tempfile::tempdir().unwrap();
    let spec = read_combined(data.path(), &format!("{advertised}quorate.open.access=true\n"));
    cluster.runtime.block_on(start(&cluster, spec).shutdown()).unwrap();
}
