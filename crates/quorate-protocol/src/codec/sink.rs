//! The output of encoding: a counter that computes the size, and a buffer.

use bytes::Bytes;

use super::{EncodeError, WireFormat, reader::MAX_STRING_LENGTH};

/// Receives the encoded bytes.
pub trait Sink {
    /// Writes bytes.
    fn put(&mut self, bytes: &[u8]);

    /// Writes one byte.
    #[inline]
    fn put_i8(&mut self, value: i8) {
        self.put(&value.to_be_bytes());
    }

    /// Writes two bytes, big-endian.
    #[inline]
    fn put_i16(&mut self, value: i16) {
        self.put(&value.to_be_bytes());
    }

    /// Writes four bytes, big-endian.
    #[inline]
    fn put_i32(&mut self, value: i32) {
        self.put(&value.to_be_bytes());
    }

    /// Writes eight bytes, big-endian.
    #[inline]
    fn put_i64(&mut self, value: i64) {
        self.put(&value.to_be_bytes());
    }

    /// Writes an unsigned varint.
    #[inline]
    fn put_uvarint(&mut self, value: u32) {
        self.put_uvarlong(u64::from(value));
    }

    /// Writes an unsigned varint.
    #[inline]
    fn put_uvarlong(&mut self, mut value: u64) {
        if value < 0x80 {
            return self.put(&[value as u8]);
        }
        let mut bytes = [0; 10];
        let mut length = 0;
        while value >= 0x80 {
            bytes[length] = value as u8 | 0x80;
            value >>= 7;
            length += 1;
        }
        bytes[length] = value as u8;
        self.put(&bytes[..=length]);
    }

    /// Writes the length of a string; `None` for null.
    #[inline]
    fn put_string_length(
        &mut self,
        format: WireFormat,
        length: Option<usize>,
    ) -> Result<(), EncodeError> {
        match length {
            Some(length) if length > MAX_STRING_LENGTH => Err(EncodeError::TooLong { length }),
            _ if format.flexible => self.put_length(format, length),
            Some(length) => {
                self.put_i16(length as i16);
                Ok(())
            }
            None => {
                self.put_i16(-1);
                Ok(())
            }
        }
    }

    /// Writes the length of a byte string or the number of array elements; `None` for null.
    #[inline]
    fn put_length(&mut self, format: WireFormat, length: Option<usize>) -> Result<(), EncodeError> {
        let wire = match length {
            Some(length) => i32::try_from(length).map_err(|_| EncodeError::TooLong { length })?,
            None => -1,
        };
        if format.flexible {
            self.put_uvarint((wire as u32).wrapping_add(1));
        } else {
            self.put_i32(wire);
        }
        Ok(())
    }
}

/// Counts the bytes without storing them.
#[derive(Debug, Clone, Copy, Default)]
pub struct SizeCounter(usize);

impl SizeCounter {
    /// The number of bytes.
    pub fn size(self) -> usize {
        self.0
    }
}

impl Sink for SizeCounter {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }

    #[inline]
    fn put_uvarlong(&mut self, value: u64) {
        // Seven bits per byte, at least one byte.
        self.0 += (70 - (value | 1).leading_zeros() as usize) / 7;
    }
}

/// Writes into a buffer.
///
/// ```
/// use quorate_protocol::codec::{Sink, Writer};
///
/// let mut writer = Writer::with_capacity(8);
/// writer.put_i32(258);
/// writer.put_uvarint(300);
/// assert_eq!(&writer.freeze()[..], [0, 0, 1, 2, 0xac, 0x02]);
/// ```
#[derive(Debug, Default)]
pub struct Writer {
    buffer: Vec<u8>,
}

impl Writer {
    /// A writer with a buffer of that capacity.
    pub fn with_capacity(capacity: usize) -> Writer {
        Writer { buffer: Vec::with_capacity(capacity) }
    }

    /// The number of bytes written.
    pub fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Whether no byte was written.
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// The bytes written so far.
    pub fn as_slice(&self) -> &[u8] {
        &self.buffer
    }

    /// Keeps the first `len` bytes, and the capacity.
    pub fn truncate(&mut self, len: usize) {
        self.buffer.truncate(len);
    }

    /// The written bytes. They are not copied if the capacity was exact.
    pub fn freeze(self) -> Bytes {
        self.buffer.into()
    }

    /// The buffer.
    pub fn into_inner(self) -> Vec<u8> {
        self.buffer
    }

    /// Most lengths and tags have one byte, so the loop is not copied into each field's code.
    #[inline(never)]
    fn put_long_uvarint(&mut self, value: u32) {
        self.put_uvarlong(u64::from(value));
    }
}

/// Appends to the buffer.
impl From<Vec<u8>> for Writer {
    fn from(buffer: Vec<u8>) -> Writer {
        Writer { buffer }
    }
}

impl Sink for Writer {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    #[inline]
    fn put_uvarint(&mut self, value: u32) {
        if value < 0x80 {
            self.buffer.push(value as u8);
        } else {
            self.put_long_uvarint(value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Reader;
    use proptest::prelude::*;

    #[test]
    fn the_counted_size_of_varints_is_the_written_size() {
        for bits in 0..64 {
            for value in [(1u64 << bits) - 1, 1 << bits, u64::MAX] {
                let mut counter = SizeCounter::default();
                let mut writer = Writer::default();
                counter.put_uvarlong(value);
                writer.put_uvarlong(value);
                assert_eq!(counter.size(), writer.len(), "{value}");
            }
        }
    }

    #[test]
    fn too_long_strings_are_rejected() {
        for flexible in [false, true] {
            let format = WireFormat::new(0, flexible);
            let mut counter = SizeCounter::default();
            assert_eq!(counter.put_string_length(format, Some(32_767)), Ok(()));
            assert_eq!(
                counter.put_string_length(format, Some(32_768)),
                Err(EncodeError::TooLong { length: 32_768 })
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        #[test]
        fn varints_round_trip(short: u32, long: u64) {
            let mut writer = Writer::default();
            writer.put_uvarint(short);
            writer.put_uvarlong(long);
            let bytes = writer.freeze();
            let mut reader = Reader::new(&bytes);
            prop_assert_eq!(reader.read_uvarint(), Ok(short));
            prop_assert_eq!(reader.read_uvarlong(), Ok(long));
            prop_assert_eq!(reader.finish(), Ok(()));
        }
    }
}
