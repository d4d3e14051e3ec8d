//! Tagged fields (KIP-482): optional fields that older versions skip and preserve.

use bytes::Bytes;

use super::{EncodeError, Sink, SizeCounter, Wire, WireFormat};

/// An unknown tagged field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawTaggedField {
    /// The tag.
    pub tag: u32,
    /// The encoded value.
    pub data: Bytes,
}

/// The unknown tagged fields of a struct, in ascending order of their tags.
///
/// Unknown tags are rare, so the type has the size of a pointer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UnknownTags(Option<Box<RawTaggedFields>>);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct RawTaggedFields(Vec<RawTaggedField>);

impl UnknownTags {
    /// Adds a field. Returns `false` and adds nothing if the tag exists already.
    pub fn insert(&mut self, field: RawTaggedField) -> bool {
        let found = self.as_slice().binary_search_by_key(&field.tag, |present| present.tag);
        if let Err(index) = found {
            self.0.get_or_insert_default().0.insert(index, field);
        }
        found.is_err()
    }

    /// Appends a field without sorting. Decoding calls [`sort`](UnknownTags::sort) once at the end,
    /// because sorted insertion of descending tags would take quadratic time.
    pub(super) fn push(&mut self, field: RawTaggedField) {
        let RawTaggedFields(tags) = &mut **self.0.get_or_insert_default();
        if tags.len() == tags.capacity() {
            // The capacity starts at one, because `Vec` would reserve four for a single field.
            tags.reserve_exact(tags.len().max(1));
        }
        tags.push(field);
    }

    /// The number of bytes that the next [`push`](UnknownTags::push) allocates.
    pub(super) fn allocation_size(&self) -> usize {
        match self.0.as_deref() {
            None => size_of::<RawTaggedFields>() + size_of::<RawTaggedField>(),
            Some(RawTaggedFields(tags)) if tags.len() == tags.capacity() => {
                2 * tags.len().max(1) * size_of::<RawTaggedField>()
            }
            Some(_) => 0,
        }
    }

    /// Sorts the fields. The error is a duplicate tag.
    #[inline]
    pub(super) fn sort(&mut self) -> Result<(), u32> {
        let Some(RawTaggedFields(tags)) = self.0.as_deref_mut() else {
            return Ok(());
        };
        tags.sort_unstable_by_key(|field| field.tag);
        match tags.windows(2).find(|pair| pair[0].tag == pair[1].tag) {
            Some(pair) => Err(pair[0].tag),
            None => Ok(()),
        }
    }

    /// The fields in ascending order of their tags.
    #[inline]
    pub fn as_slice(&self) -> &[RawTaggedField] {
        self.0.as_deref().map_or(&[], |RawTaggedFields(tags)| tags)
    }

    /// Whether there are no fields.
    pub fn is_empty(&self) -> bool {
        self.as_slice().is_empty()
    }
}

impl FromIterator<RawTaggedField> for UnknownTags {
    /// Keeps the first of several fields with the same tag.
    fn from_iter<I: IntoIterator<Item = RawTaggedField>>(fields: I) -> UnknownTags {
        let mut tags = UnknownTags::default();
        for field in fields {
            tags.insert(field);
        }
        tags
    }
}

/// Writes the known and unknown tagged fields of a struct, in ascending order of their tags.
#[derive(Debug)]
pub struct TagWriter<'a> {
    unknown: &'a [RawTaggedField],
}

impl<'a> TagWriter<'a> {
    /// Writes the number of fields: `known` plus the unknown ones.
    pub fn begin<S: Sink>(known: u32, unknown: &'a UnknownTags, sink: &mut S) -> TagWriter<'a> {
        let unknown = unknown.as_slice();
        sink.put_uvarint(known + unknown.len() as u32);
        TagWriter { unknown }
    }

    /// Writes a known field. Its tag must be greater than the previous tag.
    pub fn write_known<T: Wire, S: Sink>(
        &mut self,
        tag: u32,
        value: &T,
        format: WireFormat,
        sink: &mut S,
    ) -> Result<(), EncodeError> {
        let below = self.unknown.partition_point(|field| field.tag < tag);
        let (before, after) = self.unknown.split_at(below);
        write_unknown_tags(before, sink);
        self.unknown = after;
        if after.first().is_some_and(|field| field.tag == tag) {
            return Err(EncodeError::TagConflict { tag });
        }
        let mut counter = SizeCounter::default();
        value.write(format, &mut counter)?;
        let size = counter.size();
        sink.put_uvarint(tag);
        sink.put_uvarint(u32::try_from(size).map_err(|_| EncodeError::TooLong { length: size })?);
        value.write(format, sink)
    }

    /// Writes the remaining unknown fields.
    pub fn finish<S: Sink>(self, sink: &mut S) {
        write_unknown_tags(self.unknown, sink);
    }
}

#[inline]
fn write_unknown_tags<S: Sink>(fields: &[RawTaggedField], sink: &mut S) {
    if !fields.is_empty() {
        write_nonempty_unknown_tags(fields, sink);
    }
}

/// Unknown fields are rare, so the loop is not copied into each struct's code.
#[inline(never)]
fn write_nonempty_unknown_tags<S: Sink>(fields: &[RawTaggedField], sink: &mut S) {
    for field in fields {
        sink.put_uvarint(field.tag);
        sink.put_uvarint(field.data.len() as u32);
        sink.put(&field.data);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Reader, Writer};

    fn tagged_field(tag: u32) -> RawTaggedField {
        RawTaggedField { tag, data: Bytes::from(vec![tag as u8; 2]) }
    }

    #[test]
    fn known_and_unknown_fields_are_written_in_ascending_order() {
        let unknown: UnknownTags =
            [tagged_field(9), tagged_field(2), tagged_field(5)].into_iter().collect();
        let format = WireFormat::new(0, true);
        let mut writer = Writer::default();
        let mut tags = TagWriter::begin(1, &unknown, &mut writer);
        tags.write_known(4, &7i8, format, &mut writer).unwrap();
        tags.finish(&mut writer);
        let bytes = writer.freeze();
        assert_eq!(&bytes[..], [4, 2, 2, 2, 2, 4, 1, 7, 5, 2, 5, 5, 9, 2, 9, 9]);

        let mut reader = Reader::new(&bytes);
        let kept = reader
            .read_tags(|tag, reader| match tag {
                4 => reader.read_i8().map(|value| value == 7),
                _ => Ok(false),
            })
            .unwrap();
        assert_eq!(kept, unknown);
    }

    #[test]
    fn an_unknown_field_with_the_tag_of_a_known_one_is_rejected() {
        let unknown: UnknownTags = [tagged_field(4)].into_iter().collect();
        let mut writer = Writer::default();
        let mut tags = TagWriter::begin(1, &unknown, &mut writer);
        assert_eq!(
            tags.write_known(4, &7i8, WireFormat::new(0, true), &mut writer),
            Err(EncodeError::TagConflict { tag: 4 })
        );
    }

    #[test]
    fn duplicate_tags_are_rejected() {
        let frame = [2, 3, 1, 0, 3, 1, 0];
        assert!(Reader::new(&frame).read_tags(|_, _| Ok(false)).is_err());
    }
}
