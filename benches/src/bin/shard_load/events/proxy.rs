//! Proxies in front of the controllers that can lose the responses to heartbeats. Workers then keep
//! their sessions, and lose their leases. The proxies can also cut the workers off, and let all
//! other clients through.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use quorate::metadata::shards::FIRST_DRAWN_ID;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::processes::PROXIED_PORT;

const BROKER_HEARTBEAT_KEY: i16 = 63;

#[derive(Clone)]
pub struct Proxies {
    drops_responses: Arc<AtomicBool>,
    are_workers_cut_off: Arc<AtomicBool>,
}

impl Proxies {
    /// Listens at the addresses of the controllers, until the runtime ends.
    pub async fn start(controllers: &str) -> io::Result<Proxies> {
        let proxies =
            Proxies { drops_responses: Arc::default(), are_workers_cut_off: Arc::default() };
        for address in controllers.split(',') {
            let listener = TcpListener::bind(address).await?;
            let proxies = proxies.clone();
            let target = SocketAddr::new(listener.local_addr()?.ip(), PROXIED_PORT);
            tokio::spawn(async move {
                while let Ok((socket, _)) = listener.accept().await {
                    tokio::spawn(proxies.clone().forward(socket, target));
                }
            });
        }
        Ok(proxies)
    }

    pub fn drop_heartbeat_responses(&self) {
        self.drops_responses.store(true, Relaxed);
    }

    pub fn set_workers_cut_off(&self, are_cut_off: bool) {
        self.are_workers_cut_off.store(are_cut_off, Relaxed);
    }

    async fn forward(self, mut client: TcpStream, target: SocketAddr) -> io::Result<()> {
        let mut server = TcpStream::connect(target).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (mut from_client, mut to_client) = client.split();
        let (mut from_server, mut to_server) = server.split();
        let is_muted = AtomicBool::new(false);

        let requests = async {
            loop {
                let size = from_client.read_u32().await?;
                let mut frame = vec![0; size as usize];
                from_client.read_exact(&mut frame).await?;
                if self.are_workers_cut_off.load(Relaxed) && is_from_worker(&frame) {
                    return tokio::io::copy(&mut from_client, &mut tokio::io::sink())
                        .await
                        .map(drop);
                }
                if frame.starts_with(&BROKER_HEARTBEAT_KEY.to_be_bytes())
                    && self.drops_responses.load(Relaxed)
                {
                    is_muted.store(true, Relaxed);
                }
                to_server.write_all(&[&size.to_be_bytes(), &frame[..]].concat()).await?;
            }
        };
        let responses = async {
            let mut buffer = vec![0; 1 << 16];
            while let size @ 1.. = from_server.read(&mut buffer).await? {
                if !is_muted.load(Relaxed) {
                    to_client.write_all(&buffer[..size]).await?;
                }
            }
            Ok(())
        };
        tokio::select! {
            result = requests => result,
            result = responses => result,
        }
    }
}

/// Whether the client id in the header of a request contains the id of a worker.
fn is_from_worker(frame: &[u8]) -> bool {
    // The API key, its version and the correlation id come first.
    let Some((length, rest)) = frame.get(8..).and_then(<[u8]>::split_first_chunk) else {
        return false;
    };
    let client_id = rest.get(..u16::from_be_bytes(*length).into()).unwrap_or_default();
    let is_drawn = |word: &str| word.parse().is_ok_and(|id: i32| id >= FIRST_DRAWN_ID.0);
    String::from_utf8_lossy(client_id).split('-').any(is_drawn)
}
