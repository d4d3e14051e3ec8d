//! The address at which a broker serves a protocol of its own.

use quorate::routing::{RouteError, Routes};

use super::*;

#[test]
fn routes_follow_the_address_of_each_registration() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, controller) = start_controller();
    let controllers = controller.address().to_string();
    let spec = || {
        let spec = BrokerSpec::new(NodeId(4), data.path(), &controllers).unwrap();
        spec.with_listener(endpoint("PLAINTEXT"), bind_free_port())
            .with_storage(TestStorage::default())
    };

    let refused = cluster.runtime.block_on(spec().with_address("0.0.0.0:7000").start());
    assert!(refused.err().unwrap().to_string().contains("is a wildcard"));

    let mut broker = start(&cluster, spec());
    create_topic(&client_of(&broker), "blobs", &[4]);
    for address in [Some("first:7000"), Some("http://second"), None] {
        cluster.runtime.block_on(broker.shutdown()).unwrap();
        broker = start(&cluster, address.into_iter().fold(spec(), BrokerSpec::with_address));

        let routes = cluster.runtime.block_on(Routes::follow(&controllers)).unwrap();
        let found = cluster.runtime.block_on(routes.owner("blobs", 0)).map(|route| route.address);
        let no_address = RouteError::NoAddress { topic: "blobs".into(), index: 0 };
        assert_eq!(found, address.map(str::to_owned).ok_or(no_address));
    }
}
