//! What the binary does for its controller, a program does for one in its own process.

use quorate::admin::AdminClient;
use quorate::backup::TakeBackupError;
use quorate::controller::manager::{Manager, Tx};
use quorate::controller::{ApiError, Plugins};
use quorate::health::ProblemKind;
use quorate::metadata::Table;
use quorate::metadata::directory::StoredMetadata;
use quorate::storage::LogSource;
use quorate::storage::vfs::OsVfs;
use quorate::{ClientSecurity, ControllerSpec, ManagerClient, NodeId};

use crate::common::*;

const TLS_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../quorate-runtime/tests/data/tls");

const ROUTES: Table<String, String> = Table::new("routes");

struct Router;

impl Manager for Router {
    type Request = (String, String);
    type Response = ();

    fn handle(&self, tx: &mut Tx<'_>, (name, address): Self::Request) -> Result<(), ApiError> {
        tx.put(ROUTES, &name, &address)
    }
}

#[tokio::test]
async fn a_client_with_a_certificate_calls_a_manager_and_backs_up_its_tables()
-> Result<(), Box<dyn std::error::Error>> {
    let data = tempfile::tempdir()?;
    let sockets = [(); 3].map(|()| bind_free_port());
    let addresses =
        sockets.each_ref().map(|it| format!("localhost:{}", it.local_addr().unwrap().port()));
    let addresses = addresses.join(",");
    let authority = format!("{TLS_DIR}/ca.pem");

    let mut controllers = Vec::new();
    for (id, socket) in (1..).zip(sockets) {
        let mut spec = ControllerSpec::new(NodeId(id), log_dir(data.path(), id), &addresses)?
            .with_socket(socket)
            .with_tls_files(format!("{TLS_DIR}/server.pem"), &authority)?;
        spec.config.plugins = Plugins::default().with_manager(Router);
        controllers.push(spec.start().await?);
    }

    let key = std::fs::read(format!("{TLS_DIR}/alice.pem"))?;
    let security = ClientSecurity::from_pem(&std::fs::read(authority)?, Some(&key))?;
    let client = ManagerClient::<Router>::new(&addresses)?.with_client_security(security.clone());
    client.call(&("search".into(), "10.0.0.7:80".into())).await?;

    let path = data.path().join("backup");
    AdminClient::new(&addresses)?.with_client_security(security).backup(&path).await?;
    let backup = LogSource::open(&OsVfs, &path)?;
    let image = StoredMetadata::read(backup.vfs(), backup.dir())?.image;
    assert_eq!(ROUTES.get(&image, "search")?.as_deref(), Some("10.0.0.7:80"));

    for controller in controllers {
        controller.shutdown().await?;
    }
    Ok(())
}

#[tokio::test]
async fn three_controllers_with_tls_take_a_backup_and_say_whether_one_may_stop() {
    let data = tempfile::tempdir().unwrap();
    let sockets = [(); 3].map(|()| bind_free_port());
    let addresses =
        sockets.each_ref().map(|it| format!("localhost:{}", it.local_addr().unwrap().port()));

    let mut controllers = Vec::new();
    for (id, socket) in (1..).zip(sockets) {
        let spec = ControllerSpec::new(NodeId(id), log_dir(data.path(), id), &addresses.join(","));
        let spec = spec.unwrap().with_socket(socket);
        let spec =
            spec.with_tls_files(format!("{TLS_DIR}/server.pem"), format!("{TLS_DIR}/ca.pem"));
        controllers.push(spec.unwrap().start().await.unwrap());
    }
    let end = controllers[0].watch().next().await.unwrap().end;

    let path = data.path().join("backup");
    let backup = controllers[0].backup(&path).await.unwrap();
    assert_eq!(Some(&*backup.cluster_id), controllers[0].cluster_id());
    assert!(backup.end.offset >= end);
    assert_eq!(LogSource::open(&OsVfs, &path).unwrap().end(), backup.end);
    let refused = controllers[0].backup(data.path()).await;
    assert!(matches!(refused, Err(TakeBackupError::Output(_) | TakeBackupError::Storage(_))));

    let check = controllers[0].health_check();
    let may_stop = async { while !check.without_node(NodeId(3)).await.is_ok() {} };
    tokio::time::timeout(2 * TIMEOUT, may_stop).await.unwrap();
    controllers.pop().unwrap().shutdown().await.unwrap();

    let health = check.without_node(NodeId(2)).await;
    assert!(!health.is_ok());
    let is_about_third = |it: &quorate::health::Problem| {
        it.node == Some(NodeId(3)) && it.kind != ProblemKind::Unknown
    };
    assert!(check.cluster().await.problems.iter().any(is_about_third));
    for controller in controllers {
        controller.shutdown().await.unwrap();
    }
}

#[test]
fn a_dynamic_quota_limits_the_connections() {
    let (cluster, _controller) = start_single_controller(Default::default());
    let client = cluster.client(NodeId(1));
    let request = set_broker_default_request("max.connections.per.ip", "1");
    client.send(&request).unwrap();

    assert!(eventually(|| connect(&cluster.address(NodeId(1))).is_err()));
}
