//! The configuration of a log.

/// When a log starts a new segment. The defaults are Kafka's.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogConfig {
    /// The maximum size of a segment (`metadata.log.segment.bytes`).
    pub segment_bytes: u64,
    /// The maximum time between the first and the last batch of a segment, in milliseconds
    /// (`metadata.log.segment.ms`).
    pub segment_ms: i64,
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        LogConfig { segment_bytes: 1024 * 1024 * 1024, segment_ms: 7 * 24 * 60 * 60 * 1000 }
    }
}
