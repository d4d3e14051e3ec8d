//! Storages for the example's workers: one that is slow to warm up, and one that takes no time.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use tokio::sync::Mutex;

use quorate_examples::sharded_store::Storage;

/// Delays each read of a whole file. That is the warm-up of a shard, in `prepare` or else in
/// `open`.
pub struct ColdReads<S> {
    pub inner: S,
    pub delay: Duration,
}

impl<S: Storage> Storage for ColdReads<S> {
    async fn append(&self, file: &str, bytes: Vec<u8>) -> io::Result<()> {
        self.inner.append(file, bytes).await
    }

    async fn read(&self, file: &str, from: usize) -> io::Result<Vec<u8>> {
        if from == 0 && !self.delay.is_zero() {
            tokio::time::sleep(self.delay).await;
        }
        self.inner.read(file, from).await
    }

    async fn exists(&self, file: &str) -> io::Result<bool> {
        self.inner.exists(file).await
    }

    async fn remove(&self, file: &str) -> io::Result<()> {
        self.inner.remove(file).await
    }
}

/// Files that only this worker has, so values do not outlive a move.
#[derive(Default)]
pub struct Memory(Mutex<BTreeMap<String, Vec<u8>>>);

/// A file begins with empty lines, so that only its first read is of the whole file.
fn new_file() -> Vec<u8> {
    b"\n\n".to_vec()
}

impl Storage for Memory {
    async fn append(&self, file: &str, bytes: Vec<u8>) -> io::Result<()> {
        self.0.lock().await.entry(file.to_owned()).or_insert_with(new_file).extend(bytes);
        Ok(())
    }

    async fn read(&self, file: &str, from: usize) -> io::Result<Vec<u8>> {
        Ok(self.0.lock().await.entry(file.to_owned()).or_insert_with(new_file)[from..].to_vec())
    }

    async fn exists(&self, file: &str) -> io::Result<bool> {
        Ok(self.0.lock().await.contains_key(file))
    }

    async fn remove(&self, file: &str) -> io::Result<()> {
        self.0.lock().await.remove(file);
        Ok(())
    }
}
