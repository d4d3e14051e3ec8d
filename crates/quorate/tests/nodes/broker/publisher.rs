//! The user's publisher of a running broker.

use std::sync::mpsc::channel;

use quorate::metadata::{Delta, MetadataImage};

use super::*;

#[test]
fn a_blocked_publisher_does_not_delay_the_broker_and_misses_no_change() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let (sender, created) = channel();
    let (unblock, blocked) = channel::<()>();
    let publisher = move |delta: &Delta, _: &MetadataImage, _: Offset| {
        for topic in delta.topics_created() {
            sender.send(topic.name().to_string()).unwrap();
            let _ = blocked.recv();
        }
    };
    let spec = broker_spec(&cluster, 4, data.path()).with_metadata_publisher(publisher);
    let broker = start(&cluster, spec);

    create_topic(&client_of(&broker), "first", &[4]);
    assert_eq!(created.recv_timeout(TIMEOUT).unwrap(), "first");
    create_topic(&client_of(&broker), "second", &[4]);
    assert!(eventually(|| broker.metadata().image.topics().len() == 2));

    drop(unblock);
    assert_eq!(created.recv_timeout(TIMEOUT).unwrap(), "second");
}

#[test]
fn a_panic_of_the_publisher_stops_the_broker_with_the_reason() {
    let data = tempfile::tempdir().unwrap();
    let (cluster, _controller) = start_controller();
    let publisher = |_: &Delta, _: &MetadataImage, _: Offset| panic!("a bug in the publisher");
    let spec = broker_spec(&cluster, 4, data.path()).with_metadata_publisher(publisher);
    let broker = start(&cluster, spec);

    let error = cluster.runtime.block_on(async {
        tokio::time::timeout(TIMEOUT, broker.stopped()).await.unwrap();
        broker.shutdown().await.unwrap_err()
    });
    assert!(error.to_string().contains("a bug in the publisher"), "{error}");
}
