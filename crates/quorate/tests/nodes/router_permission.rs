//! Routers and workers follow the metadata without learning its secrets, and cannot store it.

use std::path::PathBuf;
use std::time::Duration;

use quorate::admin::AdminClient;
use quorate::client::Client;
use quorate::metadata::authorizer::{AuthorizerConfig, Principal};
use quorate::metadata::{
    AclOperation, AclPermission, ConfigKind, ConfigResource, MetadataImage, PatternType,
    ResourceType, decode_snapshot,
};
use quorate::protocol::extensions::{ConfirmedRead, Extension};
use quorate::protocol::messages::alter_user_scram_credentials::ScramCredentialUpsertion;
use quorate::protocol::messages::create_acls::AclCreation;
use quorate::protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate::protocol::messages::{
    AlterUserScramCredentialsRequest, CreateAclsRequest, DescribeClusterRequest,
    IncrementalAlterConfigsRequest,
};
use quorate::routing::Routes;
use quorate::sasl::{Credentials, Mechanism, MechanismConfig, SaslConfig, Secret};
use quorate::shards::WorkerSpec;
use quorate::storage::Retention;
use quorate::types::ScramMechanism;
use quorate::{ClientSecurity, ListenerSecurity, ObserverError, ObserverSpec};
use quorate_test_support::TIMEOUT;
use tokio::time::{sleep, timeout};

use crate::common::StandaloneController;

const PASSWORD_KEY: &str = "my.plugin.password";

fn login(user: &str) -> ClientSecurity {
    let credentials = Credentials::new(Mechanism::Plain, user, "pw");
    ClientSecurity::default().with_credentials(credentials)
}

async fn start_controller(chunk_bytes: Option<u32>) -> (StandaloneController, Client, PathBuf) {
    let mut first_segment = PathBuf::new();
    let controller = StandaloneController::start(|mut spec| {
        first_segment = spec.metadata_log_dir.join(format!("__cluster_metadata-0/{:020}.log", 0));
        let users = ["admin", "router", "observer", "worker", "stranger"]
            .map(|user| (user.to_owned(), Secret::new("pw")));
        let plain = MechanismConfig::new(users);
        let sasl = SaslConfig::new([(Mechanism::Plain, plain)]);
        spec.listeners[0].security = ListenerSecurity::default().with_sasl(sasl);
        spec.config.authorizer = Some(AuthorizerConfig::new([Principal::user("admin")]));
        spec.config.shards_enable = true;
        if let Some(chunk_bytes) = chunk_bytes {
            spec.log.segment_bytes = 1024;
            spec.raft.max_fetch_bytes = chunk_bytes;
            spec.snapshots.max_bytes_between_snapshots = 100;
            spec.snapshots.retention = Retention::new(Some(1), None);
            spec.snapshots.clean_every = Duration::from_millis(50);
        }
        spec.with_client_security(login("admin"))
    })
    .await;

    let admin =
        Client::connect_lazily(&controller.address, login("admin").connection_config()).unwrap();
    let allow = |user: &str| AclCreation {
        principal: format!("User:{user}"),
        host: "*".into(),
        permission_type: AclPermission::ALLOW.0,
        operation: AclOperation::READ.0,
        resource_type: ResourceType::TOPIC.0,
        resource_pattern_type: PatternType::LITERAL.0,
        resource_name: format!("quorate:{user}"),
        ..Default::default()
    };
    let allow_worker = |user| AclCreation {
        operation: AclOperation::WRITE.0,
        resource_pattern_type: PatternType::PREFIXED.0,
        resource_name: "quorate:worker:".into(),
        ..allow(user)
    };
    let creations =
        vec![allow("router"), allow("observer"), allow_worker("worker"), allow_worker("observer")];
    admin.send(&CreateAclsRequest { creations, ..Default::default() }).await.unwrap();
    (controller, admin, first_segment)
}

async fn store_secrets(admin: &Client, password: &str) {
    let resources = vec![AlterConfigsResource {
        resource_type: ConfigKind::BROKER.0,
        configs: vec![
            AlterableConfig::set_or_delete(PASSWORD_KEY, Some(password.to_owned())),
            AlterableConfig::set_or_delete("log.retention.ms", Some("77777".to_owned())),
        ],
        ..Default::default()
    }];
    admin.send(&IncrementalAlterConfigsRequest { resources, ..Default::default() }).await.unwrap();

    let upsertions = vec![ScramCredentialUpsertion {
        name: "alice".to_owned(),
        mechanism: 1,
        iterations: 4096,
        salt: "salt".into(),
        salted_password: format!("{password:32}").into(),
        ..Default::default()
    }];
    admin
        .send(&AlterUserScramCredentialsRequest { upsertions, ..Default::default() })
        .await
        .unwrap();
}

/// The password, a harmless value, and whether a SCRAM key has a byte other than zero.
fn secrets(image: &MetadataImage) -> (Option<&str>, Option<&str>, bool) {
    let value = |key| image.configs().get(&ConfigResource::cluster(), key);
    let user = image.scram().get(ScramMechanism(1), "alice").unwrap();
    let has_key =
        user.stored_key.iter().chain(&*user.server_key).chain(&*user.salt).any(|byte| *byte != 0);
    (value(PASSWORD_KEY), value("log.retention.ms"), has_key)
}

fn observer(controller: &StandaloneController, user: &str) -> ObserverSpec {
    ObserverSpec::new(&controller.address).unwrap().with_client_security(login(user))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_gets_blanks_from_the_log_and_from_a_snapshot() {
    // The second limit falls inside the snapshot's second batch.
    for chunk_bytes in [None, Some(50), Some(400)] {
        let (controller, admin, first_segment) = start_controller(chunk_bytes).await;
        store_secrets(&admin, "first").await;
        let is_ready = async {
            while chunk_bytes.is_some() && first_segment.exists() {
                store_secrets(&admin, "first").await;
            }
        };
        timeout(TIMEOUT, is_ready).await.unwrap();

        let router = timeout(TIMEOUT, Routes::start(observer(&controller, "router")))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(secrets(&router.image()), (Some("*****"), Some("77777"), false));
        let trusted = Routes::start(observer(&controller, "observer"));
        let trusted = timeout(TIMEOUT, trusted).await.unwrap().unwrap();
        assert_eq!(secrets(&trusted.image()), (Some("first"), Some("77777"), true));

        store_secrets(&admin, "the second").await;
        let has_followed = async {
            while secrets(&router.image()).0 != Some("**********") {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, has_followed).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_gets_blanks_unless_it_may_observe() {
    let (controller, admin, _) = start_controller(None).await;
    store_secrets(&admin, "first").await;

    for (user, password, has_key) in [("worker", "*****", false), ("observer", "first", true)] {
        let spec = WorkerSpec::new(&controller.address).unwrap().with_client_security(login(user));
        let worker = timeout(TIMEOUT, spec.start(())).await.unwrap().unwrap();
        assert_eq!(secrets(&worker.metadata().image), (Some(password), Some("77777"), has_key));
    }

    // Its credentials do not yield the whole log either.
    let whole = observer(&controller, "worker").start().await;
    assert!(matches!(whole, Err(ObserverError::Denied { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_permission_of_a_router_allows_no_stored_copy() {
    let (controller, ..) = start_controller(None).await;
    let directory = tempfile::tempdir().unwrap();

    let stored = observer(&controller, "router").with_log_dir(directory.path());
    assert!(matches!(Routes::start(stored).await, Err(ObserverError::Denied { .. })));
    assert!(matches!(
        observer(&controller, "router").start().await,
        Err(ObserverError::Denied { .. })
    ));

    let admin =
        AdminClient::new(&controller.address).unwrap().with_client_security(login("router"));
    let error = admin.backup(directory.path().join("backup")).await.unwrap_err().to_string();
    assert!(error.contains("quorate:observer"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_follower_of_the_metadata_gets_an_excerpt_and_it_has_no_secrets() {
    let (controller, admin, _) = start_controller(None).await;
    store_secrets(&admin, "hunter2").await;
    let ask = async |user| {
        let endpoint_type = DescribeClusterRequest::CONTROLLERS;
        let mut request = DescribeClusterRequest { endpoint_type, ..Default::default() };
        ConfirmedRead { topics: vec!["t".into()], ..Default::default() }
            .add_to(&mut request.unknown_tags);

        let client = Client::connect_lazily(&controller.address, login(user).connection_config());
        ConfirmedRead::find_in(&client.unwrap().send(&request).await.unwrap().unknown_tags)
    };

    assert_eq!(ask("stranger").await, None);
    for user in ["router", "observer", "admin"] {
        let snapshot = ask(user).await.unwrap().snapshot;
        let image = decode_snapshot(Default::default(), &snapshot).unwrap().image;
        assert_eq!(image.configs().iter().count(), 0);
        assert!(image.scram().get(ScramMechanism(1), "alice").is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_starts_with_the_latest_change_although_no_further_record_is_written() {
    let controller = StandaloneController::start(|mut spec| {
        spec.config.max_idle_interval = None;
        spec
    })
    .await;
    store_secrets(&Client::connect(&controller.address).await.unwrap(), "latest").await;

    let routes = Routes::start(ObserverSpec::new(&controller.address).unwrap());
    let image = timeout(TIMEOUT, routes).await.unwrap().unwrap().image();
    assert_eq!(secrets(&image).1, Some("77777"));
}
