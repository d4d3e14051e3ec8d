//! A proxy between one worker and the S3 server, which injects faults.

use std::{env, io};

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

const FORBIDDEN: &[u8] =
    b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fault {
    None,
    /// Every request gets the status 403.
    Forbidden,
    /// Every write gets the status 403.
    ReadOnly,
    /// Requests reach the server when the fault ends.
    Delayed,
    /// Requests never get a response, not even after the fault.
    Hanging,
    /// The next write of a manifest gets no response, and the fault becomes `Delayed`.
    LostClaim {
        reaches_server: bool,
    },
}

pub struct StorageProxy {
    pub endpoint: String,
    pub fault: watch::Sender<Fault>,
}

impl StorageProxy {
    /// The proxy runs until the test ends.
    pub async fn start() -> StorageProxy {
        let server = env::var("AWS_ENDPOINT").expect("`check s3` starts an S3 server");
        let server = server.trim_start_matches("http://").to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());

        let fault = watch::Sender::new(Fault::None);
        let proxy = StorageProxy { endpoint, fault: fault.clone() };
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, server.clone(), fault.clone()));
            }
        });
        proxy
    }

    pub fn set(&self, fault: Fault) {
        self.fault.send_replace(fault);
    }
}

async fn forward(
    mut client: TcpStream,
    server: String,
    fault: watch::Sender<Fault>,
) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    let mut request = vec![0; 1 << 16];
    let mut response = vec![0; 1 << 16];
    let mut drops_response = false;
    loop {
        let size = tokio::select! {
            size = client.read(&mut request) => size?,
            size = server.read(&mut response) => {
                let size = size?;
                if size == 0 || drops_response {
                    return Ok(());
                }
                client.write_all(&response[..size]).await?;
                continue;
            }
        };
        if size == 0 {
            return Ok(());
        }

        // The client does not pipeline, so each request begins a new read.
        let text = String::from_utf8_lossy(&request[..size]);
        let is_write = text.starts_with("PUT ");
        let is_claim = is_write && text.contains(".manifest HTTP");

        let current = *fault.borrow();
        match current {
            _ if drops_response => {}
            Fault::Forbidden => return client.write_all(FORBIDDEN).await,
            Fault::ReadOnly if is_write => return client.write_all(FORBIDDEN).await,
            Fault::Delayed => drop(fault.subscribe().wait_for(|it| *it != Fault::Delayed).await),
            Fault::Hanging => return copy(&mut client, &mut sink()).await.map(drop),
            Fault::LostClaim { reaches_server } if is_claim => {
                fault.send_replace(Fault::Delayed);
                if !reaches_server {
                    return Ok(());
                }
                drops_response = true;
            }
            _ => {}
        }
        server.write_all(&request[..size]).await?;
    }
}
