//! Splits received bytes into frames, each with a length prefix of four bytes.
//!
//! Memory is allocated for received bytes, not for the length that a peer announces. A frame shares
//! its memory with nothing else, so its length is about what it holds, and a connection keeps
//! nothing of its largest frame.

use std::io;

use bytes::{Buf, Bytes, BytesMut};

/// Frames up to this size are copied out of the buffer. Larger ones take it with them.
const MAX_COPY_BYTES: usize = 32 * 1024;

/// The most bytes of one read. They count towards the memory limit only afterwards.
const MAX_READ_BYTES: usize = 512 * 1024;

/// The size of the next read: the rest of the current frame, but at most three times the received
/// part.
pub(crate) fn bytes_to_reserve(buffer: &BytesMut) -> usize {
    const MIN: usize = 4096;
    let announced = buffer
        .first_chunk::<4>()
        .map_or(0, |prefix| usize::try_from(i32::from_be_bytes(*prefix)).unwrap_or(0));
    let missing = (4 + announced).saturating_sub(buffer.len());
    missing.min(3 * buffer.len()).clamp(MIN, MAX_READ_BYTES)
}

/// The next frame, if all of it was received.
pub(crate) fn peek_frame(buffer: &[u8], max_bytes: usize) -> io::Result<Option<&[u8]>> {
    let Some((prefix, rest)) = buffer.split_first_chunk::<4>() else {
        return Ok(None);
    };

    // The length is checked before the frame is complete, so a peer cannot fill the buffer.
    let announced = i32::from_be_bytes(*prefix);
    let length = usize::try_from(announced).ok();
    let Some(length) = length.filter(|length| *length <= max_bytes) else {
        let what = match prefix {
            // The header of a TLS alert or handshake.
            [21 | 22, 3, 0..=4, _] => {
                "the peer speaks TLS, but this side does not; give both the same security protocol"
                    .to_owned()
            }
            b"GET " | b"HEAD" | b"POST" | b"PUT " | b"OPTI" | b"PRI " | b"HTTP" => {
                "the peer speaks HTTP instead of Kafka's protocol; check the port".to_owned()
            }
            _ => {
                format!("the peer announced a frame of {announced} bytes; the limit is {max_bytes}")
            }
        };
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    };
    Ok(rest.get(..length))
}

/// Removes the next frame from the buffer if all of it was received.
pub(crate) fn next_frame(buffer: &mut BytesMut, max_bytes: usize) -> io::Result<Option<Bytes>> {
    let Some(frame) = peek_frame(buffer, max_bytes)? else {
        return Ok(None);
    };

    let end = 4 + frame.len();
    if frame.len() <= MAX_COPY_BYTES {
        let frame = Bytes::copy_from_slice(frame);
        buffer.advance(end);
        return Ok(Some(frame));
    }

    let rest = BytesMut::from(&buffer[end..]);
    Ok(Some(std::mem::replace(buffer, rest).freeze().slice(4..end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_protocols_are_named() {
        for (start, name) in [(&b"\x16\x03\x01\x02"[..], "TLS"), (b"GET /metrics", "HTTP")] {
            assert!(peek_frame(start, 100 << 20).unwrap_err().to_string().contains(name));
        }
    }

    #[test]
    fn only_whole_frames_are_returned() {
        let mut buffer = BytesMut::from(&b"\0\0\0\x02ab\0\0\0\0\0\0\0\x03c"[..]);
        assert_eq!(next_frame(&mut buffer, 100).unwrap().unwrap(), "ab");
        assert_eq!(next_frame(&mut buffer, 100).unwrap().unwrap(), "");
        assert_eq!(next_frame(&mut buffer, 100).unwrap(), None);
        buffer.extend_from_slice(b"de");
        assert_eq!(next_frame(&mut buffer, 100).unwrap().unwrap(), "cde");
    }

    #[test]
    fn memory_is_reserved_in_proportion_to_received_bytes() {
        assert_eq!(bytes_to_reserve(&BytesMut::new()), 4096);
        let mut buffer = BytesMut::from(&10_000_000_i32.to_be_bytes()[..]);
        assert_eq!(bytes_to_reserve(&buffer), 4096);
        buffer.resize(100_000, 0);
        assert_eq!(bytes_to_reserve(&buffer), 300_000);
        buffer.resize(10_000_000, 0);
        assert_eq!(bytes_to_reserve(&buffer), 4096);
        assert_eq!(bytes_to_reserve(&BytesMut::from(&[0xff; 4][..])), 4096);
    }

    #[test]
    fn the_buffer_keeps_no_memory_of_a_large_frame() {
        let mut buffer = BytesMut::from(&1_000_000_i32.to_be_bytes()[..]);
        buffer.resize(1_000_004, 7);
        buffer.extend_from_slice(b"\0\0\0\x02ab");

        assert_eq!(next_frame(&mut buffer, usize::MAX).unwrap().unwrap(), vec![7; 1_000_000]);
        assert!(!buffer.try_reclaim(100_000));
        assert_eq!(next_frame(&mut buffer, usize::MAX).unwrap().unwrap(), "ab");
    }

    #[test]
    fn an_invalid_length_is_rejected_before_the_frame_arrives() {
        for prefix in [i32::MIN, -1, 101, i32::MAX] {
            let mut buffer = BytesMut::from(&prefix.to_be_bytes()[..]);
            assert!(next_frame(&mut buffer, 100).is_err(), "{prefix}");
        }
    }
}
