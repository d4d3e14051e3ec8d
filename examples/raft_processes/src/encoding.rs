//! The format of everything that the nodes send and store: CBOR.
//!
//! CBOR has field names, so a node can read the messages and batches of an older or a newer
//! release. Payloads are `Bytes`, which become byte strings, whereas a `Vec<u8>` would become a
//! list of numbers of up to twice the size.

use anyhow::Result;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Encodes a message or a batch.
pub fn encode(value: &impl Serialize) -> Result<Bytes> {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes)?;
    Ok(bytes.into())
}

/// Decodes the result of [`encode`].
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    Ok(ciborium::from_reader(bytes)?)
}
