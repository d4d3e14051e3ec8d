//! Values and responses that are larger than a batch of the log, which has at most 8 MiB.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use quorate_client::{Connection, ConnectionConfig};
use quorate_protocol::codec::Message;
use quorate_protocol::extensions::ServiceRequestData;
use quorate_protocol::messages::EnvelopeRequest;
use quorate_service::prelude::*;
use quorate_service::{EncodingError, ServiceRequestId, backup_from_directory, restore};
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::common::{on_slow_clock, peers};

const MIB: usize = 1024 * 1024;

/// One text that grows. Its snapshot is one record.
struct Text;

#[derive(Serialize, Deserialize)]
enum Request {
    /// Appends this many bytes.
    Append(usize),
    /// Responds with this many bytes.
    Respond(usize),
    AppendAndRespond(usize),
    /// Responds with this many bytes while the text is empty, and appends a byte otherwise.
    RespondOrAppend(usize),
}

impl StateMachine for Text {
    type State = Arc<String>;
    type Record = String;
    type Request = Request;
    type Response = String;

    fn apply(text: &mut Self::State, suffix: &String) {
        Arc::make_mut(text).push_str(suffix);
    }

    fn snapshot(text: Self::State) -> impl Iterator<Item = String> + Send + 'static {
        std::iter::once(text.to_string())
    }

    fn handle(
        &self,
        changes: &mut Changes<'_, Self>,
        request: &Request,
    ) -> Result<String, EarlyReturn> {
        let (appended, responded) = match *request {
            Request::Append(bytes) => (bytes, 0),
            Request::Respond(bytes) => (0, bytes),
            Request::AppendAndRespond(bytes) => (1, bytes),
            Request::RespondOrAppend(bytes) if changes.state().is_empty() => (0, bytes),
            Request::RespondOrAppend(_) => (1, 0),
        };
        if appended > 0 {
            // Each part differs from the others, so parts in the wrong order are noticed.
            let part = format!("{:07}", changes.next_offset()).repeat(appended.div_ceil(7));
            changes.push(part[..appended].to_owned())?;
        }
        Ok("x".repeat(responded))
    }

    // JSON needs seconds for these sizes in an unoptimized build.
    fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, EncodingError> {
        let mut bytes = Vec::new();
        ciborium::into_writer(value, &mut bytes)?;
        Ok(bytes)
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EncodingError> {
        Ok(ciborium::from_reader(bytes)?)
    }
}

async fn start_all(directory: &Path, peers: &Peers) -> Vec<RunningService<Text>> {
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let files = directory.join(id.to_string());
        nodes.push(ServiceSpec::new(Text, NodeId(id), files, peers).start().await.unwrap());
    }
    nodes
}

async fn submit_with_id(
    node: &RunningService<Text>,
    id: ServiceRequestId,
    request: Request,
) -> Result<usize, RequestError> {
    node.submit_with_id(id, request).await.map(|response| response.len())
}

async fn text_length(node: &RunningService<Text>) -> usize {
    node.read().await.unwrap().state.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_without_records_gets_a_large_response_also_when_it_is_retried() {
    let directory = TempDir::new().unwrap();
    let nodes = start_all(directory.path(), &peers(1..=3)).await;
    let id = ServiceRequestId::random();
    for node in &nodes {
        assert_eq!(submit_with_id(node, id, Request::Respond(9 * MIB)).await, Ok(9 * MIB));
    }

    // An attempt that arrives late must not take effect: the client has a response that says
    // otherwise.
    let node = &nodes[0];
    let id = ServiceRequestId::random();
    assert_eq!(submit_with_id(node, id, Request::RespondOrAppend(9 * MIB)).await, Ok(9 * MIB));
    node.submit(Request::Append(5)).await.unwrap();
    let late = submit_with_id(node, id, Request::RespondOrAppend(9 * MIB)).await;
    assert_eq!(late, Err(RequestError::ResponseLost));
    assert_eq!(text_length(node).await, 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_above_its_limit_is_refused_by_every_node_and_changes_nothing() {
    let directory = TempDir::new().unwrap();
    let nodes = start_all(directory.path(), &peers(1..=3)).await;
    for node in &nodes {
        let refused = node.submit(Request::AppendAndRespond(9 * MIB)).await;
        assert_eq!(refused.map(|response| response.len()), Err(RequestError::TooLarge));
        let refused = submit_with_id(node, ServiceRequestId::random(), Request::Respond(33 * MIB));
        assert_eq!(refused.await, Err(RequestError::TooLarge));
    }
    assert_eq!(text_length(&nodes[0]).await, 0);

    let id = ServiceRequestId::random();
    for node in &nodes {
        let response = submit_with_id(node, id, Request::AppendAndRespond(7 * MIB)).await;
        assert_eq!(response, Ok(7 * MIB));
    }
    assert_eq!(text_length(&nodes[0]).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn many_large_responses_do_not_close_the_connection() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=1);
    let node = ServiceSpec::new(Text, NodeId(1), directory.path(), &peers)
        .with_start_mode(StartMode::Standalone)
        .start()
        .await
        .unwrap();
    node.read().await.unwrap();

    // A `Client` would hide a closed connection by retrying its requests.
    let address = peers.to_string().split_once('@').unwrap().1.to_owned();
    let config = ConnectionConfig::with_timeout(Duration::from_secs(120));
    let connection = Arc::new(Connection::open(&address, &config).await.unwrap());

    // The first burst meets a new connection, and the second one follows small responses.
    for bytes in [MIB, 1, 200 * 1024] {
        let payload = Text::encode(&Request::Respond(bytes)).unwrap().into();
        let request_data =
            ServiceRequestData { payload, ..Default::default() }.to_bytes(0).unwrap();
        let envelope = EnvelopeRequest { request_data, ..Default::default() };
        let mut tasks = JoinSet::new();
        for _ in 0..512 {
            let connection = Arc::clone(&connection);
            let envelope = envelope.clone();
            tasks.spawn(async move {
                let response = connection.send(&envelope).await.unwrap();
                assert!(response.response_data.unwrap().len() > bytes);
            });
        }
        tasks.join_all().await;
    }
}

/// Forwards one connection, with responses at about 300 KB/s.
async fn forward_slowly(listener: TcpListener, server: String) -> std::io::Result<()> {
    let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
    let (mut from_server, mut to_server) = TcpStream::connect(server).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });

    let mut buffer = vec![0; 16 * 1024];
    while let count @ 1.. = from_server.read(&mut buffer).await? {
        to_client.write_all(&buffer[..count]).await?;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_on_a_slow_link_outlasts_the_timeout_unless_the_request_may_be_a_retry() {
    let directory = TempDir::new().unwrap();
    let peers = peers(1..=1);
    let spec = ServiceSpec::new(Text, NodeId(1), directory.path(), &peers);
    let node = spec.with_start_mode(StartMode::Standalone).start().await.unwrap();
    node.read().await.unwrap();

    on_slow_clock(async {
        let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::<Text>::new(&proxy.local_addr().unwrap().to_string())
            .with_timeout(Duration::from_secs(1));
        tokio::spawn(forward_slowly(
            proxy,
            peers.to_string().split_once('@').unwrap().1.to_owned(),
        ));

        let request = || Request::Respond(MIB / 2);
        let response = client.submit(request()).await;
        assert_eq!(response.map(|text| text.len()), Ok(MIB / 2));
        let response = client.submit_with_id(ServiceRequestId::random(), request()).await;
        assert_eq!(response.map(|text| text.len()), Err(RequestError::OutcomeUnknown));
    });
}

fn has_large_snapshot(directory: &Path) -> bool {
    let mut files = fs::read_dir(directory.join("__cluster_metadata-0")).unwrap().flatten();
    files.any(|file| {
        file.path().extension().is_some_and(|extension| extension == "checkpoint")
            && file.metadata().is_ok_and(|metadata| metadata.len() > 8 * MIB as u64)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_larger_than_a_batch_survives_snapshots_backups_and_their_transfer() {
    let old = TempDir::new().unwrap();
    let addresses = peers(1..=3);
    let nodes = start_all(old.path(), &addresses).await;
    // A node writes a snapshot after 20 MiB of records.
    for _ in 0..11 {
        nodes[0].submit(Request::Append(2 * MIB)).await.unwrap();
    }
    let text = nodes[0].read().await.unwrap().state;
    assert_eq!(text.len(), 22 * MIB);
    let backup = old.path().join("text.backup");
    nodes[0].backup(&backup).await.unwrap();

    let written = async {
        while !has_large_snapshot(&old.path().join("1")) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), written).await.expect("a snapshot");
    drop(nodes);
    let nodes = start_all(old.path(), &addresses).await;
    assert!(nodes[0].read().await.unwrap().state == text, "after a restart");
    drop(nodes);
    backup_from_directory::<Text>(old.path().join("1"), &backup).unwrap();

    // The log of a restored service begins with the snapshot, so an empty node has to fetch it.
    let new = TempDir::new().unwrap();
    for id in 1..=3 {
        restore::<Text>(&backup, NodeId(id), new.path().join(id.to_string())).unwrap();
    }
    let mut nodes = start_all(new.path(), &addresses).await;
    assert!(nodes[0].read().await.unwrap().state == text, "after the restore");
    for _ in 0..5 {
        nodes[0].submit(Request::Append(2 * MIB)).await.unwrap();
    }
    let text = nodes[0].read().await.unwrap().state;
    drop(nodes.pop());
    fs::remove_dir_all(new.path().join("3")).unwrap();
    let empty =
        ServiceSpec::new(Text, NodeId(3), new.path().join("3"), &addresses).start().await.unwrap();

    // It gets the records after the snapshot in several fetches, and shows no state before it has
    // them all.
    let first = tokio::time::timeout(Duration::from_secs(60), empty.watch().next()).await;
    let first = first.unwrap().unwrap().state;
    assert_eq!(first.len(), text.len());
    assert!(first == text, "after the transfer");
}
