//! Loads a snapshot file into an image.

use std::sync::Arc;

use bytes::Bytes;
use quorate_engine::ReplicatedState;
use quorate_protocol::snapshot::{SnapshotEntry, SnapshotError, SnapshotHeader, SnapshotReader};
use quorate_types::OffsetAndEpoch;

use crate::record_decoder::for_each_record;
use crate::{InvalidRecord, MetadataImage, MetadataStateMachine, RecordDecodeError};

/// Reads a snapshot file in chunks of any size and builds its image.
#[derive(Debug)]
pub struct SnapshotLoader {
    reader: SnapshotReader,
    id: OffsetAndEpoch,
    header: Option<SnapshotHeader>,
    image: MetadataImage,
}

/// A completely loaded snapshot.
#[derive(Debug, Clone, PartialEq)]
pub struct LoadedSnapshot {
    /// The image.
    pub image: MetadataImage,
    /// The id of the snapshot: its end and the epoch of its last record.
    pub id: OffsetAndEpoch,
    /// The size of its file in bytes.
    pub size_bytes: u64,
    /// The header with the append time of the last record, and the voters.
    pub header: SnapshotHeader,
    /// Topics that do not exist, but have configurations in the file. Their configurations are not
    /// in the image, so a new topic with such a name does not inherit them.
    ///
    /// Kafka 4.2 writes such files after it has replayed the creation and the deletion of a topic
    /// at once.
    pub orphaned_topic_configs: Vec<Arc<str>>,
}

impl LoadedSnapshot {
    /// A warning for the operator if there are
    /// [`orphaned_topic_configs`](Self::orphaned_topic_configs).
    pub fn warning(&self) -> Option<String> {
        const SHOWN: usize = 10;
        let topics = &self.orphaned_topic_configs;
        let shown: Vec<&str> = topics.iter().take(SHOWN).map(|name| &**name).collect();
        let more = match topics.len().saturating_sub(SHOWN) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        (!topics.is_empty()).then(|| {
            format!(
                "snapshot {} has configurations of topics that do not exist, which are ignored: {}{more}",
                self.id,
                shown.join(", ")
            )
        })
    }
}

/// The reason why a snapshot cannot be loaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotLoadError {
    /// The file is malformed.
    #[error(transparent)]
    File(#[from] SnapshotError),
    /// A record cannot be decoded.
    #[error(transparent)]
    Record(#[from] RecordDecodeError),
    /// A record cannot be applied.
    #[error(transparent)]
    InvalidRecord(#[from] InvalidRecord),
    /// The file ends before the footer.
    #[error("the file ends after {position} bytes, before its footer")]
    Incomplete {
        /// The number of bytes that were read.
        position: u64,
    },
}

impl SnapshotLoader {
    /// Starts to load the snapshot with that id.
    pub fn new(id: OffsetAndEpoch) -> SnapshotLoader {
        SnapshotLoader {
            reader: SnapshotReader::new(),
            id,
            header: None,
            image: MetadataImage::default(),
        }
    }

    /// Combines [`new`](Self::new), [`feed`](Self::feed) and [`finish`](Self::finish), for a caller
    /// that receives chunks as events and keeps its loader in `loading`.
    ///
    /// A chunk with a different `id` discards the unfinished snapshot and begins a new one. Pass an
    /// empty chunk at the end of the file to receive the loaded snapshot.
    ///
    /// # Errors
    /// If the snapshot is damaged or incomplete, or contains an invalid record.
    pub fn load_chunk(
        loading: &mut Option<SnapshotLoader>,
        id: OffsetAndEpoch,
        chunk: Bytes,
    ) -> Result<Option<LoadedSnapshot>, SnapshotLoadError> {
        let current = loading.take().filter(|loader| loader.id == id);
        let mut loader = current.unwrap_or_else(|| SnapshotLoader::new(id));
        if chunk.is_empty() {
            return loader.finish().map(Some);
        }
        loader.feed(chunk)?;
        *loading = Some(loader);
        Ok(None)
    }

    /// Decodes and applies the next chunk of the file. A chunk can end in the middle of a batch.
    ///
    /// # Errors
    /// If the snapshot is damaged, or contains an invalid record.
    pub fn feed(&mut self, bytes: Bytes) -> Result<(), SnapshotLoadError> {
        self.reader.feed(bytes);
        while let Some(part) = self.reader.next_entry()? {
            match part {
                SnapshotEntry::Header(header) => self.header = Some(header),
                SnapshotEntry::Data(batch) => {
                    // The exact offset of a record is unknown, but it is below the end.
                    let at = self.id.offset - 1;
                    for_each_record(&batch, |record| {
                        MetadataStateMachine::apply(&mut self.image, &record, at)
                            .map_err(SnapshotLoadError::from)
                    })?;
                }
                SnapshotEntry::Footer => {}
            }
        }
        Ok(())
    }

    /// Returns the loaded snapshot. Call this method after the last chunk.
    ///
    /// # Errors
    /// If the snapshot is incomplete or invalid.
    pub fn finish(mut self) -> Result<LoadedSnapshot, SnapshotLoadError> {
        match self.header {
            Some(header) if self.reader.is_complete() => {
                self.image.last_recovery = header.recoveries.last().cloned().map(Arc::new);
                let MetadataImage { configs, topics, .. } = &mut self.image;
                let exists = |name: &str| topics.by_name(name).is_some();
                Ok(LoadedSnapshot {
                    orphaned_topic_configs: configs.drop_missing_topics(exists),
                    image: self.image,
                    id: self.id,
                    size_bytes: self.reader.position(),
                    header,
                })
            }
            _ => Err(SnapshotLoadError::Incomplete { position: self.reader.position() }),
        }
    }
}
