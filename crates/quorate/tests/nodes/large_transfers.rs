//! Transfers that take longer than the timeouts of their clients.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quorate::admin::AdminClient;
use quorate::client::{Client, ConnectionConfig};
use quorate::protocol::messages::CreateTopicsRequest;
use quorate::protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use quorate::{ControllerSpec, NodeId, RunningController, StartMode};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;

/// Each transfer takes longer. Applying the metadata must not, also on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Starts a proxy that forwards about 100 KB/s on each connection. Returns its address.
fn start_slow_proxy(server: SocketAddr) -> io::Result<String> {
    async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> io::Result<()> {
        let mut buffer = vec![0; 16 * 1024];
        while let count @ 1.. = from.read(&mut buffer).await? {
            to.write_all(&buffer[..count]).await?;
            sleep(Duration::from_secs_f64(count as f64 / 100_000.0)).await;
        }
        Ok(())
    }

    // A link holds few bytes, but a socket on loopback would accept a whole request.
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(16 * 1024)?;
    socket.bind(SocketAddr::from(([127, 0, 0, 1], 0)))?;
    let listener = socket.listen(64)?;
    let address = listener.local_addr()?.to_string();

    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await
            && let Ok(server) = TcpStream::connect(server).await
        {
            let (from_client, to_client) = client.into_split();
            let (from_server, to_server) = server.into_split();
            tokio::spawn(forward(from_client, to_server));
            tokio::spawn(forward(from_server, to_client));
        }
    });
    Ok(address)
}

/// A controller with about 500 KB of metadata, and the address of the slow proxy that it
/// advertises.
async fn start_distant_controller(directory: &TempDir) -> (RunningController, String) {
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = start_slow_proxy(socket.local_addr().unwrap()).unwrap();
    let spec = ControllerSpec::new(NodeId(1), directory.path().join("log"), &address).unwrap();
    let mut spec = spec.with_start_mode(StartMode::Standalone).with_socket(socket);
    spec.config.shards_enable = true;
    let controller = spec.start().await.unwrap();

    // One large topic would stall a debug build for so long that the client sends its request
    // again.
    let admin = AdminClient::new(&address).unwrap();
    for number in 0..18 {
        admin.create_single_owner_topic(&format!("t{number}"), 500).await.unwrap();
    }
    (controller, address)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_may_take_longer_than_its_timeout() {
    let directory = TempDir::new().unwrap();
    let (_controller, address) = start_distant_controller(&directory).await;
    let admin = AdminClient::new(&address).unwrap().with_timeout(TIMEOUT);
    assert!(admin.backup(directory.path().join("backup")).await.unwrap().size_bytes > 450_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metadata_for_a_call_may_take_longer_than_its_timeout() {
    let directory = TempDir::new().unwrap();
    let (_controller, address) = start_distant_controller(&directory).await;
    let admin = AdminClient::new(&address).unwrap().with_timeout(TIMEOUT);
    assert_eq!(admin.retry_all_quarantined_shards().await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_request_may_take_longer_than_its_timeout() {
    let directory = TempDir::new().unwrap();
    let (_controller, address) = start_distant_controller(&directory).await;
    let config = CreatableTopicConfig { value: Some("x".repeat(30_000)), ..Default::default() };
    let topic =
        CreatableTopic { name: "t".into(), configs: vec![config; 30], ..Default::default() };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };

    let client = Client::connect_lazily(&address, ConnectionConfig::with_timeout(TIMEOUT)).unwrap();
    client.send_with_retries(&request, |_| false).await.unwrap();
}
