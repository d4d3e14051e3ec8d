//! A proxy that loses the response to the first DeleteTopics request, and delays the retries.
#![allow(clippy::disallowed_methods)] // The proxy has threads.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use quorate::protocol::messages::ApiKey;

use crate::process::wait_until;

#[derive(Default)]
pub struct DeletionProxy {
    /// The number of DeleteTopics requests so far.
    pub attempts: AtomicUsize,
    pub allows_retries: AtomicBool,
}

impl DeletionProxy {
    /// The proxy runs until the tests end.
    pub fn start(listener: TcpListener, server: String) -> Arc<DeletionProxy> {
        let proxy = Arc::new(DeletionProxy::default());
        let shared = proxy.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if let Ok(server) = TcpStream::connect(&server) {
                    let proxy = shared.clone();
                    thread::spawn(move || proxy.forward(client, server));
                }
            }
        });
        proxy
    }

    fn forward(&self, mut client: TcpStream, mut server: TcpStream) -> io::Result<()> {
        let mut from_server = server.try_clone()?;
        let mut to_client = client.try_clone()?;
        thread::spawn(move || io::copy(&mut from_server, &mut to_client));

        loop {
            let mut length = [0; 4];
            client.read_exact(&mut length)?;
            let mut frame = vec![0; u32::from_be_bytes(length) as usize];
            client.read_exact(&mut frame)?;

            if frame.starts_with(&ApiKey::DeleteTopics.code().to_be_bytes()) {
                match self.attempts.fetch_add(1, Ordering::SeqCst) {
                    0 => client.shutdown(Shutdown::Both)?,
                    _ => assert!(wait_until(|| self.allows_retries.load(Ordering::SeqCst))),
                }
            }
            server.write_all(&[&length[..], &frame].concat())?;
        }
    }
}
