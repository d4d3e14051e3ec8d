//! A server that does only the syncs and round trips of a quorum: the floor of `followers.rs`.
//!
//! For a create it sends a batch to two voters, which are threads behind sockets, and all three
//! append it to a file and sync. It responds after its own sync and that of one voter. Then each
//! follower gets the batch and its commit in one response. Nothing is decided, checked or applied.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;

use anyhow::{Context, bail};
use bytes::Bytes;
use quorate_benches::connection::MAX_FRAME;
use quorate_protocol::batch::encode_data_batch;
use quorate_protocol::messages::describe_quorum::{ResponsePartitionData, ResponseTopicData};
use quorate_protocol::messages::fetch::{FetchableTopicResponse, PartitionData};
use quorate_protocol::messages::{
    CreateTopicsResponse, DescribeQuorumResponse, FetchRequest, FetchResponse, Request, Response,
    decode_request,
};
use quorate_runtime::FramedStream;
use quorate_types::{Epoch, Offset, WallTime};
use tokio::runtime::Builder;
use tokio::sync::watch;

use crate::followers::PARTITIONS;

/// About the size of a PartitionRecord with three replicas.
const RECORD: Bytes = Bytes::from_static(&[1; 110]);

/// Starts the server, with its files in `directory`. Returns its address.
pub fn start(directory: &Path) -> anyhow::Result<String> {
    let log = ReplicatedLog {
        file: File::create(directory.join("leader"))?,
        acknowledging_voter: start_voter(File::create(directory.join("voter-1"))?, true)?,
        silent_voter: start_voter(File::create(directory.join("voter-2"))?, false)?,
    };
    let server = Arc::new(Server { log: Mutex::new(log), last_batch: watch::Sender::default() });

    let runtime = Builder::new_current_thread().enable_all().build()?;
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
    let address = listener.local_addr()?.to_string();
    thread::spawn(move || {
        runtime.block_on(async {
            while let Ok((socket, _)) = listener.accept().await {
                // The load reports a connection that ends with an error.
                tokio::spawn(server.clone().serve(socket));
            }
        });
    });
    Ok(address)
}

/// The last committed batch.
#[derive(Clone, Default)]
struct LastBatch {
    bytes: Bytes,
    end: i64,
}

struct Server {
    log: Mutex<ReplicatedLog>,
    last_batch: watch::Sender<LastBatch>,
}

impl Server {
    async fn serve(self: Arc<Self>, socket: tokio::net::TcpStream) -> anyhow::Result<()> {
        let mut stream =
            FramedStream::accept(socket, None, false, crate::unlimited_memory()).await?;
        while let Some(frame) = stream.read_frame(MAX_FRAME).await? {
            let (header, request) = decode_request(&frame)?;
            let response = match request {
                Request::CreateTopics(_) => self.create()?,
                Request::Fetch(request) => self.fetch(&request).await?,
                Request::DescribeQuorum(_) => self.describe_quorum(),
                other => bail!("{} is not supported", other.key()),
            };
            stream
                .write_frame(response.to_frame(header.api_version, header.correlation_id)?)
                .await?;
        }
        Ok(())
    }

    /// Blocks the server's only thread, so the followers are served after the response.
    fn create(&self) -> anyhow::Result<Response> {
        let base = self.last_batch.borrow().end;
        let records = vec![RECORD; PARTITIONS + 1];
        let bytes = encode_data_batch(Offset(base), Epoch(0), WallTime(0), &records)?;
        self.log.lock().expect("no connection panics").commit(&bytes)?;

        self.last_batch.send_replace(LastBatch { bytes, end: base + records.len() as i64 });
        Ok(CreateTopicsResponse::default().into())
    }

    /// The load waits for all followers after each create, so none needs an earlier batch.
    async fn fetch(&self, request: &FetchRequest) -> anyhow::Result<Response> {
        let position = request.topics.first().and_then(|topic| topic.partitions.first());
        let offset = position.context("the fetch has no partition")?.fetch_offset;

        let mut log = PartitionData { high_watermark: offset, ..Default::default() };
        if request.max_wait_ms > 0 {
            let mut batches = self.last_batch.subscribe();
            let batch = batches.wait_for(|batch| batch.end > offset).await?.clone();
            log.high_watermark = batch.end;
            log.records = Some(batch.bytes);
        }

        let topic = FetchableTopicResponse { partitions: vec![log], ..Default::default() };
        Ok(FetchResponse { responses: vec![topic], ..Default::default() }.into())
    }

    fn describe_quorum(&self) -> Response {
        let high_watermark = self.last_batch.borrow().end;
        let log = ResponsePartitionData { high_watermark, ..Default::default() };
        let topic = ResponseTopicData { partitions: vec![log], ..Default::default() };
        DescribeQuorumResponse { topics: vec![topic], ..Default::default() }.into()
    }
}

struct ReplicatedLog {
    file: File,
    acknowledging_voter: TcpStream,
    silent_voter: TcpStream,
}

impl ReplicatedLog {
    /// Returns when a majority has the batch on disk.
    fn commit(&mut self, batch: &[u8]) -> io::Result<()> {
        self.acknowledging_voter.write_all(batch)?;
        self.silent_voter.write_all(batch)?;
        self.file.write_all(batch)?;
        self.file.sync_data()?;
        self.acknowledging_voter.read_exact(&mut [0])
    }
}

/// Starts a voter that appends what it receives to `file`. Returns the connection to it.
fn start_voter(mut file: File, acknowledges: bool) -> io::Result<TcpStream> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let connection = TcpStream::connect(listener.local_addr()?)?;
    let (mut leader, _) = listener.accept()?;
    connection.set_nodelay(true)?;
    leader.set_nodelay(true)?;

    thread::spawn(move || -> io::Result<()> {
        // A batch is so small that it arrives in one piece.
        let mut batch = [0; 4096];
        while let size @ 1.. = leader.read(&mut batch)? {
            file.write_all(&batch[..size])?;
            file.sync_data()?;
            if acknowledges {
                leader.write_all(&[0])?;
            }
        }
        Ok(())
    });
    Ok(connection)
}
