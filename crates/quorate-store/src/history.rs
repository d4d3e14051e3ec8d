//! What a log knows of all its entries, including those that it has trimmed.

use bytes::{Buf, Bytes};
use quorate_broker::replicas::{LogEntry, LogPosition};

use crate::codec::Malformed;
use crate::epochs::Epochs;
use crate::writers::Writers;

const VERSION: u8 = 1;

/// The epochs and the writers of the entries before an offset. Each segment begins with the history
/// of the earlier segments, and a follower that skips trimmed entries receives their history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LogHistory {
    /// A token is judged by them.
    pub(crate) epochs: Epochs,
    pub(crate) writers: Writers,
}

impl LogHistory {
    /// The history for a log that begins at `start`, and knows nothing else.
    pub(crate) fn before(start: LogPosition) -> LogHistory {
        LogHistory { epochs: Epochs::before(start), writers: Writers::default() }
    }

    pub(crate) fn end(&self) -> LogPosition {
        self.epochs.end()
    }

    pub(crate) fn apply(&mut self, entry: &LogEntry) {
        self.epochs.push(entry);
        self.writers.apply(entry.offset, &entry.data);
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        self.epochs.encode(&mut bytes);
        self.writers.encode(&mut bytes);
        bytes
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Result<LogHistory, Malformed> {
        if bytes.try_get_u8()? != VERSION {
            return Err(Malformed);
        }
        let epochs = Epochs::decode(&mut bytes)?;
        let writers = Writers::decode(&mut bytes)?;
        if !writers.are_all_before(epochs.end().offset) {
            return Err(Malformed);
        }
        Ok(LogHistory { epochs, writers })
    }
}
