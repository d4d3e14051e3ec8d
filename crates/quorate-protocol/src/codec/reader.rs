//! The decoder of a frame. The frame is untrusted input.

use bytes::Bytes;

use super::{DecodeError, DecodeErrorKind, RawTaggedField, UnknownTags, Wire, WireFormat};

/// The bytes of memory that may be allocated for each byte of the frame.
const MAX_AMPLIFICATION: usize = 8;

/// The same for a response. The result of a successful item can take only a few bytes: that of a
/// DeleteAcls filter without matches takes 5 in the frame, and 64 in memory.
const MAX_RESPONSE_AMPLIFICATION: usize = 16;

/// The bytes that may be allocated in addition, so that small frames need no exact accounting.
const BASE_BUDGET: usize = 16 * 1024;

/// Shorter byte strings are copied, so that they do not keep the whole receive buffer alive. Longer
/// ones share the buffer if the reader has a shared one.
const MIN_SHARED_LENGTH: usize = 1024;

/// Kafka's limit for the length of a string, in bytes.
pub(super) const MAX_STRING_LENGTH: usize = i16::MAX as usize;

/// A cursor over a frame.
///
/// The reader never reads beyond the end of the frame, and limits all allocations together to eight
/// times the frame's size plus 16 KiB, or to 16 times for a [response](Self::for_response).
///
/// ```
/// use quorate_protocol::codec::{DecodeErrorKind, Reader};
///
/// let mut reader = Reader::new(&[0, 7, 1]);
/// assert_eq!(reader.read_i16()?, 7);
/// let error = reader.read_i32().unwrap_err();
/// assert_eq!(error.kind(), DecodeErrorKind::Truncated { needed: 4, left: 1 });
/// assert_eq!(error.offset(), 2);
/// # Ok::<(), quorate_protocol::codec::DecodeError>(())
/// ```
#[derive(Debug)]
pub struct Reader<'a> {
    frame: &'a [u8],
    shared: Option<&'a Bytes>,
    min_shared_length: usize,
    position: usize,
    end: usize,
    budget: usize,
    entry_count: usize,
    max_entries: usize,
}

impl<'a> Reader<'a> {
    /// Reads a borrowed frame. Byte strings are copied.
    pub fn new(frame: &'a [u8]) -> Reader<'a> {
        Reader {
            frame,
            shared: None,
            min_shared_length: MIN_SHARED_LENGTH,
            position: 0,
            end: frame.len(),
            budget: allocation_budget(frame, MAX_AMPLIFICATION),
            entry_count: 0,
            max_entries: usize::MAX,
        }
    }

    /// Reads a shared frame. Long byte strings, such as record batches, share its memory.
    pub fn from_shared(frame: &'a Bytes) -> Reader<'a> {
        Reader { shared: Some(frame), ..Reader::new(frame) }
    }

    /// Raises the limit for allocations to what a response needs. Call this before you read.
    #[must_use]
    pub fn for_response(self) -> Reader<'a> {
        Reader { budget: allocation_budget(self.frame, MAX_RESPONSE_AMPLIFICATION), ..self }
    }

    /// Makes short byte strings share the frame's memory too, instead of copying them. Use this
    /// only for short-lived values, because each shared value keeps the whole frame in memory.
    #[must_use]
    pub fn share_all_bytes(self) -> Reader<'a> {
        Reader { min_shared_length: 1, ..self }
    }

    /// Limits the number of entries in the frame. The entries are the strings and structs in
    /// arrays, and the unknown tagged fields. The time and memory needed to handle a request depend
    /// more on the number of entries than on the size of the frame.
    #[must_use]
    pub fn with_max_entries(self, max_entries: usize) -> Reader<'a> {
        Reader { max_entries, ..self }
    }

    /// The number of remaining bytes.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.end - self.position
    }

    /// The number of bytes read.
    pub fn position(&self) -> usize {
        self.position
    }

    /// Fails if there are remaining bytes.
    #[inline]
    pub fn finish(&self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            left => Err(self.error(DecodeErrorKind::Trailing { left })),
        }
    }

    /// An error at the current position.
    #[cold]
    pub fn error(&self, kind: DecodeErrorKind) -> DecodeError {
        DecodeError::new(kind, self.position)
    }

    /// The next `length` bytes, borrowed.
    #[inline]
    pub fn take_slice(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        if length > self.remaining() {
            return Err(self.truncated_error(length));
        }
        let start = self.position;
        self.position += length;
        Ok(&self.frame[start..self.position])
    }

    /// The next `length` bytes, shared with the frame or copied.
    pub fn take_bytes(&mut self, length: usize) -> Result<Bytes, DecodeError> {
        let start = self.position;
        let slice = self.take_slice(length)?;
        match self.shared {
            Some(shared) if length >= self.min_shared_length => {
                Ok(shared.slice(start..start + length))
            }
            _ => {
                self.charge_allocation(length)?;
                Ok(Bytes::copy_from_slice(slice))
            }
        }
    }

    #[inline]
    pub(super) fn read_fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        match self.frame[self.position..self.end].first_chunk::<N>() {
            Some(bytes) => {
                self.position += N;
                Ok(*bytes)
            }
            None => Err(self.truncated_error(N)),
        }
    }

    #[cold]
    fn truncated_error(&self, needed: usize) -> DecodeError {
        self.error(DecodeErrorKind::Truncated { needed, left: self.remaining() })
    }

    /// One signed byte.
    #[inline]
    pub fn read_i8(&mut self) -> Result<i8, DecodeError> {
        Ok(i8::from_be_bytes(self.read_fixed()?))
    }

    /// Two bytes, big-endian.
    #[inline]
    pub fn read_i16(&mut self) -> Result<i16, DecodeError> {
        Ok(i16::from_be_bytes(self.read_fixed()?))
    }

    /// Four bytes, big-endian.
    #[inline]
    pub fn read_i32(&mut self) -> Result<i32, DecodeError> {
        Ok(i32::from_be_bytes(self.read_fixed()?))
    }

    /// Four bytes, big-endian, unsigned.
    #[inline]
    pub fn read_u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_be_bytes(self.read_fixed()?))
    }

    /// Eight bytes, big-endian.
    #[inline]
    pub fn read_i64(&mut self) -> Result<i64, DecodeError> {
        Ok(i64::from_be_bytes(self.read_fixed()?))
    }

    /// An unsigned varint of at most 32 bits.
    #[inline]
    pub fn read_uvarint(&mut self) -> Result<u32, DecodeError> {
        if let Some(byte @ ..0x80) = self.frame[self.position..self.end].first() {
            self.position += 1;
            return Ok(u32::from(*byte));
        }
        self.read_long_uvarint()
    }

    /// Most lengths and tags have one byte, so the loop is not copied into each field's code.
    #[inline(never)]
    fn read_long_uvarint(&mut self) -> Result<u32, DecodeError> {
        let value = self.read_uvarlong()?;
        u32::try_from(value).map_err(|_| self.error(DecodeErrorKind::VarintTooLong))
    }

    /// An unsigned varint of at most 64 bits.
    #[inline]
    pub fn read_uvarlong(&mut self) -> Result<u64, DecodeError> {
        let mut value: u64 = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.read_fixed()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                break;
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(self.error(DecodeErrorKind::VarintTooLong))
    }

    /// The length of a string; `None` for null.
    pub(super) fn read_string_length(
        &mut self,
        format: WireFormat,
    ) -> Result<Option<usize>, DecodeError> {
        let length = if format.flexible {
            i64::from(self.read_uvarint()?) - 1
        } else {
            i64::from(self.read_i16()?)
        };
        let checked = self.check_length(length)?;
        match checked {
            Some(length) if length > MAX_STRING_LENGTH => {
                Err(self.error(DecodeErrorKind::StringTooLong { length }))
            }
            _ => Ok(checked),
        }
    }

    /// The length of a byte string or the number of array elements; `None` for null.
    #[inline]
    pub(super) fn read_length(&mut self, format: WireFormat) -> Result<Option<usize>, DecodeError> {
        let length = if format.flexible {
            i64::from(self.read_uvarint()?) - 1
        } else {
            i64::from(self.read_i32()?)
        };
        self.check_length(length)
    }

    #[inline]
    fn check_length(&self, length: i64) -> Result<Option<usize>, DecodeError> {
        match usize::try_from(length) {
            Ok(length) => Ok(Some(length)),
            Err(_) if length == -1 => Ok(None),
            Err(_) => Err(self.error(DecodeErrorKind::NegativeLength { length })),
        }
    }

    /// A UTF-8 string of `length` bytes.
    pub(super) fn read_string(&mut self, length: usize) -> Result<String, DecodeError> {
        let start = self.position;
        let bytes = self.take_slice(length)?;
        let text = std::str::from_utf8(bytes)
            .map_err(|_| DecodeError::new(DecodeErrorKind::NotUtf8, start))?;
        self.charge_allocation(length)?;
        Ok(text.to_owned())
    }

    /// An array of `count` elements. A count that the remaining bytes cannot hold is rejected
    /// before anything is allocated.
    #[inline]
    pub(super) fn read_array<T: Wire>(
        &mut self,
        format: WireFormat,
        count: usize,
    ) -> Result<Vec<T>, DecodeError> {
        let max = self.remaining() / T::min_size(format).max(1);
        if count > max {
            return Err(self.error(DecodeErrorKind::TooManyElements { count, max }));
        }
        // Numbers and ids own no memory, and are no entries.
        if std::mem::needs_drop::<T>() {
            self.count_entries(count)?;
        }
        self.charge_allocation(count.saturating_mul(size_of::<T>()))?;

        let mut values = Vec::with_capacity(count);
        for _ in 0..count {
            values.push(T::read(format, self)?);
        }
        Ok(values)
    }

    /// Reads the tagged fields at the end of a struct. `known` reads a known field and returns
    /// `true`, or returns `false` for an unknown one, which is preserved.
    ///
    /// Kafka writes tags in ascending order. Other orders are accepted, but written in ascending
    /// order.
    pub fn read_tags(
        &mut self,
        mut known: impl FnMut(u32, &mut Reader<'a>) -> Result<bool, DecodeError>,
    ) -> Result<UnknownTags, DecodeError> {
        let mut unknown = UnknownTags::default();
        for _ in 0..self.read_uvarint()? {
            let tag = self.read_uvarint()?;
            let size = self.read_uvarint()? as usize;
            if size > self.remaining() {
                return Err(self.truncated_error(size));
            }

            // The reader is limited to the field, so that `known` cannot read into the next one.
            let outer = self.end;
            self.end = self.position + size;
            if !known(tag, self)? {
                self.count_entries(1)?;
                self.charge_allocation(unknown.allocation_size())?;
                let data = self.take_bytes(size)?;
                unknown.push(RawTaggedField { tag, data });
            }
            if self.position != self.end {
                let left = self.remaining();
                return Err(self.error(DecodeErrorKind::TagNotConsumed { tag, left }));
            }
            self.end = outer;
        }

        unknown.sort().map_err(|tag| self.error(DecodeErrorKind::DuplicateTag { tag }))?;
        Ok(unknown)
    }

    #[inline]
    fn count_entries(&mut self, count: usize) -> Result<(), DecodeError> {
        self.entry_count = self.entry_count.saturating_add(count);
        if self.entry_count > self.max_entries {
            return Err(self.error(DecodeErrorKind::TooManyEntries { max: self.max_entries }));
        }
        Ok(())
    }

    /// Deducts an allocation from the frame's limit.
    #[inline]
    fn charge_allocation(&mut self, needed: usize) -> Result<(), DecodeError> {
        match self.budget.checked_sub(needed) {
            Some(left) => {
                self.budget = left;
                Ok(())
            }
            None => Err(self.error(DecodeErrorKind::AllocationLimit { needed, left: self.budget })),
        }
    }
}

fn allocation_budget(frame: &[u8], amplification: usize) -> usize {
    frame.len().saturating_mul(amplification).saturating_add(BASE_BUDGET)
}

/// For the derive macro: the tagged fields of a struct that declares none. Most structs are like
/// that, and share this one copy of [`Reader::read_tags`].
#[inline]
pub fn read_unknown_tags(reader: &mut Reader<'_>) -> Result<UnknownTags, DecodeError> {
    if reader.frame[reader.position..reader.end].first() == Some(&0) {
        reader.position += 1;
        return Ok(UnknownTags::default());
    }
    read_nonempty_unknown_tags(reader)
}

#[inline(never)]
fn read_nonempty_unknown_tags(reader: &mut Reader<'_>) -> Result<UnknownTags, DecodeError> {
    reader.read_tags(|_, _| Ok(false))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_kind<T: std::fmt::Debug>(result: Result<T, DecodeError>) -> DecodeErrorKind {
        result.unwrap_err().kind()
    }

    #[test]
    fn varints_above_the_maximum_of_their_type_are_rejected() {
        let mut max = Reader::new(&[0xff, 0xff, 0xff, 0xff, 0x0f]);
        assert_eq!(max.read_uvarint(), Ok(u32::MAX));
        let mut over = Reader::new(&[0xff, 0xff, 0xff, 0xff, 0x1f]);
        assert_eq!(error_kind(over.read_uvarint()), DecodeErrorKind::VarintTooLong);
        let mut long = [0xff; 10];
        long[9] = 0x01;
        assert_eq!(Reader::new(&long).read_uvarlong(), Ok(u64::MAX));
        long[9] = 0x02;
        assert_eq!(error_kind(Reader::new(&long).read_uvarlong()), DecodeErrorKind::VarintTooLong);
    }

    #[test]
    fn an_element_count_is_limited_by_the_remaining_bytes() {
        let format = WireFormat::new(0, false);
        let frame = [0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 1];
        assert_eq!(
            error_kind(Vec::<i32>::read(format, &mut Reader::new(&frame))),
            DecodeErrorKind::TooManyElements { count: i32::MAX as usize, max: 1 }
        );
    }

    #[test]
    fn allocations_for_many_small_elements_are_limited() {
        // 200,000 empty strings: a frame of 200 KB and 4.8 MB of `String`s.
        let mut frame = vec![1; 200_000];
        let format = WireFormat::new(0, true);
        assert!(matches!(
            error_kind(Reader::new(&frame).read_array::<String>(format, 200_000)),
            DecodeErrorKind::AllocationLimit { .. }
        ));
        frame.truncate(600);
        assert!(Reader::new(&frame).read_array::<String>(format, 600).is_ok());
    }

    #[test]
    fn by_default_only_long_byte_strings_share_the_frame() {
        let frame = Bytes::from(vec![7; 4096]);
        let mut reader = Reader::from_shared(&frame);
        let short = reader.take_bytes(10).unwrap();
        let long = reader.take_bytes(2000).unwrap();
        let frame_memory = frame.as_ptr_range();
        assert!(!frame_memory.contains(&short.as_ptr()));
        assert!(frame_memory.contains(&long.as_ptr()));

        let short = reader.share_all_bytes().take_bytes(1).unwrap();
        assert!(frame_memory.contains(&short.as_ptr()));
    }

    #[test]
    fn a_tagged_field_must_have_its_declared_size() {
        let frame = [1, 0, 2, 9, 9, 5];
        let mut reader = Reader::new(&frame);
        let result = reader.read_tags(|_, reader| reader.read_i8().map(|_| true));
        assert_eq!(error_kind(result), DecodeErrorKind::TagNotConsumed { tag: 0, left: 1 });
        let mut reader = Reader::new(&frame);
        let result = reader.read_tags(|_, reader| reader.read_i32().map(|_| true));
        assert_eq!(error_kind(result), DecodeErrorKind::Truncated { needed: 4, left: 2 });
    }
}
