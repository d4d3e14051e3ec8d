//! The load generator's multiplexed connection to one node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::Context;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use crate::protocol::{Request, Response, receive_frames, send_frames};

/// The callers that wait, by correlation id; `None` after the connection has ended.
type Pending = Mutex<Option<BTreeMap<u64, oneshot::Sender<Response>>>>;

pub struct Connection {
    requests: mpsc::UnboundedSender<(u64, Request)>,
    pending: Arc<Pending>,
    next_correlation_id: AtomicU64,
}

impl Connection {
    pub async fn open(address: &str) -> anyhow::Result<Connection> {
        let socket = TcpStream::connect(address).await.context(address.to_owned())?;
        socket.set_nodelay(true)?;
        let (reader, writer) = socket.into_split();
        let (requests, queue) = mpsc::unbounded_channel();
        tokio::spawn(send_frames(writer, queue));

        let pending = Arc::new(Pending::new(Some(BTreeMap::new())));
        let callers = pending.clone();
        tokio::spawn(async move {
            let respond = |correlation_id, response| {
                let mut callers = callers.lock().unwrap();
                let caller = callers.as_mut().and_then(|callers| callers.remove(&correlation_id));
                if let Some(caller) = caller {
                    let _ = caller.send(response);
                }
            };
            let _ = receive_frames(reader, respond).await;
            *callers.lock().unwrap() = None;
        });
        Ok(Connection { requests, pending, next_correlation_id: AtomicU64::new(0) })
    }

    pub fn is_closed(&self) -> bool {
        self.pending.lock().unwrap().is_none()
    }

    pub async fn call(&self, request: Request) -> anyhow::Result<Response> {
        const CLOSED: &str = "a node has closed its connection";
        let correlation_id = self.next_correlation_id.fetch_add(1, Ordering::Relaxed);
        let (caller, response) = oneshot::channel();
        self.pending.lock().unwrap().as_mut().context(CLOSED)?.insert(correlation_id, caller);

        self.requests.send((correlation_id, request)).ok().context(CLOSED)?;
        response.await.context(CLOSED)
    }
}
