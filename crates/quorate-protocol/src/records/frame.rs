//! The frame of a metadata record, which contains the record's key and version.

use bytes::Bytes;

use super::MetadataRecord;
use crate::codec::{DecodeError, DecodeErrorKind, EncodeError, Reader, Sink, SizeCounter, Writer};

/// The only frame version.
pub const FRAME_VERSION: u32 = 1;

/// A metadata record and its version.
#[derive(Debug, Clone, PartialEq)]
pub struct VersionedRecord {
    /// The version of the record's type.
    pub version: i16,
    /// The record.
    pub data: MetadataRecord,
}

impl VersionedRecord {
    /// Combines a record and its version.
    pub fn new(version: i16, data: impl Into<MetadataRecord>) -> VersionedRecord {
        VersionedRecord { version, data: data.into() }
    }

    /// Decodes the value of a data record of the log. Trailing bytes are an error.
    pub fn decode_frame(frame: &[u8]) -> Result<VersionedRecord, DecodeError> {
        let mut reader = Reader::new(frame);
        let frame_version = reader.read_uvarint()?;
        if frame_version != FRAME_VERSION {
            return Err(
                reader.error(DecodeErrorKind::UnknownFrameVersion { version: frame_version })
            );
        }
        let key = reader.read_uvarint()?;
        let version = i16::try_from(reader.read_uvarint()?)
            .map_err(|_| reader.error(DecodeErrorKind::VarintTooLong))?;
        let data = MetadataRecord::read_body(key, version, &mut reader)?;
        reader.finish()?;
        Ok(VersionedRecord { version, data })
    }

    /// Encodes the value of a data record of the log.
    pub fn encode_frame(&self) -> Result<Bytes, EncodeError> {
        let mut writer = Writer::with_capacity(self.frame_size()?);
        self.write_frame(&mut writer)?;
        Ok(writer.freeze())
    }

    /// Encodes the values of several records into one shared buffer. It stops after the record with
    /// which the values reach `target_bytes`.
    pub fn encode_frames_until<'a>(
        records: impl IntoIterator<Item = &'a VersionedRecord>,
        target_bytes: usize,
    ) -> Result<Vec<Bytes>, EncodeError> {
        let records = records.into_iter();
        let mut writer = Writer::default();
        let mut ends = Vec::with_capacity(records.size_hint().0);
        for record in records {
            record.write_frame(&mut writer)?;
            ends.push(writer.len());
            if writer.len() >= target_bytes {
                break;
            }
        }

        let buffer = writer.freeze();
        let mut start = 0;
        let frames = ends.into_iter().map(|end| {
            let frame = buffer.slice(start..end);
            start = end;
            frame
        });
        Ok(frames.collect())
    }

    /// Encodes the records of one batch, each with its length, for a log in your own format.
    ///
    /// # Errors
    /// If a record's version is unsupported, or cannot hold one of its values.
    pub fn encode_all(records: &[VersionedRecord]) -> Result<Vec<u8>, EncodeError> {
        let mut writer = Writer::default();
        for record in records {
            writer.put_uvarlong(record.frame_size()? as u64);
            record.write_frame(&mut writer)?;
        }
        Ok(writer.into_inner())
    }

    /// Decodes the result of [`encode_all`](Self::encode_all). Empty bytes have no records.
    ///
    /// # Errors
    /// If the bytes are malformed, or a record is from a later version of this crate.
    pub fn decode_all(bytes: &[u8]) -> Result<Vec<VersionedRecord>, DecodeError> {
        let mut reader = Reader::new(bytes);
        let mut records = Vec::new();
        while reader.remaining() > 0 {
            let length = reader.read_uvarint()? as usize;
            records.push(VersionedRecord::decode_frame(reader.take_slice(length)?)?);
        }
        Ok(records)
    }

    /// The size of the encoded frame in bytes.
    pub fn frame_size(&self) -> Result<usize, EncodeError> {
        let mut counter = SizeCounter::default();
        self.write_frame(&mut counter)?;
        Ok(counter.size())
    }

    /// Appends the value of a data record of the log. After an error `sink` may contain a part of
    /// the value.
    pub fn write_frame<S: Sink>(&self, sink: &mut S) -> Result<(), EncodeError> {
        sink.put_uvarint(FRAME_VERSION);
        sink.put_uvarint(self.data.key() as u32);
        // `write_body` rejects a negative version.
        sink.put_uvarint(self.version as u32);
        self.data.write_body(self.version, sink)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::{NoOpRecord, TableEntryRecord, TopicRecord};

    #[test]
    fn frames_in_a_shared_buffer_equal_single_frames() {
        let topic = |name: &str| {
            let name = name.to_string();
            let record = TopicRecord { name, ..Default::default() };
            VersionedRecord { version: 0, data: record.into() }
        };
        let records = [topic("a"), topic(""), topic("orders")];
        let single: Result<Vec<Bytes>, _> = records.iter().map(|r| r.encode_frame()).collect();
        assert_eq!(VersionedRecord::encode_frames_until(&records, usize::MAX), single);
        assert_eq!(VersionedRecord::encode_frames_until([], usize::MAX), Ok(Vec::new()));
    }

    #[test]
    fn a_list_of_records_has_a_fixed_format() {
        let records = vec![VersionedRecord::new(0, NoOpRecord::default()); 2];
        let bytes = [4, 1, 20, 0, 0].repeat(2);
        assert_eq!(VersionedRecord::encode_all(&records).unwrap(), bytes);
        assert_eq!(VersionedRecord::decode_all(&bytes), Ok(records));
        assert!(VersionedRecord::decode_all(&bytes[..9]).is_err());
    }

    #[test]
    fn encoding_stops_after_the_record_that_reaches_the_target() {
        // Each frame has four bytes.
        let records = vec![VersionedRecord::new(0, NoOpRecord::default()); 3];
        let count = |bytes| VersionedRecord::encode_frames_until(&records, bytes).unwrap().len();
        assert_eq!([0, 4, 5, 8, 9, 100].map(count), [1, 1, 2, 2, 3, 3]);
    }

    /// Logs contain these bytes, and Kafka has no vector for them.
    #[test]
    fn a_table_entry_has_a_fixed_format() {
        for (value, encoded) in [(None, &b"\0"[..]), (Some(""), b"\x01"), (Some("v"), b"\x02v")] {
            let entry = TableEntryRecord {
                table: "t".into(),
                topic_id: quorate_types::Uuid::from_bytes([7; 16]),
                key: "k".into(),
                value: value.map(Bytes::from),
                ..Default::default()
            };
            let record = VersionedRecord::new(0, entry);
            let frame = [&b"\x01\x90\x4e\0\x02t"[..], &[7; 16], b"\x02k", encoded, b"\0"].concat();
            assert_eq!(record.encode_frame().unwrap(), frame);
            assert_eq!(VersionedRecord::decode_frame(&frame), Ok(record));
        }
    }

    fn error_kind(frame: &'static [u8]) -> DecodeErrorKind {
        let result = VersionedRecord::decode_frame(frame);
        result.unwrap_err().kind()
    }

    #[test]
    fn unsupported_frames_are_rejected() {
        assert_eq!(error_kind(&[0, 20, 0, 0]), DecodeErrorKind::UnknownFrameVersion { version: 0 });
        assert_eq!(error_kind(&[1, 6, 0, 0]), DecodeErrorKind::UnknownRecordKey { key: 6 });
        assert_eq!(
            error_kind(&[1, 20, 1, 0]),
            DecodeErrorKind::UnsupportedVersion { message: "NoOpRecord", version: 1 }
        );
        assert_eq!(error_kind(&[1, 20, 0, 0, 0]), DecodeErrorKind::Trailing { left: 1 });
    }

    #[test]
    fn unsupported_versions_are_not_encoded() {
        let record = VersionedRecord::new(1, TopicRecord::default());
        assert!(record.encode_frame().is_err());
        assert!(VersionedRecord::new(-1, NoOpRecord::default()).frame_size().is_err());
    }
}
