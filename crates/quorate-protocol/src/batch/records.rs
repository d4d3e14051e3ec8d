//! Decodes the records of a batch without copying. It rejects the same records as Kafka's reader.

use bytes::Bytes;

use super::BatchError;
use super::varint::{read_varint, read_varlong};

/// A record without interpretation of its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawRecord {
    /// Only control records have a key.
    pub key: Option<Bytes>,
    /// The value, which is never empty.
    pub value: Bytes,
}

/// Iterates over the records of a batch. It ends after the first error.
#[derive(Debug, Clone)]
pub struct RawRecords {
    bytes: Bytes,
    cursor: RecordCursor,
}

/// The position among the records of a batch.
#[derive(Debug, Clone)]
struct RecordCursor {
    base: i64,
    control: bool,
    next: usize,
    count: usize,
    /// The number of bytes before the next record.
    position: usize,
    /// The attributes byte of the last record.
    attributes: u8,
    error: Option<BatchError>,
}

/// The key and the value of a record.
type KeyAndValue<'a> = (Option<&'a [u8]>, &'a [u8]);

impl RawRecords {
    pub(super) fn new(base: i64, control: bool, count: usize, bytes: Bytes) -> RawRecords {
        let cursor =
            RecordCursor { base, control, next: 0, count, position: 0, attributes: 0, error: None };
        RawRecords { bytes, cursor }
    }

    pub(super) fn from_error(error: BatchError) -> RawRecords {
        let mut records = RawRecords::new(0, false, 0, Bytes::new());
        records.cursor.error = Some(error);
        records
    }
}

impl RecordCursor {
    /// Decodes the next of the records in `bytes`.
    fn next<'a>(&mut self, bytes: &'a [u8]) -> Option<Result<KeyAndValue<'a>, BatchError>> {
        if self.next == self.count {
            return self.error.take().map(Err);
        }

        match self.read_record(bytes) {
            Ok(_) if self.next + 1 == self.count && self.position < bytes.len() => {
                Some(Err(self.invalid_record("it is followed by trailing bytes")))
            }
            Ok(record) => {
                self.next += 1;
                Some(Ok(record))
            }
            Err(reason) => Some(Err(self.invalid_record(reason))),
        }
    }

    fn read_record<'a>(&mut self, bytes: &'a [u8]) -> Result<KeyAndValue<'a>, &'static str> {
        let mut input = &bytes[self.position..];
        let size = read_varint(&mut input).ok_or("its length is truncated")?;
        let (body, after) = usize::try_from(size)
            .ok()
            .and_then(|size| input.split_at_checked(size))
            .ok_or("it is longer than the batch")?;
        self.position = bytes.len() - after.len();
        self.read_record_body(body)
    }

    fn read_record_body<'a>(
        &mut self,
        mut input: &'a [u8],
    ) -> Result<KeyAndValue<'a>, &'static str> {
        const TRUNCATED: &str = "it is truncated";
        let (attributes, rest) = input.split_first().ok_or(TRUNCATED)?;
        self.attributes = *attributes;
        input = rest;
        if read_varlong(&mut input).ok_or(TRUNCATED)? != 0 {
            return Err("its timestamp delta is not 0");
        }
        let delta = read_varint(&mut input).ok_or(TRUNCATED)?;
        if usize::try_from(delta) != Ok(self.next) {
            return Err("its offset delta is not consecutive");
        }
        let key = read_bytes(&mut input)?;
        if key.is_some() != self.control {
            return Err("it must have a key if and only if it is a control record");
        }
        let value =
            read_bytes(&mut input)?.filter(|value| !value.is_empty()).ok_or("it has no value")?;
        match input {
            [0] => Ok((key, value)),
            _ => Err("it has headers or trailing bytes"),
        }
    }

    fn invalid_record(&mut self, reason: &'static str) -> BatchError {
        let index = self.next;
        self.next = 0;
        self.count = 0;
        BatchError::Record { base: self.base, index, reason }
    }
}

/// A byte string with a length prefix; `None` for a negative length.
#[inline]
fn read_bytes<'a>(input: &mut &'a [u8]) -> Result<Option<&'a [u8]>, &'static str> {
    let length = read_varint(input).ok_or("it is truncated")?;
    let Ok(length) = usize::try_from(length) else {
        return Ok(None);
    };
    let (field, rest) =
        input.split_at_checked(length).ok_or("a field is longer than the record")?;
    *input = rest;
    Ok(Some(field))
}

impl Iterator for RawRecords {
    type Item = Result<RawRecord, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let share = |field| self.bytes.slice_ref(field);
        let record = self.cursor.next(&self.bytes)?;
        Some(record.map(|(key, value)| RawRecord { key: key.map(share), value: share(value) }))
    }
}

/// Iterates over the values of a data batch. It ends after the first error.
#[derive(Debug, Clone)]
pub struct RecordValues(pub(super) RawRecords);

impl RecordValues {
    /// Like [`next`](Iterator::next), but borrows the value, which saves two atomic operations on
    /// the batch's reference count.
    pub fn next_borrowed(&mut self) -> Option<Result<&[u8], BatchError>> {
        let RawRecords { bytes, cursor } = &mut self.0;
        Some(cursor.next(bytes)?.map(|(_, value)| value))
    }

    /// Yields each value after the attributes byte of its record; see
    /// [`encode_data_batch_with_attributes`](super::encode_data_batch_with_attributes).
    pub fn with_attributes(mut self) -> impl Iterator<Item = Result<(u8, Bytes), BatchError>> {
        std::iter::from_fn(move || {
            Some(self.next()?.map(|value| (self.0.cursor.attributes, value)))
        })
    }
}

impl Iterator for RecordValues {
    type Item = Result<Bytes, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.0.next()?.map(|record| record.value))
    }
}
