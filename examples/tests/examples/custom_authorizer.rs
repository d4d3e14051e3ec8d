//! The example `custom_authorizer` decides with its own rules, the super users of its file, and the
//! ACLs.
#![allow(clippy::disallowed_methods)] // The test waits.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorate::sasl::{Credentials, Mechanism};
use quorate_client::ConnectionConfig;
use quorate_client::blocking::Connection;
use quorate_protocol::messages::create_acls::AclCreation;
use quorate_protocol::messages::{CreateAclsRequest, DeleteTopicsRequest, delete_topics};
use quorate_test_support::free_port;
use quorate_types::ErrorCode;

use crate::common::{ChildGuard, TIMEOUT, program};

/// Starts a controller whose file has no `authorizer.class.name`.
fn start_controller(directory: &Path, port: u16) -> ChildGuard {
    let properties = format!(
        "process.roles=controller\nnode.id=1\nlog.dirs=data\nlisteners=CONTROLLER://localhost:{port}\n\
         controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers=localhost:{port}\n\
         listener.security.protocol.map=CONTROLLER:SASL_PLAINTEXT\nsuper.users=User:admin\n\
         sasl.enabled.mechanisms=PLAIN\nsasl.mechanism.controller.protocol=PLAIN\n\
         listener.name.controller.plain.sasl.jaas.config=\
         org.apache.kafka.common.security.plain.PlainLoginModule required \
         username=\"admin\" password=\"secret\" user_admin=\"secret\" user_shop=\"secret\";\n"
    );
    fs::write(directory.join("c.properties"), properties).unwrap();

    let command = |arguments: &str| {
        let mut command = Command::new(program("custom_authorizer"));
        command.current_dir(directory).args(arguments.split(' ')).stdout(Stdio::null());
        command
    };
    let format = "format --config c.properties --cluster-id mTGiFOYvQA-l7MVmesF4UQ --standalone";
    assert!(command(format).status().unwrap().success());
    ChildGuard::spawn(&mut command("start c.properties"))
}

fn wait_for<T>(attempt: impl Fn() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(started.elapsed() < TIMEOUT, "no result within {TIMEOUT:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn log_in(port: u16, user: &str) -> Connection {
    let credentials = Some(Credentials::new(Mechanism::Plain, user, "secret"));
    let mut config = ConnectionConfig::with_timeout(TIMEOUT);
    config.credentials = credentials;
    wait_for(|| Connection::open(&format!("localhost:{port}"), &config).ok())
}

/// Whether the client may delete a topic. None exists, which only a client with the permission
/// learns.
fn can_delete(client: &Connection, topic: &str) -> bool {
    let topic = delete_topics::DeleteTopicState { name: Some(topic.into()), ..Default::default() };
    let request =
        DeleteTopicsRequest { topics: vec![topic], timeout_ms: 10_000, ..Default::default() };
    wait_for(|| match client.send(&request).unwrap().responses[0].error_code {
        ErrorCode::UnknownTopicOrPartition => Some(true),
        ErrorCode::TopicAuthorizationFailed => Some(false),
        // The controller is still starting.
        _ => None,
    })
}

#[test]
fn a_team_owns_its_topics_and_needs_an_acl_for_others() {
    let data = tempfile::tempdir().unwrap();
    let port = free_port();
    let _controller = start_controller(data.path(), port);
    let [admin, shop] = ["admin", "shop"].map(|user| log_in(port, user));

    assert!(can_delete(&admin, "bank.accounts"));
    assert!(can_delete(&shop, "shop.orders"));
    assert!(!can_delete(&shop, "shopping.lists"));
    assert!(!can_delete(&shop, "bank.accounts"));

    let allow_delete = AclCreation {
        resource_type: 2,
        resource_name: "bank.accounts".into(),
        resource_pattern_type: 3,
        principal: "User:shop".into(),
        host: "*".into(),
        operation: 6,
        permission_type: 3,
        ..Default::default()
    };
    let request = CreateAclsRequest { creations: vec![allow_delete], ..Default::default() };
    assert_eq!(
        shop.send(&request).unwrap().results[0].error_code,
        ErrorCode::ClusterAuthorizationFailed
    );
    assert_eq!(admin.send(&request).unwrap().results[0].error_code, ErrorCode::None);
    assert!(can_delete(&shop, "bank.accounts"));
}
