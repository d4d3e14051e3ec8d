//! Equivalent states have the same hash. It covers the whole state of a node except absolute times,
//! running numbers, the random generator, and the ids of the voters.
//!
//! The hash is computed from the `Debug` output. Because that output is derived, it includes fields
//! that are added to Raft later. The type of a number determines how it is compared:
//!
//! | Type | Compared by |
//! |---|---|
//! | [`MonoTime`] | whether it has passed, is soon, or is later |
//! | [`DiskSeq`] | the distance from the last durable operation |
//! | [`OutboundId`] | as a key: the peer, and the number of older open calls to it; otherwise ignored |
//! | [`NodeId`], [`RequestId`] | the number after renaming the voters |
//! | [`Rng`], [`Config`] | ignored |
//!
//! The order in maps and sets is ignored, so states that differ only in the ids of the voters have
//! equal hashes under some [`NodeRenaming`].

use std::any::type_name;

use quorate_raft::{Config, DiskSeq, OutboundId, RequestId};
use quorate_types::{MonoTime, NodeId, Rng};

use super::MAX_SHORT_TIMER;

/// The number of pending requests of one caller at a node.
pub const REQUESTS_PER_CALLER: u64 = 16;

/// The hash of a time that has passed.
const PASSED_TIME_HASH: u64 = 0x51;

/// New ids for the nodes 1, 2, …
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRenaming {
    /// The new id by the old one. Nodes beyond the list keep their id.
    new_ids: Vec<u8>,
    /// The old ids in the order of the new ones.
    pub old_ids: Vec<u8>,
}

impl NodeRenaming {
    /// All permutations of that many nodes. The first one changes nothing.
    pub fn permutations(nodes: u8) -> Vec<NodeRenaming> {
        let mut orders = vec![Vec::new()];
        for _ in 0..nodes {
            let longer = |order: &Vec<u8>| {
                let free = (1..=nodes).filter(|node| !order.contains(node));
                let longer = free.map(|node| [&order[..], &[node]].concat());
                longer.collect::<Vec<_>>()
            };
            orders = orders.iter().flat_map(longer).collect();
        }
        let renaming = |order: Vec<u8>| {
            let mut names = vec![0; order.len() + 1];
            for (name, node) in (1..).zip(&order) {
                names[usize::from(*node)] = name;
            }
            NodeRenaming { new_ids: names, old_ids: order }
        };
        orders.into_iter().map(renaming).collect()
    }

    /// Gives that many nodes the same id.
    pub fn anonymous(nodes: u8) -> NodeRenaming {
        NodeRenaming { new_ids: vec![0; usize::from(nodes) + 1], old_ids: Vec::new() }
    }

    /// The new id of a node.
    pub fn new_id(&self, node: u64) -> u64 {
        let known = usize::try_from(node).ok().and_then(|at| self.new_ids.get(at));
        known.map_or(node, |name| u64::from(*name))
    }
}

/// The context of the numbers in a text.
#[derive(Debug, Clone, Copy)]
pub struct FingerprintContext<'a> {
    pub now: MonoTime,
    /// The last durable disk operation.
    pub last_durable_seq: DiskSeq,
    /// The calls without a response, and the peer of each.
    pub calls: &'a [(OutboundId, u8)],
    pub renaming: &'a NodeRenaming,
    /// Whether entries for open calls are included.
    pub with_calls: bool,
}

impl FingerprintContext<'_> {
    /// The context of data without times, disk operations and calls.
    pub fn of_message(renaming: &NodeRenaming) -> FingerprintContext<'_> {
        FingerprintContext {
            now: MonoTime::ZERO,
            last_durable_seq: DiskSeq(0),
            calls: &[],
            renaming,
            with_calls: true,
        }
    }
}

/// The hash of a `Debug` output.
pub fn fingerprint(text: &str, context: &FingerprintContext<'_>) -> u64 {
    let mut parser = DebugParser { text: text.as_bytes(), at: 0, context, in_key: false };
    parser.hash_value()
}

/// Adds a number to a hash. The order matters.
pub fn mix_hash(hash: u64, value: u64) -> u64 {
    let left = u128::from(hash ^ 0x9e37_79b9_7f4a_7c15);
    let wide = left * u128::from(value ^ 0xd6e8_feb8_6659_fd93);
    let folded = (wide >> 64) as u64 ^ wide as u64;
    let mixed = folded.rotate_left(23).wrapping_add(value);
    mixed.wrapping_mul(0xff51_afd7_ed55_8ccd) ^ (folded >> 32)
}

struct DebugParser<'a> {
    text: &'a [u8],
    at: usize,
    context: &'a FingerprintContext<'a>,
    /// Whether it is reading the key of a map.
    in_key: bool,
}

impl DebugParser<'_> {
    /// The next byte; 0 at the end.
    fn peek(&self) -> u8 {
        // The model checker spends most of its time in this parser. Without optimization, indexing
        // and patterns are several times as fast as the methods of slices.
        if self.at < self.text.len() { self.text[self.at] } else { 0 }
    }

    fn is_at(&self, text: &[u8]) -> bool {
        self.peek() == text[0] && self.text[self.at..].starts_with(text)
    }

    fn skip(&mut self, separators: &[u8]) {
        while separators.contains(&self.peek()) {
            self.at += 1;
        }
    }

    fn hash_value(&mut self) -> u64 {
        let first = self.hash_simple_value();
        if !self.is_at(b"..") {
            return first;
        }
        self.at += 2;
        mix_hash(first, self.hash_simple_value())
    }

    fn hash_simple_value(&mut self) -> u64 {
        match self.peek() {
            b'"' => self.hash_string(),
            b'[' => self.hash_list(b']'),
            b'(' => self.hash_list(b')'),
            b'{' => self.hash_map(),
            _ => self.hash_named_value(),
        }
    }

    fn hash_string(&mut self) -> u64 {
        let start = self.at;
        self.at += 1;
        while self.peek() != b'"' {
            self.at += 1 + usize::from(self.peek() == b'\\');
        }
        self.at += 1;
        hash_bytes(&self.text[start..self.at])
    }

    fn hash_list(&mut self, close: u8) -> u64 {
        self.at += 1;
        let mut hash = u64::from(close);
        while self.peek() != close {
            hash = mix_hash(hash, self.hash_value());
            self.skip(b", ");
        }
        self.at += 1;
        hash
    }

    /// A map or set. In a map of times, a time that has passed counts as a missing entry.
    fn hash_map(&mut self) -> u64 {
        self.skip(b"{ ");
        let mut sum = 0u64;
        while self.peek() != b'}' {
            let is_call = self.is_at(b"OutboundId");
            self.in_key = true;
            let key = self.hash_value();
            self.in_key = false;
            let mut counts = !is_call || self.context.with_calls;
            let mut value = 0;
            if self.peek() == b':' {
                self.skip(b": ");
                value = self.hash_value();
                counts &= value != PASSED_TIME_HASH;
            }
            if counts {
                sum = sum.wrapping_add(mix_hash(key, value));
            }
            self.skip(b", ");
        }
        self.at += 1;
        mix_hash(sum, 1)
    }

    /// A number, a variant, a tuple struct or a struct.
    fn hash_named_value(&mut self) -> u64 {
        let start = self.at;
        loop {
            match self.peek() {
                b' ' | b',' | b'(' | b')' | b'{' | b'}' | b'[' | b']' | b':' | b'"' | 0 => break,
                b'.' if self.is_at(b"..") => break,
                _ => self.at += 1,
            }
        }
        let name = &self.text[start..self.at];
        assert!(!name.is_empty(), "Debug output that is not derived");

        let hash = self.hash_contents(name);
        if is_type::<Rng>(name) || is_type::<Config>(name) { 0 } else { hash }
    }

    /// Reads what follows a name: nothing, a tuple or fields.
    fn hash_contents(&mut self, name: &[u8]) -> u64 {
        if self.peek() == b'(' {
            return match self.hash_number(name) {
                Some(hash) => hash,
                None => mix_hash(hash_bytes(name), self.hash_list(b')')),
            };
        }
        if !self.is_at(b" {") {
            return hash_bytes(name);
        }
        self.skip(b"{ ");
        mix_hash(hash_bytes(name), self.hash_fields())
    }

    fn hash_fields(&mut self) -> u64 {
        let mut hash = 2;
        while self.peek() != b'}' {
            let start = self.at;
            while self.peek() != b':' {
                self.at += 1;
            }
            let name = &self.text[start..self.at];
            self.skip(b": ");
            let value = self.hash_value();
            // These count the changes of the voters and the starts. Only a change has an effect.
            // The number of votes only lengthens timers that are long anyway.
            if !matches!(name, b"revision" | b"incarnation" | b"votes_since_commit") {
                hash = mix_hash(hash, value);
            }
            self.skip(b", ");
        }
        self.at += 1;
        hash
    }

    /// A number with a special comparison, or `None` for other types.
    fn hash_number(&mut self, name: &[u8]) -> Option<u64> {
        let end = self.at + self.text[self.at..].iter().position(|byte| *byte == b')')?;
        let number = std::str::from_utf8(&self.text[self.at + 1..end]).ok()?;
        let context = self.context;

        let hash = if is_type::<MonoTime>(name) {
            let time = MonoTime(number.parse().ok()?);
            match time.since(context.now) {
                _ if time <= context.now => PASSED_TIME_HASH,
                wait if wait < MAX_SHORT_TIMER => PASSED_TIME_HASH + 1,
                _ => PASSED_TIME_HASH + 2,
            }
        } else if is_type::<DiskSeq>(name) {
            let seq: u64 = number.parse().ok()?;
            mix_hash(3, seq.saturating_sub(context.last_durable_seq.0))
        } else if is_type::<OutboundId>(name) {
            let id = OutboundId(number.parse().ok()?);
            match context.calls.iter().position(|(call, _)| *call == id) {
                Some(at) if self.in_key => {
                    let to = context.calls[at].1;
                    let older = context.calls[..at].iter().filter(|call| call.1 == to);
                    mix_hash(mix_hash(4, context.renaming.new_id(to.into())), older.count() as u64)
                }
                _ => 4,
            }
        } else if is_type::<NodeId>(name) {
            mix_hash(5, context.renaming.new_id(number.parse().ok()?))
        } else if is_type::<RequestId>(name) {
            let id: u64 = number.parse().ok()?;
            let caller = context.renaming.new_id(id / REQUESTS_PER_CALLER);
            mix_hash(mix_hash(6, caller), id % REQUESTS_PER_CALLER)
        } else {
            return None;
        };

        self.at = end + 1;
        Some(hash)
    }
}

/// Whether the type has that name.
fn is_type<T>(name: &[u8]) -> bool {
    let path = type_name::<T>().as_bytes();
    path.len() > name.len() && path[path.len() - name.len() - 1] == b':' && path.ends_with(name)
}

fn hash_bytes(text: &[u8]) -> u64 {
    let words = text.chunks(8).map(|chunk| {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        u64::from_le_bytes(word)
    });
    words.fold(text.len() as u64, mix_hash)
}
