//! How the records and snapshots of a service are stored, in Kafka's record batches.
//!
//! The first byte of a record is its kind. The service encodes its own records, and the responses in the log.
//!
//! Small changes can add up to a value of any size, and so to a record of a snapshot that no batch can hold. Such a
//! record is split into fragments, which are records of their own. The log has none.

use std::sync::Arc;
use std::{fmt, mem};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_engine::DecodedBatch;
use quorate_node::replica::{Codec, CodecError, LoadedState};
use quorate_node::snapshots::SnapshotContent;
use quorate_protocol::batch::BatchView;
use quorate_protocol::snapshot::{SnapshotEntry, SnapshotHeader, SnapshotReader, SnapshotWriter};
use quorate_types::{Epoch, OffsetAndEpoch, WallTime, catch_panic};

use crate::completed_requests::{Completion, ServiceRequestId};
use crate::state_machine::{
    EncodingError, FullState, FullVersion, LogRecord, ServiceController, StateMachine,
};

/// The target size of a batch in a snapshot, in bytes. Larger records are split into fragments of this size.
const TARGET_BATCH_BYTES: usize = 256 * 1024;

impl<S: StateMachine> Codec for ServiceController<S> {
    type Handler = ServiceController<S>;
    type SnapshotLoader = SnapshotDecoder<S>;

    const JOINED_BATCH_BYTES_MAX: usize = 64 * 1024;

    fn encode_records(records: &[LogRecord<S::Record>]) -> Result<Vec<Bytes>, CodecError> {
        let mut buffer = BytesMut::new();
        let encode = |record| encode_log_record::<S>(record, &mut buffer);
        catch_panic(|| records.iter().map(encode).collect()).map_err(CodecError::new)?
    }

    fn decode_batch(batch: &BatchView) -> Result<DecodedBatch<LogRecord<S::Record>>, CodecError> {
        Ok(DecodedBatch {
            base: batch.base_offset(),
            end: batch.end_offset(),
            epoch: batch.epoch(),
            appended_at: batch.timestamp(),
            records: if batch.is_control() { Vec::new() } else { decode_records::<S>(batch)? },
        })
    }

    fn snapshot_content(
        version: FullVersion<S>,
        header: &SnapshotHeader,
        id: OffsetAndEpoch,
        now: WallTime,
    ) -> Result<Box<dyn SnapshotContent>, CodecError> {
        let full = catch_panic(|| version.to_full_state()).map_err(CodecError::new)?;
        Ok(Box::new(SnapshotEncoder::new(full, header, id.epoch, now)?))
    }

    fn load_snapshot_chunk(
        loading: &mut Option<SnapshotDecoder<S>>,
        id: OffsetAndEpoch,
        chunk: Bytes,
    ) -> Result<Option<LoadedState<FullVersion<S>>>, CodecError> {
        let failed = |error: CodecError| CodecError::in_snapshot(id, error);
        let mut current =
            loading.take().filter(|loading| loading.id == id).unwrap_or_else(|| SnapshotDecoder {
                id,
                reader: SnapshotReader::new(),
                records: RecordDecoder::default(),
                last_append_time: WallTime(0),
                full_state: FullState::default(),
            });

        if chunk.is_empty() {
            if !current.reader.is_complete() {
                return Err(CodecError::in_snapshot(id, "the file ends before its footer"));
            }
            return Ok(Some(LoadedState {
                state: current.full_state.into(),
                last_append_time: current.last_append_time,
                warning: None,
            }));
        }

        current.reader.feed(chunk);
        while let Some(entry) =
            current.reader.next_entry().map_err(|error| CodecError::in_snapshot(id, error))?
        {
            match entry {
                SnapshotEntry::Header(header) => {
                    current.last_append_time = header.last_contained_log_timestamp
                }
                SnapshotEntry::Data(batch) => {
                    for record in current.records.decode::<S>(&batch) {
                        current.full_state.apply(&record.map_err(failed)?);
                    }
                }
                SnapshotEntry::Footer => current.records.finish().map_err(failed)?,
            }
        }

        *loading = Some(current);
        Ok(None)
    }
}

const CHANGE: u8 = 0;
const COMPLETED: u8 = 1;
const COMPLETED_WITHOUT_EFFECT: u8 = 10;
const COMPLETED_WITHOUT_RESPONSE: u8 = 11;
const FRAGMENT: u8 = 20;
const LAST_FRAGMENT: u8 = 21;

/// The size of a completed request without its response.
const COMPLETED_BYTES: usize = 25;

/// Encodes a record in the free room of `bytes`, so that small records share an allocation.
fn encode_log_record<S: StateMachine>(
    record: &LogRecord<S::Record>,
    bytes: &mut BytesMut,
) -> Result<Bytes, CodecError> {
    match record {
        LogRecord::Change(change) => {
            let change = S::encode_record(change).map_err(CodecError::new)?;
            // The completion of the request often follows.
            bytes.reserve(1 + change.len() + 2 * COMPLETED_BYTES);
            bytes.put_u8(CHANGE);
            bytes.put_slice(&change);
        }

        LogRecord::Completed { request, at_ms, completion } => {
            let (kind, response) = match completion {
                Completion::Response(response) => (COMPLETED, &response[..]),
                Completion::NoEffect => (COMPLETED_WITHOUT_EFFECT, &[][..]),
                Completion::ResponseDropped => (COMPLETED_WITHOUT_RESPONSE, &[][..]),
            };

            bytes.reserve(COMPLETED_BYTES + response.len());
            bytes.put_u8(kind);
            bytes.put_u128(request.0);
            bytes.put_i64(*at_ms);
            bytes.put_slice(response);
        }
    }
    Ok(bytes.split().freeze())
}

fn decode_log_record<S: StateMachine>(
    mut value: &[u8],
) -> Result<LogRecord<S::Record>, EncodingError> {
    match value.try_get_u8()? {
        CHANGE => S::decode_record(value).map(Arc::new).map(LogRecord::Change),
        kind @ (COMPLETED | COMPLETED_WITHOUT_EFFECT | COMPLETED_WITHOUT_RESPONSE) => {
            Ok(LogRecord::Completed {
                request: ServiceRequestId(value.try_get_u128()?),
                at_ms: value.try_get_i64()?,
                completion: match kind {
                    COMPLETED => Completion::Response(Bytes::copy_from_slice(value)),
                    COMPLETED_WITHOUT_EFFECT => Completion::NoEffect,
                    _ => Completion::ResponseDropped,
                },
            })
        }
        kind => Err(format!("unknown kind {kind}").into()),
    }
}

fn decode_value<S: StateMachine>(value: &[u8]) -> Result<LogRecord<S::Record>, CodecError> {
    decode_log_record::<S>(value).map_err(|error| {
        let start = &value[..value.len().min(200)];
        let text = String::from_utf8_lossy(start.strip_prefix(&[CHANGE]).unwrap_or(start));
        let name = S::name();
        CodecError::new(format!("this version of {name} cannot read the record {text}: {error}"))
    })
}

/// The values that store an encoded record in a snapshot: the record itself, or its fragments.
fn split_record(record: Bytes) -> impl Iterator<Item = Bytes> {
    let length = record.len();
    (0..length).step_by(TARGET_BATCH_BYTES).map(move |start| {
        if length <= TARGET_BATCH_BYTES {
            return record.clone();
        }
        let end = length.min(start + TARGET_BATCH_BYTES);
        let kind = if end == length { LAST_FRAGMENT } else { FRAGMENT };
        [&[kind], &record[start..end]].concat().into()
    })
}

/// Decodes the data batches of a snapshot in their order, and joins fragments.
#[derive(Default)]
pub(crate) struct RecordDecoder {
    /// The fragments of an incomplete record.
    fragments: Vec<u8>,
}

impl RecordDecoder {
    /// The records that end in this batch.
    pub(crate) fn decode<S: StateMachine>(
        &mut self,
        batch: &BatchView,
    ) -> impl Iterator<Item = Result<LogRecord<S::Record>, CodecError>> {
        batch.record_values().filter_map(|value| match value {
            Ok(value) => self.decode_next::<S>(&value).transpose(),
            Err(error) => Some(Err(CodecError::new(error))),
        })
    }

    fn decode_next<S: StateMachine>(
        &mut self,
        value: &[u8],
    ) -> Result<Option<LogRecord<S::Record>>, CodecError> {
        match value {
            [FRAGMENT, fragment @ ..] => {
                self.fragments.extend_from_slice(fragment);
                Ok(None)
            }
            [LAST_FRAGMENT, fragment @ ..] => {
                self.fragments.extend_from_slice(fragment);
                decode_value::<S>(&mem::take(&mut self.fragments)).map(Some)
            }
            _ => {
                self.finish()?;
                decode_value::<S>(value).map(Some)
            }
        }
    }

    /// Checks that the last record is complete.
    pub(crate) fn finish(&self) -> Result<(), CodecError> {
        if !self.fragments.is_empty() {
            return Err(CodecError::new("the last fragment of a large record is missing"));
        }
        Ok(())
    }
}

/// The records of a data batch of the log.
pub(crate) fn log_records<S: StateMachine>(
    batch: &BatchView,
) -> impl Iterator<Item = Result<LogRecord<S::Record>, CodecError>> {
    batch.record_values().map(|value| decode_value::<S>(&value.map_err(CodecError::new)?))
}

pub(crate) fn decode_records<S: StateMachine>(
    batch: &BatchView,
) -> Result<Vec<LogRecord<S::Record>>, CodecError> {
    log_records::<S>(batch).collect()
}

/// A snapshot that is being loaded.
pub(crate) struct SnapshotDecoder<S: StateMachine> {
    id: OffsetAndEpoch,
    reader: SnapshotReader,
    records: RecordDecoder,
    last_append_time: WallTime,
    full_state: FullState<S>,
}

/// A snapshot that is being written.
pub(crate) struct SnapshotEncoder {
    header_batch: Option<Bytes>,
    /// `None` after the footer.
    writer: Option<SnapshotWriter>,
    records: Box<dyn Iterator<Item = Result<Bytes, CodecError>> + Send>,
    /// A record that did not fit the last batch.
    pending_record: Option<Bytes>,
    now: WallTime,
}

impl fmt::Debug for SnapshotEncoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotEncoder").finish_non_exhaustive()
    }
}

impl SnapshotEncoder {
    /// A snapshot of the state.
    pub(crate) fn new<S: StateMachine>(
        full: FullState<S>,
        header: &SnapshotHeader,
        epoch: Epoch,
        now: WallTime,
    ) -> Result<SnapshotEncoder, CodecError> {
        let (writer, first) = SnapshotWriter::new(epoch, header, now).map_err(CodecError::new)?;
        let changes = catch_panic(|| S::snapshot(full.state)).map_err(CodecError::new)?;

        let completed = full.completed_requests.into_iter().map(|(request, completion, at_ms)| {
            LogRecord::Completed { request, at_ms, completion }
        });
        let records = changes.map(Arc::new).map(LogRecord::Change).chain(completed);
        let mut buffer = BytesMut::with_capacity(TARGET_BATCH_BYTES);
        let values = records.flat_map(move |record| {
            let (encoded, error) = match encode_log_record::<S>(&record, &mut buffer) {
                Ok(encoded) => (Some(encoded), None),
                Err(error) => (None, Some(error)),
            };
            encoded.into_iter().flat_map(split_record).map(Ok).chain(error.map(Err))
        });

        Ok(SnapshotEncoder {
            header_batch: Some(first),
            writer: Some(writer),
            records: Box::new(values),
            pending_record: None,
            now,
        })
    }

    fn next_record(&mut self) -> Result<Option<Bytes>, CodecError> {
        if let Some(record) = self.pending_record.take() {
            return Ok(Some(record));
        }
        let next = catch_panic(|| self.records.next()).map_err(CodecError::new)?;
        next.transpose()
    }
}

impl SnapshotContent for SnapshotEncoder {
    fn next_batch(&mut self) -> Result<Option<Bytes>, CodecError> {
        if let Some(first) = self.header_batch.take() {
            return Ok(Some(first));
        }
        let Some(mut writer) = self.writer.take() else {
            return Ok(None);
        };

        let (mut values, mut bytes) = (Vec::new(), 0);
        while let Some(value) = self.next_record()? {
            bytes += value.len();
            if bytes > TARGET_BATCH_BYTES && !values.is_empty() {
                self.pending_record = Some(value);
                break;
            }
            values.push(value);
        }

        let batch = if values.is_empty() {
            writer.finish(self.now)
        } else {
            let batch = writer.encode_data_batch(self.now, &values);
            self.writer = Some(writer);
            batch
        };
        batch.map(Some).map_err(CodecError::new)
    }
}
