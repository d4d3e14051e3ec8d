//! Decoding allocates at most a small multiple of the input.
//!
//! The test counts all allocations of the process, so no other test may run in it.

#[path = "../common/mod.rs"]
mod common;

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use common::{Vector, codecs, recorded_vectors};
use quorate_protocol::codec::{Message, Reader};
use quorate_protocol::messages::{
    CreateTopicsRequest, DeleteTopicsRequest, DescribeQuorumResponse, MetadataResponse,
};
use quorate_protocol::types::Rng;

struct CountingAllocator;

static LIVE: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);

fn count_allocation(size: usize) {
    let live = LIVE.fetch_add(size, Relaxed) + size;
    PEAK.fetch_max(live, Relaxed);
}

// SAFETY: all calls are forwarded to the system's allocator.
#[allow(unsafe_code, reason = "an allocator cannot be written without it")]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocation(layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        LIVE.fetch_sub(layout.size(), Relaxed);
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// The peak of the allocated memory during `run`, in bytes.
fn peak_allocation(run: impl FnOnce()) -> usize {
    let before = LIVE.load(Relaxed);
    PEAK.store(before, Relaxed);
    run();
    PEAK.load(Relaxed) - before
}

/// The reader's limit, and some bytes for the error.
fn allocation_limit(frame: usize) -> usize {
    8 * frame + 16 * 1024 + 256
}

fn check<M: Message>(name: &str, version: i16, bytes: &[u8]) {
    let allocated = peak_allocation(|| drop(M::decode(version, &mut Reader::new(bytes))));
    assert!(
        allocated <= allocation_limit(bytes.len()),
        "{name}: {allocated} bytes for {}",
        bytes.len()
    );
}

#[test]
fn decoding_allocates_a_small_multiple_of_the_frame() {
    check_large_counts();
    check_damaged_vectors();
    check_random_frames();
}

/// Frames whose declared counts need much memory.
fn check_large_counts() {
    const SIZE: usize = 1 << 20;
    let frame = |count: usize, body: &[u8]| {
        let mut frame = vec![0x80 | (count + 1) as u8, 0x80 | ((count + 1) >> 7) as u8];
        frame.push(((count + 1) >> 14) as u8);
        frame.extend(body);
        frame
    };
    let ones = vec![1; SIZE];
    check::<DeleteTopicsRequest>("empty names", 5, &frame(SIZE, &ones));
    let zeros = vec![0; SIZE];
    check::<CreateTopicsRequest>("empty topics", 7, &frame(SIZE / 8, &zeros));
    check::<MetadataResponse>("declared only", 12, &[0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x0f]);
    check::<MetadataResponse>("declared only", 0, &[0x7f, 0xff, 0xff, 0xff]);
    // Each element has one unknown tagged field.
    let tagged = [0, 0, 1, 9, 0].repeat(SIZE / 5);
    check::<DescribeQuorumResponse>("tags", 0, &frame(SIZE / 5, &tagged));
    // One struct with very many unknown tagged fields.
    for descending in [false, true] {
        let mut frame = vec![0, 0, 1, 0x80, 0x80, 0x04];
        for index in 0..1u32 << 16 {
            let tag = if descending { (1 << 17) - index } else { (1 << 16) + index };
            frame.extend([tag as u8 | 0x80, (tag >> 7) as u8 | 0x80, (tag >> 14) as u8, 0]);
        }
        check::<DescribeQuorumResponse>("many tags", 0, &frame);
    }
}

fn check_damaged_vectors() {
    let mut rng = Rng::new(3);
    for Vector { codec, version, bytes, location } in recorded_vectors() {
        for _ in 0..4 {
            let mut bytes = bytes.to_vec();
            if !bytes.is_empty() {
                let at = rng.index(bytes.len());
                bytes[at] = [0x7f, 0xff, 0x80, rng.next_u64() as u8][rng.index(4)];
            }
            let bytes = Bytes::from(bytes);
            let allocated = peak_allocation(|| drop((codec.decode_and_drop)(version, &bytes)));
            assert!(allocated <= allocation_limit(bytes.len()), "{location}: {allocated} bytes");
        }
    }
}

fn check_random_frames() {
    let mut rng = Rng::new(4);
    for round in 0..12 {
        // Small bytes lead to deep structures, arbitrary bytes to large counts.
        let limit = [2, 3, 256][round % 3];
        let bytes: Bytes = (0..8192).map(|_| rng.below(limit) as u8).collect();
        for codec in codecs() {
            for version in codec.versions.min..=codec.versions.max {
                let allocated = peak_allocation(|| drop((codec.decode_and_drop)(version, &bytes)));
                assert!(
                    allocated <= allocation_limit(bytes.len()),
                    "{} {version}: {allocated} bytes",
                    codec.name
                );
            }
        }
    }
}
