//! A blocking connection to a controller.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use quorate_protocol::codec::Message;
use quorate_protocol::messages::{ApiKey, RequestHeader, decode_response, encode_request};

/// The maximum size of a response.
pub const MAX_FRAME: usize = 64 * 1024 * 1024;

/// The maximum timeout for connecting.
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The header of a request.
pub fn request_header<M: Message>(
    version: i16,
    correlation_id: i32,
) -> anyhow::Result<RequestHeader> {
    Ok(RequestHeader {
        api_key: M::KEY.context("not a request")?,
        api_version: version,
        correlation_id,
        client_id: Some("quorum-load".into()),
        ..Default::default()
    })
}

/// A connection that sends requests of fixed versions, and can have several pending ones.
pub struct Connection {
    stream: TcpStream,
    correlation: i32,
}

impl Connection {
    /// Connects to a controller. The timeout also applies to responses.
    pub fn open(address: &str, timeout: Duration) -> anyhow::Result<Connection> {
        let mut connected = Err(std::io::ErrorKind::NotFound.into());
        for candidate in address.to_socket_addrs()? {
            connected = TcpStream::connect_timeout(&candidate, timeout.min(MAX_CONNECT_TIMEOUT));
            if connected.is_ok() {
                break;
            }
        }
        let stream = connected?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        Ok(Connection { stream, correlation: 0 })
    }

    /// Changes the timeout of responses.
    pub fn set_timeout(&self, timeout: Duration) -> anyhow::Result<()> {
        Ok(self.stream.set_read_timeout(Some(timeout))?)
    }

    /// Sends a request without waiting for the response.
    pub fn send<M: Message>(&mut self, version: i16, request: &M) -> anyhow::Result<()> {
        self.correlation += 1;
        let header = request_header::<M>(version, self.correlation)?;
        let body = encode_request(&header, request)?;
        let mut frame = Vec::with_capacity(4 + body.len());
        frame.extend_from_slice(&u32::try_from(body.len())?.to_be_bytes());
        frame.extend_from_slice(&body);
        Ok(self.stream.write_all(&frame)?)
    }

    /// Receives the response to the oldest pending request.
    pub fn receive<M: Message>(&mut self, version: i16) -> anyhow::Result<M> {
        let mut prefix = [0; 4];
        self.stream.read_exact(&mut prefix)?;
        let length = usize::try_from(i32::from_be_bytes(prefix)).unwrap_or(usize::MAX);
        if length > MAX_FRAME {
            let name = M::KEY.map(ApiKey::from_code);
            bail!("the response to {name:?} has {length} bytes");
        }
        let mut frame = vec![0; length];
        self.stream.read_exact(&mut frame)?;
        let (_, response) = decode_response(version, &Bytes::from(frame))?;
        Ok(response)
    }

    /// Sends a request and receives its response.
    pub fn call<Q: Message, A: Message>(&mut self, version: i16, request: &Q) -> anyhow::Result<A> {
        self.send(version, request)?;
        self.receive(version)
    }
}
