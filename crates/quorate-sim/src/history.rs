//! The history of a run: a hash, and optionally a trace for people.
//!
//! Two runs with the same seed must have the same hash, which shows that a seed can be replayed.

use std::fmt;

use quorate_types::{MonoTime, NodeId};

/// The history of one run.
#[derive(Debug)]
pub struct RunHistory {
    hash: u64,
    lines: Option<Vec<String>>,
}

impl RunHistory {
    /// An empty history, which keeps lines only if `traced`.
    pub fn new(traced: bool) -> RunHistory {
        RunHistory { hash: 0xcbf2_9ce4_8422_2325, lines: traced.then(Vec::new) }
    }

    /// Adds an event that determines the course of the run to the hash.
    pub fn add_to_hash(&mut self, word: u64) {
        self.hash = mix_hash(self.hash, word);
    }

    /// Adds a line to the trace. `text` is called only if the trace is kept.
    pub fn note<T: fmt::Display>(
        &mut self,
        at: MonoTime,
        machine: Option<NodeId>,
        text: impl FnOnce() -> T,
    ) {
        if let Some(lines) = &mut self.lines {
            let who = machine.map_or_else(|| "-".to_owned(), |id| id.to_string());
            let seconds = at.0 / 1_000_000;
            let micros = at.0 % 1_000_000;
            lines.push(format!("{seconds:4}.{micros:06} {who:>4}  {}", text()));
        }
    }

    /// The hash of the history.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Whether the trace is kept.
    pub fn is_traced(&self) -> bool {
        self.lines.is_some()
    }

    /// The trace.
    pub fn into_lines(self) -> Vec<String> {
        self.lines.unwrap_or_default()
    }
}

/// The next value of a running hash.
fn mix_hash(hash: u64, word: u64) -> u64 {
    (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}

/// The hash of some bytes, continued from `seed`.
pub(crate) fn hash_bytes(seed: u64, bytes: &[u8]) -> u64 {
    let mut hash = mix_hash(seed, bytes.len() as u64);
    let (words, rest) = bytes.as_chunks();
    for word in words {
        hash = mix_hash(hash, u64::from_le_bytes(*word));
    }
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    mix_hash(hash, u64::from_le_bytes(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_depends_on_every_byte_and_on_the_seed() {
        let hash = |bytes: &[u8]| hash_bytes(7, bytes);
        assert_eq!(hash(b"twelve bytes"), hash(b"twelve bytes"));
        assert_ne!(hash(b"twelve bytes"), hash(b"twelve bytez"));
        assert_ne!(hash(b"\0"), hash(b"\0\0"));
        assert_ne!(hash_bytes(7, b"a"), hash_bytes(8, b"a"));
    }

    #[test]
    fn lines_are_made_only_if_the_trace_is_kept() {
        let mut silent = RunHistory::new(false);
        silent.note(MonoTime(1), None, || -> String { unreachable!("the trace is not kept") });
        let mut traced = RunHistory::new(true);
        traced.note(MonoTime(1_500_000), Some(NodeId(3)), || "hello");
        assert_eq!(traced.into_lines(), ["   1.500000    3  hello"]);
    }
}
