//! What whole clusters log at the default level.
//!
//! This is a program of its own, because `tracing` remembers for the whole process that a line is
//! disabled if a test without a subscriber reaches it first.

use std::io::{Read, Seek};
use std::time::Duration;

use quorate_controller::manager::{Manager, TopicSpec, Tx};
use quorate_controller::{ApiError, ControllerConfig, Plugins};
use quorate_metadata::Features;
use quorate_protocol::messages::BrokerRegistrationRequest;
use quorate_protocol::records::Feature;
use quorate_sim::kafka::test_cluster::{CLUSTER_ID, TestCluster, broker, controller};
use quorate_types::Uuid;

/// Creates topics with three replicas.
struct Topics;

impl Manager for Topics {
    type Request = String;
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, name: String) -> Result<(), ApiError> {
        tx.create_topic(&TopicSpec::new(name, 30, 3)).map(drop)
    }
}

/// A cluster whose brokers have started after its controller was ready.
fn running_cluster() -> TestCluster {
    let mut cluster = TestCluster::formatted(1, 3);
    cluster.set_controller_config(ControllerConfig::new(Plugins::default().with_manager(Topics)));
    cluster.start(controller(1));
    cluster.run_for(Duration::from_secs(5));
    cluster.start_until_ready();
    cluster
}

/// The lines that the scenario logs, and that contain `part`.
fn log_lines(part: &str, scenario: impl FnOnce()) -> Vec<String> {
    let mut file = tempfile::tempfile().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(file.try_clone().unwrap()).finish();
    tracing::subscriber::with_default(subscriber, scenario);

    let mut text = String::new();
    file.rewind().unwrap();
    file.read_to_string(&mut text).unwrap();
    text.lines().filter(|line| line.contains(part)).map(str::to_owned).collect()
}

#[test]
fn unsupported_version_is_logged_for_a_stock_broker_but_not_for_a_healthy_start() {
    let lines = log_lines("UNSUPPORTED_VERSION", || {
        let mut cluster = running_cluster();
        for event in cluster.ids().into_iter().flat_map(|id| cluster.events(id)) {
            assert!(!event.to_string().contains("UNSUPPORTED_VERSION"), "{event}");
        }

        let features = Features::supported();
        let stock = BrokerRegistrationRequest {
            broker_id: 77,
            cluster_id: CLUSTER_ID.into(),
            features: features.iter().map(|(name, levels)| Feature::new(name, *levels)).collect(),
            log_dirs: vec![Uuid::from_bytes([7; 16])],
            ..Default::default()
        };
        cluster.call(controller(1), &stock.clone().into());
        cluster.call(controller(1), &stock.into());
    });
    assert!(matches!(&lines[..], [line] if line.contains("node 77")), "{lines:#?}");
}

#[test]
fn a_leader_logs_shrinking_isrs_at_a_limited_rate() {
    let scenario = |time| {
        log_lines("broker 11: the ISR of orders-", || {
            let mut cluster = running_cluster();
            cluster.call_manager::<Topics>(&"orders".to_owned()).unwrap();
            cluster.run_for(Duration::from_secs(1));
            cluster.stop(broker(2));
            cluster.run_for(Duration::from_secs(1));
            cluster.stop(broker(3));
            cluster.run_for(time);
        })
    };
    assert_eq!(scenario(Duration::from_secs(5)).len(), 1);

    let lines = scenario(Duration::from_secs(25));
    assert!(matches!(&lines[..], [_, last] if last.contains("to [11] (29 other")), "{lines:#?}");
}
