//! The fields that the store's files and messages share. Numbers are big-endian.

use bytes::{Buf, BufMut, Bytes, TryGetError};
use quorate_broker::__private::store::is_valid_position;
use quorate_broker::replicas::LogPosition;
use quorate_metadata::PartitionId;
use quorate_types::{LeaderEpoch, Offset, TopicId, Uuid};

/// The bytes end too early, or a field has an impossible value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Malformed;

impl From<TryGetError> for Malformed {
    fn from(_: TryGetError) -> Malformed {
        Malformed
    }
}

pub(crate) trait PutField: BufMut {
    fn put_partition(&mut self, partition: PartitionId) {
        self.put_slice(partition.topic.0.as_bytes());
        self.put_i32(partition.index);
    }

    fn put_position(&mut self, position: LogPosition) {
        self.put_i64(position.offset.0);
        self.put_i32(position.last_epoch.map_or(-1, |epoch| epoch.0));
    }

    fn put_count(&mut self, count: usize) {
        self.put_u32(count as u32);
    }

    fn put_sized(&mut self, bytes: &[u8]) {
        self.put_count(bytes.len());
        self.put_slice(bytes);
    }
}

impl PutField for Vec<u8> {}

pub(crate) trait GetField: Buf + Sized {
    fn get_uuid(&mut self) -> Result<Uuid, Malformed> {
        Ok(Uuid::from_bytes(self.try_get_u128()?.to_be_bytes()))
    }

    fn get_partition(&mut self) -> Result<PartitionId, Malformed> {
        Ok(PartitionId::new(TopicId(self.get_uuid()?), self.try_get_i32()?))
    }

    /// The limit keeps all sums of offsets from overflowing.
    fn get_offset(&mut self) -> Result<Offset, Malformed> {
        let offset = self.try_get_i64()?;
        if (0..1 << 62).contains(&offset) { Ok(Offset(offset)) } else { Err(Malformed) }
    }

    fn get_epoch(&mut self) -> Result<LeaderEpoch, Malformed> {
        Ok(LeaderEpoch(self.try_get_i32()?))
    }

    fn get_position(&mut self) -> Result<LogPosition, Malformed> {
        let offset = self.get_offset()?;
        let last_epoch = Some(self.get_epoch()?).filter(|epoch| epoch.0 >= 0);
        let position = LogPosition { offset, last_epoch };
        if is_valid_position(position) { Ok(position) } else { Err(Malformed) }
    }

    fn get_sized(&mut self) -> Result<Bytes, Malformed> {
        let length = self.try_get_u32()? as usize;
        if length > self.remaining() {
            return Err(Malformed);
        }
        Ok(self.copy_to_bytes(length))
    }

    /// Reads the index of one of the values.
    fn get_one_of<T: Copy, const N: usize>(&mut self, values: [T; N]) -> Result<T, Malformed> {
        values.get(usize::from(self.try_get_u8()?)).copied().ok_or(Malformed)
    }

    fn get_text(&mut self) -> Result<String, Malformed> {
        String::from_utf8(self.get_sized()?.into()).map_err(|_| Malformed)
    }

    /// Reads a count and so many items. The memory grows with the items that are really there.
    fn get_list<T>(
        &mut self,
        mut get_item: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        (0..self.try_get_u32()?).map(|_| get_item(self)).collect()
    }
}

impl<B: Buf> GetField for B {}
