//! What the stored election state and the stored snapshot have in common.
//!
//! Both begin with the version of their format, and end with a checksum of everything before it.
//! Every future format must keep these two, because only then can this version tell newer bytes
//! from damaged bytes. Each number takes eight bytes, big-endian.

use quorate_types::{DirectoryId, Uuid};

use super::RaftStorageError;

const FORMAT_VERSION: i64 = 1;

/// The first bytes of a value. Add its fields, and then call [`put_checksum`].
pub(super) fn header() -> Vec<u8> {
    FORMAT_VERSION.to_be_bytes().to_vec()
}

pub(super) fn put_checksum(bytes: &mut Vec<u8>) {
    bytes.extend(checksum(bytes).to_be_bytes());
}

/// The bytes between the version and the checksum. `part` names the value in an error.
pub(super) fn verify<'a>(
    part: &'static str,
    bytes: &'a [u8],
) -> Result<&'a [u8], RaftStorageError> {
    let mut content = verified_content(bytes).ok_or(RaftStorageError::Damaged { part })?;
    match take_number(&mut content) {
        Some(FORMAT_VERSION) => Ok(content),
        Some(version) if version > FORMAT_VERSION => {
            Err(RaftStorageError::NewerFormat { part, version })
        }
        _ => Err(RaftStorageError::Damaged { part }),
    }
}

/// Whether the bytes never had a version. If damage has hit only the version, the checksum still
/// shows that, and a crash leaves a prefix or zeros.
pub(super) fn is_unversioned(bytes: &[u8]) -> bool {
    let mut repaired = header();
    if repaired.starts_with(bytes)
        || bytes.starts_with(&repaired)
        || bytes.iter().all(|byte| *byte == 0)
    {
        return false;
    }

    repaired.extend(bytes.iter().skip(repaired.len()));
    verified_content(bytes).is_none() && verified_content(&repaired).is_none()
}

/// The bytes before the checksum, if it matches.
fn verified_content(bytes: &[u8]) -> Option<&[u8]> {
    let (content, stored) = bytes.split_last_chunk()?;
    (checksum(content) == u64::from_be_bytes(*stored)).then_some(content)
}

/// FNV-1a, because this crate has no dependency with a CRC.
fn checksum(bytes: &[u8]) -> u64 {
    let add = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, add)
}

pub(super) fn put_number(bytes: &mut Vec<u8>, number: impl Into<i64>) {
    bytes.extend(number.into().to_be_bytes());
}

pub(super) fn take_number<T: TryFrom<i64>>(rest: &mut &[u8]) -> Option<T> {
    let bytes = rest.split_off(..size_of::<i64>())?;
    i64::from_be_bytes(bytes.try_into().ok()?).try_into().ok()
}

pub(super) fn put_string(bytes: &mut Vec<u8>, string: &str) {
    put_slice(bytes, string.as_bytes());
}

pub(super) fn take_string(rest: &mut &[u8]) -> Option<String> {
    Some(str::from_utf8(take_slice(rest)?).ok()?.to_owned())
}

/// A missing directory id is an empty slice.
pub(super) fn put_directory(bytes: &mut Vec<u8>, directory: Option<DirectoryId>) {
    put_slice(bytes, directory.as_ref().map_or(&[], |directory| directory.0.as_bytes()));
}

pub(super) fn take_directory(rest: &mut &[u8]) -> Option<Option<DirectoryId>> {
    Some(take_slice(rest)?.try_into().ok().map(Uuid::from_bytes).map(DirectoryId))
}

fn put_slice(bytes: &mut Vec<u8>, slice: &[u8]) {
    put_number(bytes, slice.len() as i64);
    bytes.extend_from_slice(slice);
}

fn take_slice<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length: usize = take_number(rest)?;
    rest.split_off(..length)
}
