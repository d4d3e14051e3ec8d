//! Ordinary mistakes of an operator, none of which may lose a tenant's data or bring deleted data
//! back.
//!
//! These tests change the stored files, so they always use a directory.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate::routing::Routes;
use reqwest::{Method, StatusCode};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::{Process, Site, wait_until};

const SECRET: &str = "the value of a deleted tenant";

fn site() -> Site {
    let mut site = Site::new();
    site.storage = site.directory.path().join("shards").display().to_string();
    site
}

/// Starts a controller, a worker and a router. The tenant `demo` has one shard, and `key` has that
/// value.
async fn start(site: &Site, value: &str) -> [Process; 3] {
    let controller = site.controller();
    assert!(site.run("admin", "create demo --shards 1"));
    let worker = site.worker();
    let router = site.router();
    router.put("key", value).await;
    [controller, worker, router]
}

async fn create_demo_again(site: &Site) {
    wait_until("creation", async || site.run("admin", "create demo --shards 1")).await;
}

fn shell(site: &Site, script: &str) -> bool {
    Command::new("sh").args(["-c", script]).current_dir(&site.directory).status().unwrap().success()
}

fn stores_secret(site: &Site) -> bool {
    shell(site, &format!("grep -rqs '{SECRET}' shards"))
}

fn spawn_with_log(site: &Site, name: &str, command: &mut Command) -> (Process, PathBuf) {
    let log = site.directory.path().join(format!("{name}.log"));
    (Process::spawn(command.stderr(File::create(&log).unwrap())), log)
}

async fn wait_for_log(log: &Path, text: &str) {
    wait_until(text, async || fs::read_to_string(log).unwrap().contains(text)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistyped_copied_or_foreign_storage_is_refused() {
    let site = site();
    let [_controller, _worker, router] = start(&site, "value").await;
    shell(
        &site,
        "cp -R shards copy; mkdir foreign; sed s/Hn4x/AAAA/ shards/identity.json >foreign/identity.json",
    );

    for (storage, cause) in [
        ("typo", "has no identity.json"),
        ("copy", "is a copy of"),
        ("foreign", "belongs to the cluster AAAA"),
    ] {
        for arguments in ["worker", "create other", "delete demo", "adopt"] {
            let mut command = site.command("", arguments);
            let (mut process, log) =
                spawn_with_log(&site, storage, command.env("STORAGE", storage));
            wait_for_log(&log, cause).await;
            assert!(!process.child.wait().unwrap().success(), "{arguments} on {storage}");
        }
    }
    assert_eq!(router.get("key").await.as_deref(), Some("value"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_database_stays_closed_until_its_restore_is_finished() {
    let site = site();
    let [_controller, worker, router] = start(&site, "old").await;
    worker.terminate().await;
    assert!(shell(&site, "cp -R shards/databases first-half"));

    let worker = site.worker();
    router.put("key", "new").await;
    worker.terminate().await;
    assert!(shell(&site, "mv shards/databases saved"));

    let (_worker, log) = spawn_with_log(&site, "worker", &mut site.command("", "worker"));
    wait_for_log(&log, "is missing from the storage").await;
    assert!(site.run("admin", "create demo --shards 1"));
    assert!(!site.run("admin", "finish-restore demo"));

    // The older objects form a valid database, so nothing in them shows that the copy goes on.
    assert!(shell(&site, "test ! -e shards/databases && mv first-half shards/databases"));
    tokio::select! {
        value = router.get("key") => panic!("a half-restored database has responded with {value:?}"),
        () = wait_for_log(&log, "stays closed") => {}
    }

    assert!(shell(&site, "cp -R saved/. shards/databases"));
    assert!(site.run("admin", "finish-restore demo"));
    assert_eq!(router.get("key").await.as_deref(), Some("new"));
}

/// Forwards a connection, and reports each request that deletes a tenant.
async fn record_deletions(
    mut client: TcpStream,
    server: String,
    deletions: mpsc::UnboundedSender<Vec<u8>>,
) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();

    let requests = async {
        while let Ok(size) = from_client.read_u32().await {
            let mut frame = size.to_be_bytes().to_vec();
            (&mut from_client).take(size.into()).read_to_end(&mut frame).await?;
            to_server.write_all(&frame).await?;
            if String::from_utf8_lossy(&frame).contains("\"Delete\"") {
                deletions.send(frame).unwrap();
            }
        }
        to_server.shutdown().await
    };
    tokio::try_join!(requests, copy(&mut from_server, &mut to_client)).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_deletion_spares_the_next_tenant_of_that_name() {
    let site = site();
    let proxy = TcpListener::bind(&site.controller).await.unwrap();
    let address = Site::new().controller;
    let arguments =
        format!("controller --id 1 --standalone --directory controller --listen {address}");
    let _controller = Process::spawn(&mut site.command("", &arguments));

    let (sender, mut deletions) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((client, _)) = proxy.accept().await {
            tokio::spawn(record_deletions(client, address.clone(), sender.clone()));
        }
    });

    let _worker = site.worker();
    let router = site.router();
    assert!(site.run("admin", "create demo --shards 1") && site.run("admin", "delete demo"));
    create_demo_again(&site).await;
    router.put("key", "new").await;

    let mut retry = TcpStream::connect(&site.controller).await.unwrap();
    retry.write_all(&deletions.try_recv().unwrap()).await.unwrap();
    retry.read_u32().await.unwrap();

    // A new router has every acknowledged change.
    assert_eq!(site.router().get("key").await.as_deref(), Some("new"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_write_does_not_reach_the_next_tenant_of_that_name() {
    let site = site();
    let [_controller, _worker, router] = start(&site, "old").await;

    // The interim response shows that the router has begun to handle the request.
    let mut client = TcpStream::connect(&router.address).await.unwrap();
    let head = "PUT /tenants/demo/keys/key HTTP/1.1\r\nexpect: 100-continue\r\nconnection: close\r\ncontent-length: 4\r\n\r\n";
    client.write_all(head.as_bytes()).await.unwrap();
    client.read_u8().await.unwrap();

    assert!(site.run("admin", "delete demo"));
    create_demo_again(&site).await;
    router.put("key", "new").await;

    client.write_all(b"late").await.unwrap();
    client.read_to_end(&mut Vec::new()).await.unwrap();
    assert_eq!(router.get("key").await.as_deref(), Some("new"));
}

#[tokio::test(flavor = "multi_thread")]
async fn adoption_repeats_the_creations_and_deletions_since_the_backup() {
    let site = site();
    let controller = site.controller();
    assert!(
        site.run("admin", "create demo --shards 2") && site.run("admin", "create gone --shards 1")
    );
    controller.terminate().await;
    assert!(shell(&site, "cp -R controller backup"));

    let controller = site.controller();
    let worker = site.worker();
    let router = site.router();
    router.put("old", SECRET).await;
    assert!(site.run("admin", "delete demo") && site.run("admin", "create late --shards 3"));
    create_demo_again(&site).await;
    router.put("key", "new").await;
    assert!(router.send(Method::PUT, "/tenants/late/keys/key", "late").await.0.is_success());

    // No worker sees these deletions.
    drop((worker, router));
    for arguments in ["delete gone", "create brief --shards 1", "delete brief"] {
        assert!(site.run("admin", arguments));
    }
    drop(controller);
    assert!(shell(&site, "rm -r controller && mv backup controller"));

    let _controller = site.controller();
    let _worker = site.worker();
    for arguments in
        ["create late --shards 3", "delete late", "delete demo", "create gone --shards 1"]
    {
        assert!(!site.run("admin", arguments), "{arguments} before the adoption");
    }

    // A client would take a 404 for a key that does not exist, or whose deletion is done.
    let router = site.router();
    for (tenant, expected) in
        [("late", StatusCode::SERVICE_UNAVAILABLE), ("brief", StatusCode::NOT_FOUND)]
    {
        for method in [Method::GET, Method::DELETE] {
            let response = router.send(method, &format!("/tenants/{tenant}/keys/key"), "").await;
            assert_eq!(response.0, expected, "{tenant}");
        }
    }
    assert!(site.run("admin", "adopt") && site.run("admin", "adopt"));

    let router = site.router();
    assert_eq!(router.get("key").await.as_deref(), Some("new"));
    assert_eq!(router.get("old").await, None);
    assert_eq!(router.send(Method::GET, "/tenants/late/keys/key", "").await.1, "late");
    for name in ["gone", "brief"] {
        let response = router.send(Method::PUT, &format!("/tenants/{name}/keys/key"), "").await;
        assert_eq!(response.0, StatusCode::NOT_FOUND, "{name}");
    }
    assert!(!stores_secret(&site));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_deletion_can_be_forced_and_the_next_worker_removes_the_data() {
    let site = site();
    let _controller = site.controller();

    // Nothing reveals a wrong storage before the first tenant exists.
    let lost = Process::spawn(site.command("", "worker").env("STORAGE", "typo")).started("worker");
    assert!(site.run("admin", "create demo --shards 1"));
    assert!(shell(&site, &format!("cd shards/databases/*/0 && echo {SECRET} >object")));

    let routes = Routes::follow(&site.controller).await.unwrap();
    wait_until("the end of the deletion", async || {
        assert!(site.run("admin", "delete demo --force"));
        sleep(Duration::from_secs(1)).await;
        routes.image().topics().is_empty()
    })
    .await;
    assert!(stores_secret(&site));

    drop(lost);
    let _worker = site.worker();
    wait_until("the removal", async || !stores_secret(&site)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_off_worker_that_stops_does_not_bring_deleted_data_back() {
    let site = site();
    let [controller, mut old, _router] = start(&site, SECRET).await;
    assert!(stores_secret(&site));

    old.signal("STOP");
    let successor = site.worker();
    assert!(site.run("admin", "delete demo"));
    wait_until("the deletion", async || !stores_secret(&site)).await;

    drop((controller, successor));
    old.signal("TERM");
    old.signal("CONT");
    wait_until("exit", async || {
        let has_exited = old.child.try_wait().unwrap().is_some();
        assert!(!stores_secret(&site));
        has_exited
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_controllers_create_a_cluster_only_on_request() {
    let mut site = site();
    site.controller = format!("{},{}", site.controller, Site::new().controller);
    let command = |id: i32| site.command("", &format!("controller --id {id} --directory {id}"));

    let (first, log) = spawn_with_log(&site, "first", &mut command(1));
    let _second = Process::spawn(&mut command(2));
    wait_for_log(&log, "restore a backup").await;

    drop(first);
    let _first = Process::spawn(command(1).env("BOOTSTRAP", "true"));
    assert!(site.run("admin", "create demo --shards 1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn other_controllers_with_the_same_cluster_id_take_the_storage_over_only_on_request() {
    let site = site();
    let lost = start(&site, "value").await;
    assert!(site.run("admin", "create unwanted --shards 1"));
    drop(lost);
    assert!(shell(&site, "rm -r controller && mv shards/tenants/unwanted ."));

    let _controller = site.controller();
    for arguments in ["adopt", "create other", "delete demo", "worker"] {
        assert!(!site.run("admin", arguments), "{arguments}");
    }
    assert!(site.run("admin", "adopt --take-over"));
    let _worker = site.worker();
    assert_eq!(site.router().get("key").await.as_deref(), Some("value"));

    // A tenant that only the storage has can be deleted without serving it again.
    let mut objects = fs::read_dir(site.directory.path().join("unwanted")).unwrap();
    let data_id = objects.next().unwrap().unwrap().file_name();
    assert!(shell(&site, "mv unwanted shards/tenants"));
    assert!(!site.run("admin", "create unwanted"));
    assert!(site.run("admin", &format!("delete unwanted --data-id {}", data_id.display())));
    assert!(site.run("admin", "create unwanted"));
}
