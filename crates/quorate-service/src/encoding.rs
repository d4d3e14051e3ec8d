//! How the records and snapshots of a service are stored, in Kafka's record batches.
//!
//! The first byte of a record is its kind. The service encodes its own records, and the responses
//! in the log.
//!
//! Small changes can add up to a value of any size, and so to a record of a snapshot that no batch
//! can hold. Such a record is split into fragments, which are records of their own. The log has
//! none.
//!
//! The attribute [`STRICT`] marks the changes in which a reader must not ignore a field. Releases
//! up to 0.3 neither set nor read it, so their records may have retired fields, and a rollback
//! works.
//!
//! This is version 1 of the format, which stores no version, so that every release can read it. A
//! later format must announce itself with a record of the kind `FORMAT_VERSION`: in the log before
//! its first record, and at the start of each snapshot and backup. This version stops there.

use std::ops::Range;
use std::{fmt, mem};

use bytes::{Buf, Bytes};
use quorate_engine::DecodedBatch;
use quorate_node::replica::{Codec, CodecError, LoadedState};
use quorate_node::snapshots::SnapshotContent;
use quorate_protocol::batch::BatchView;
use quorate_protocol::codec::{Sink, Writer};
use quorate_protocol::snapshot::{SnapshotEntry, SnapshotHeader, SnapshotReader, SnapshotWriter};
use quorate_types::{Epoch, OffsetAndEpoch, WallTime, catch_panic};

use crate::completed_requests::{Completion, ServiceRequestId};
use crate::state_machine::{
    Change, EncodingError, FullState, FullVersion, LogRecord, ServiceController, StateMachine,
};
use crate::unknown_fields::decode_leniently;

/// The target size of a batch in a snapshot, in bytes. Larger records are split into fragments of
/// this size.
const TARGET_BATCH_BYTES: usize = 256 * 1024;

/// The largest initial capacity for the records of a batch, whose header may claim any number.
const MAX_INITIAL_RECORDS: usize = 4096;

impl<S: StateMachine> Codec for ServiceController<S> {
    type Handler = ServiceController<S>;
    type SnapshotLoader = SnapshotDecoder<S>;

    const MAX_JOINED_BATCH_BYTES: usize = 64 * 1024;

    fn encode_record(record: &LogRecord, sink: &mut impl Sink) -> Result<(), CodecError> {
        write_log_record(record, sink);
        Ok(())
    }

    fn record_attributes(record: &LogRecord) -> u8 {
        attributes(record)
    }

    fn decode_batch(batch: &BatchView) -> Result<DecodedBatch<LogRecord>, CodecError> {
        Ok(DecodedBatch {
            base: batch.base_offset(),
            end: batch.end_offset(),
            epoch: batch.epoch(),
            appended_at: batch.timestamp(),
            records: if batch.is_control() { Vec::new() } else { decode_records(batch)? },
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
                    for record in current.records.decode(&batch) {
                        record
                            .and_then(|record| current.full_state.apply(&record))
                            .map_err(failed)?;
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
/// Followed by the version as a big-endian `u16`.
const FORMAT_VERSION: u8 = 30;

/// The bit of a record's attributes that stores [`Change::is_strict`].
const STRICT: u8 = 1;

fn attributes(record: &LogRecord) -> u8 {
    match record {
        LogRecord::Change(Change { is_strict: true, .. }) => STRICT,
        _ => 0,
    }
}

fn write_log_record(record: &LogRecord, sink: &mut impl Sink) {
    match record {
        LogRecord::Change(change) => {
            sink.put(&[CHANGE]);
            sink.put(&change.bytes);
        }

        LogRecord::Completed { request, at_ms, completion } => {
            let (kind, response) = match completion {
                Completion::Response(response) => (COMPLETED, &response[..]),
                Completion::NoEffect => (COMPLETED_WITHOUT_EFFECT, &[][..]),
                Completion::ResponseDropped => (COMPLETED_WITHOUT_RESPONSE, &[][..]),
            };

            sink.put(&[kind]);
            sink.put(&request.0.to_be_bytes());
            sink.put_i64(*at_ms);
            sink.put(response);
        }
    }
}

fn read_log_record(attributes: u8, mut value: Bytes) -> Result<LogRecord, EncodingError> {
    match value.try_get_u8()? {
        CHANGE => {
            Ok(LogRecord::Change(Change { bytes: value, is_strict: attributes & STRICT != 0 }))
        }
        kind @ (COMPLETED | COMPLETED_WITHOUT_EFFECT | COMPLETED_WITHOUT_RESPONSE) => {
            Ok(LogRecord::Completed {
                request: ServiceRequestId(value.try_get_u128()?),
                at_ms: value.try_get_i64()?,
                completion: match kind {
                    COMPLETED => Completion::Response(value),
                    COMPLETED_WITHOUT_EFFECT => Completion::NoEffect,
                    _ => Completion::ResponseDropped,
                },
            })
        }
        FORMAT_VERSION => Err(format!(
            "it begins version {} of the format, and only version 1 is supported; use the newer \
             release of quorate-service that has written it",
            value.try_get_u16()?
        )
        .into()),
        kind => Err(format!("unknown kind {kind}").into()),
    }
}

fn decode_value(attributes: u8, value: Bytes) -> Result<LogRecord, CodecError> {
    read_log_record(attributes, value).map_err(|error| {
        CodecError::new(format!("this version of quorate-service cannot read a record: {error}"))
    })
}

/// Decodes a record of the service and applies it.
pub(crate) fn apply_change<S: StateMachine>(
    state: &mut S::State,
    Change { bytes, is_strict }: &Change,
) -> Result<(), CodecError> {
    let record = if *is_strict {
        S::decode_record(bytes)
    } else {
        decode_leniently::<S>(bytes).map(|(record, _)| record)
    };
    S::apply(state, &record.map_err(|error| unreadable::<S>(bytes, &error))?);
    Ok(())
}

fn unreadable<S: StateMachine>(change: &[u8], error: &EncodingError) -> CodecError {
    let name = S::name();
    let text = String::from_utf8_lossy(&change[..change.len().min(200)]);
    CodecError::new(format!("this version of {name} cannot read the record {text}: {error}"))
}

/// Decodes the data batches of a snapshot in their order, and joins fragments.
#[derive(Default)]
pub(crate) struct RecordDecoder {
    /// The fragments of an incomplete record.
    fragments: Vec<u8>,
}

impl RecordDecoder {
    /// The records that end in this batch.
    pub(crate) fn decode(
        &mut self,
        batch: &BatchView,
    ) -> impl Iterator<Item = Result<LogRecord, CodecError>> {
        batch.record_values().with_attributes().filter_map(|record| match record {
            Ok((attributes, value)) => self.decode_next(attributes, value).transpose(),
            Err(error) => Some(Err(CodecError::new(error))),
        })
    }

    fn decode_next(
        &mut self,
        attributes: u8,
        value: Bytes,
    ) -> Result<Option<LogRecord>, CodecError> {
        match &value[..] {
            [FRAGMENT, fragment @ ..] => {
                self.fragments.extend_from_slice(fragment);
                Ok(None)
            }
            [LAST_FRAGMENT, fragment @ ..] => {
                self.fragments.extend_from_slice(fragment);
                decode_value(attributes, mem::take(&mut self.fragments).into()).map(Some)
            }
            _ => {
                self.finish()?;
                decode_value(attributes, value).map(Some)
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
pub(crate) fn log_records(
    batch: &BatchView,
) -> impl Iterator<Item = Result<LogRecord, CodecError>> {
    batch.record_values().with_attributes().map(|record| {
        let (attributes, value) = record.map_err(CodecError::new)?;
        decode_value(attributes, value)
    })
}

pub(crate) fn decode_records(batch: &BatchView) -> Result<Vec<LogRecord>, CodecError> {
    let mut records = Vec::with_capacity(batch.record_count().min(MAX_INITIAL_RECORDS));
    for record in log_records(batch) {
        records.push(record?);
    }
    Ok(records)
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
    records: Box<dyn Iterator<Item = Result<LogRecord, EncodingError>> + Send>,
    /// The rest of a record that is split into fragments.
    remaining_fragments: Bytes,
    /// The attributes of the last record, which all its fragments have.
    attributes: u8,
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

        let completed = full.completed_requests.into_iter().map(|(request, completion, at_ms)| {
            LogRecord::Completed { request, at_ms, completion }
        });

        // This runs on the event loop, so the service is called only for the first batch.
        let changes = std::iter::once(full.state).flat_map(S::snapshot).map(|change| {
            // The snapshot replaces the log, so an unreadable record would lose the whole state.
            let bytes = Bytes::from(S::encode_record(&change)?);
            let (_, is_strict) =
                decode_leniently::<S>(&bytes).map_err(|error| unreadable::<S>(&bytes, &error))?;
            Ok(LogRecord::Change(Change { bytes, is_strict }))
        });

        Ok(SnapshotEncoder {
            header_batch: Some(first),
            writer: Some(writer),
            records: Box::new(changes.chain(completed.map(Ok))),
            remaining_fragments: Bytes::new(),
            attributes: 0,
            now,
        })
    }

    /// Writes the values of the next batch, and returns their attributes and their places in
    /// `buffer`. There are none after the last batch.
    fn write_values(&mut self, buffer: &mut Writer) -> Result<Vec<(u8, Range<usize>)>, CodecError> {
        let mut values = Vec::new();
        while buffer.len() < TARGET_BATCH_BYTES {
            let start = buffer.len();
            if self.remaining_fragments.is_empty() {
                let Some(record) = self.records.next() else {
                    break;
                };
                let record = record.map_err(CodecError::new)?;
                self.attributes = attributes(&record);
                write_log_record(&record, buffer);
            } else {
                self.write_fragment(buffer);
            }

            // A fragment has its kind and at most the target size.
            if buffer.len() - start > 1 + TARGET_BATCH_BYTES {
                self.remaining_fragments = Bytes::copy_from_slice(&buffer.as_slice()[start..]);
                buffer.truncate(start);
            } else {
                values.push((self.attributes, start..buffer.len()));
            }
        }
        Ok(values)
    }

    fn write_fragment(&mut self, buffer: &mut Writer) {
        let length = self.remaining_fragments.len().min(TARGET_BATCH_BYTES);
        let fragment = self.remaining_fragments.split_to(length);
        let kind = if self.remaining_fragments.is_empty() { LAST_FRAGMENT } else { FRAGMENT };
        buffer.put(&[kind]);
        buffer.put(&fragment);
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

        let mut buffer = Writer::with_capacity(2 * TARGET_BATCH_BYTES);
        let places = catch_panic(|| self.write_values(&mut buffer)).map_err(CodecError::new)??;
        let records = places
            .iter()
            .map(|(attributes, place)| (*attributes, &buffer.as_slice()[place.clone()]));

        let batch = if places.is_empty() {
            writer.finish(self.now)
        } else {
            let batch = writer.encode_data_batch_with_attributes(self.now, records);
            self.writer = Some(writer);
            batch
        };
        batch.map(Some).map_err(CodecError::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The files in `tests/formats` lack these kinds, which need very large responses.
    #[test]
    fn completions_without_a_response_keep_their_released_bytes() {
        for (kind, completion) in [(10, Completion::NoEffect), (11, Completion::ResponseDropped)] {
            let released = [&[kind][..], &7_u128.to_be_bytes(), &9_i64.to_be_bytes()].concat();

            let record = read_log_record(0, released.clone().into()).unwrap();
            let LogRecord::Completed { request, at_ms, completion: read } = &record else {
                panic!("{record:?}");
            };
            assert_eq!((request.0, *at_ms, read), (7, 9, &completion));

            let mut written = Writer::with_capacity(0);
            write_log_record(&record, &mut written);
            assert_eq!(written.as_slice(), released);
        }
    }
}
