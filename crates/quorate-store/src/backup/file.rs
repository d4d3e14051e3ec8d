//! The file of a topic's backup, which is written and read as a stream.
//!
//! It begins with the text `quorate-topic-backup` and the format's version in two bytes. Frames
//! follow, each with its length before it, and the CRC-32C of all frames so far after it. The first
//! frame is the [header](BackupHeader). Each further one has the index of a partition, and some of
//! its [records](super::records). The file ends with the frame that completes the last partition.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use bytes::{Buf, BufMut, Bytes};
use quorate_types::{TopicId, Uuid};

use super::records::{PartitionBackup, Record};
use crate::codec::{GetField, Malformed, PutField};
use crate::messages::MAX_MESSAGE_BYTES;

const MAGIC: &[u8; 20] = b"quorate-topic-backup";
const FORMAT_VERSION: u16 = 1;

/// Describes the topic of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupHeader {
    /// Random for each backup.
    pub id: Uuid,
    /// The name of the topic.
    pub topic: String,
    /// The id of the topic.
    pub topic_id: TopicId,
    /// The number of its partitions.
    pub partition_count: i32,
    /// The number of replicas of each.
    pub replication_factor: i16,
    /// Whether its replicas have states.
    pub has_states: bool,
    /// Its own settings.
    pub settings: BTreeMap<String, String>,
}

impl BackupHeader {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = [*self.id.as_bytes(), *self.topic_id.0.as_bytes()].concat();
        bytes.put_sized(self.topic.as_bytes());
        bytes.put_i32(self.partition_count);
        bytes.put_i16(self.replication_factor);
        bytes.put_u8(self.has_states.into());
        bytes.put_count(self.settings.len());
        for (name, value) in &self.settings {
            bytes.put_sized(name.as_bytes());
            bytes.put_sized(value.as_bytes());
        }
        bytes
    }

    fn decode(mut bytes: Bytes) -> Result<BackupHeader, Malformed> {
        let header = BackupHeader {
            id: bytes.get_uuid()?,
            topic_id: TopicId(bytes.get_uuid()?),
            topic: bytes.get_text()?,
            partition_count: bytes.try_get_i32()?,
            replication_factor: bytes.try_get_i16()?,
            has_states: bytes.try_get_u8()? != 0,
            settings: BTreeMap::from_iter(
                bytes.get_list(|bytes| Ok((bytes.get_text()?, bytes.get_text()?)))?,
            ),
        };
        if header.partition_count > 0 && header.replication_factor > 0 {
            Ok(header)
        } else {
            Err(Malformed)
        }
    }
}

/// Some records of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupPart {
    /// The index of the partition.
    pub index: i32,
    /// The records.
    pub records: Bytes,
}

/// What a file has so far.
#[derive(Debug, Clone)]
pub struct BackupContents {
    /// The header.
    pub header: BackupHeader,
    /// The partitions that have begun.
    pub partitions: BTreeMap<i32, PartitionBackup>,
    /// How many of them are complete.
    pub complete_count: i32,
    /// The bytes of the file.
    pub bytes: u64,
    checksum: u32,
}

impl BackupContents {
    fn new(header: BackupHeader, (bytes, checksum): (u64, u32)) -> BackupContents {
        BackupContents { header, partitions: BTreeMap::new(), complete_count: 0, bytes, checksum }
    }

    fn add(&mut self, BackupPart { index, mut records }: BackupPart) -> Result<(), Malformed> {
        if !(0..self.header.partition_count).contains(&index) {
            return Err(Malformed);
        }
        let partition = self.partitions.entry(index).or_default();
        while !records.is_empty() {
            partition.add(&Record::decode(&mut records)?, self.header.has_states)?;
            self.complete_count += i32::from(partition.is_complete);
        }
        Ok(())
    }

    /// Whether all partitions are complete.
    pub fn is_complete(&self) -> bool {
        self.complete_count == self.header.partition_count
    }
}

/// The bytes and the checksum before the first frame.
const FIRST_FRAME: (u64, u32) = (MAGIC.len() as u64 + 2, 0);

/// Writes a backup.
#[derive(Debug)]
pub struct TopicBackupWriter<W> {
    /// The destination.
    pub output: W,
    /// What has been written.
    pub contents: BackupContents,
}

impl<W: Write> TopicBackupWriter<W> {
    /// Writes the header.
    pub fn new(mut output: W, header: BackupHeader) -> io::Result<TopicBackupWriter<W>> {
        output.write_all(&[&MAGIC[..], &FORMAT_VERSION.to_be_bytes()].concat())?;
        let mut writer =
            TopicBackupWriter { output, contents: BackupContents::new(header, FIRST_FRAME) };
        writer.write_frame(&writer.contents.header.encode(), &[])?;
        Ok(writer)
    }

    /// Writes a part, if a restore could use it.
    pub fn write(&mut self, part: BackupPart) -> io::Result<()> {
        let index = part.index;
        let added = self.contents.add(part.clone());
        added.map_err(|_| {
            invalid(format!("a node has sent invalid records of partition {index}"))
        })?;
        self.write_frame(&index.to_be_bytes(), &part.records)
    }

    fn write_frame(&mut self, head: &[u8], rest: &[u8]) -> io::Result<()> {
        let (length, contents) = (head.len() + rest.len(), &mut self.contents);
        contents.checksum = [head, rest].into_iter().fold(contents.checksum, crc32c::crc32c_append);
        contents.bytes += 8 + length as u64;

        self.output.write_all(&[&(length as u32).to_be_bytes(), head].concat())?;
        self.output.write_all(rest)?;
        self.output.write_all(&contents.checksum.to_be_bytes())
    }
}

/// Reads a backup, and yields only what it has verified.
#[derive(Debug)]
pub struct TopicBackupReader<R> {
    input: R,
    /// What has been read.
    pub contents: BackupContents,
}

impl<R: Read> TopicBackupReader<R> {
    /// Reads the header.
    pub fn new(mut input: R) -> io::Result<TopicBackupReader<R>> {
        let prefix = read_up_to(&mut input, MAGIC.len() + 2)?;
        let Some(&[high, low]) = prefix.strip_prefix(MAGIC) else {
            return Err(invalid(
                "it is no backup of a topic; `quorate topics backup` writes one".into(),
            ));
        };
        let version = u16::from_be_bytes([high, low]);
        if version != FORMAT_VERSION {
            return Err(invalid(format!(
                "it has the format {version}, and this release reads only {FORMAT_VERSION}; use the \
                 release that has written it"
            )));
        }

        let (frame, after) = read_frame(&mut input, FIRST_FRAME)?;
        let header =
            BackupHeader::decode(frame).map_err(|_| damage("is invalid", FIRST_FRAME.0))?;
        Ok(TopicBackupReader { input, contents: BackupContents::new(header, after) })
    }

    /// The next part, or `None` at the end of a complete backup.
    pub fn read(&mut self) -> io::Result<Option<BackupPart>> {
        let contents = &mut self.contents;
        let at = contents.bytes;
        if contents.is_complete() {
            let is_at_end = read_up_to(&mut self.input, 1)?.is_empty();
            return if is_at_end { Ok(None) } else { Err(damage("follows the backup's end", at)) };
        }

        let (mut records, after) = read_frame(&mut self.input, (at, contents.checksum))?;
        (contents.bytes, contents.checksum) = after;
        let part = BackupPart { index: records.try_get_i32().unwrap_or(-1), records };
        contents.add(part.clone()).map_err(|_| damage("is invalid", at))?;
        Ok(Some(part))
    }
}

/// Takes the bytes and the checksum of the file before a frame, and also returns those after it.
fn read_frame(input: &mut impl Read, (at, before): (u64, u32)) -> io::Result<(Bytes, (u64, u32))> {
    let mut read = |length| {
        let bytes = Some(read_up_to(input, length)?).filter(|bytes| bytes.len() == length);
        bytes.ok_or_else(|| damage("is incomplete, so the file is probably cut", at))
    };
    let length = read(4)?.get_u32() as usize;
    if length > MAX_MESSAGE_BYTES {
        return Err(damage("is too long", at));
    }

    let frame = read(length)?;
    let checksum = crc32c::crc32c_append(before, &frame);
    if read(4)?.get_u32() != checksum {
        return Err(damage("has a wrong checksum", at));
    }
    Ok((frame, (at + 8 + length as u64, checksum)))
}

fn read_up_to(input: &mut impl Read, length: usize) -> io::Result<Bytes> {
    let mut bytes = Vec::with_capacity(length);
    input.take(length as u64).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}

fn damage(problem: &str, at: u64) -> io::Error {
    invalid(format!("the part at byte {at} {problem}; use another copy, or an earlier backup"))
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
