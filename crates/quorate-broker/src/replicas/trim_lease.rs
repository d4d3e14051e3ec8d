//! Decides when the settings of a store are current enough to delete by them.
//!
//! A retention that an operator has removed must delete nothing more. So a node trims only while:
//!
//! 1. **A controller has lately responded, and the replicas have the metadata of that time.** A
//!    node that is cut off or behind may have missed the change.
//! 2. **The cluster has not paused the trimming,** as a recovery of the controllers does.
//! 3. **The node does not doubt the metadata.** It does if it has replicas, but no
//!    [evidence](super::known_topics) that the controllers continue the log in which it has known
//!    them. Its heartbeats then ask for the pause of rule 2, which only an operator ends.

use std::time::Duration;

use quorate_metadata::__private::store_settings::TRIMMING_PAUSED_CONFIG;
use quorate_types::{MonoTime, Offset};

use crate::RequestNumber;

/// A heartbeat with a response allows trimming for so many intervals.
const HEARTBEATS_PER_LEASE: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct TrimLease {
    /// The lease counts from the heartbeat, because a frozen process reads its response late.
    sent: Option<(RequestNumber, MonoTime)>,
    /// The end of the controller's log at a response, and how long that response counts.
    pending: Option<(Offset, MonoTime)>,
    until: MonoTime,
    has_doubts: bool,
}

impl TrimLease {
    pub(super) fn on_heartbeat(&mut self, now: MonoTime, id: RequestNumber) {
        self.sent = Some((id, now));
    }

    /// `metadata_end` is the end of the controller's log, or of the node's image if that is later.
    pub(super) fn on_response(
        &mut self,
        id: RequestNumber,
        metadata_end: Offset,
        interval: Duration,
    ) {
        let Some((_, sent_at)) = self.sent.take_if(|(sent, _)| *sent == id) else { return };

        // A node that is always a little behind must still reach one end. An end falls if a new
        // controller has dropped uncommitted records.
        if self.pending.is_none_or(|(earlier, _)| metadata_end <= earlier) {
            self.pending = Some((metadata_end, sent_at + interval * HEARTBEATS_PER_LEASE));
        }
    }

    /// The replicas have the settings before `applied_end`. The image may be newer.
    pub(super) fn update(&mut self, applied_end: Offset, is_paused: bool) {
        if let Some((_, until)) = self.pending.take_if(|(end, _)| *end <= applied_end) {
            self.until = until;
        }

        // The image shows the end of a pause before the replicas have the corrected settings. So
        // only a response after that end allows trimming again.
        if is_paused {
            *self = TrimLease { sent: self.sent, ..TrimLease::default() };
        }
    }

    pub(super) fn doubt_metadata(&mut self) {
        tracing::warn!(
            "nothing shows that the metadata log continues the one that this node has known, so the \
             node trims nothing; check the retentions, and then delete the cluster's setting \
             {TRIMMING_PAUSED_CONFIG}, after you have set it to true if it is missing"
        );
        self.has_doubts = true;
    }

    pub(super) fn has_doubts(&self) -> bool {
        self.has_doubts
    }

    /// The node may trim before this time.
    pub(super) fn end(&self) -> MonoTime {
        if self.has_doubts { MonoTime::ZERO } else { self.until }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exchange(lease: &mut TrimLease, sent_at: u64, metadata_end: Offset) {
        lease.on_heartbeat(MonoTime(sent_at), RequestNumber(sent_at));
        lease.on_response(RequestNumber(sent_at), metadata_end, Duration::ZERO);
    }

    #[test]
    fn a_response_counts_once_its_metadata_is_applied() {
        let mut lease = TrimLease::default();
        exchange(&mut lease, 100, Offset(10));
        lease.update(Offset(9), false);
        assert_eq!(lease.end(), MonoTime::ZERO);

        exchange(&mut lease, 200, Offset(20));
        lease.update(Offset(19), false);
        assert_eq!(lease.end(), MonoTime(100));

        exchange(&mut lease, 300, Offset(30));
        exchange(&mut lease, 400, Offset(25));
        lease.update(Offset(25), false);
        assert_eq!(lease.end(), MonoTime(400));
    }

    #[test]
    fn only_the_end_of_a_pause_ends_a_doubt() {
        let mut lease = TrimLease::default();
        lease.doubt_metadata();
        let ends = [false, true, false].map(|is_paused| {
            exchange(&mut lease, 100, Offset::ZERO);
            lease.update(Offset::ZERO, is_paused);
            lease.end().0
        });
        assert_eq!(ends, [0, 0, 100]);
    }

    #[test]
    fn the_end_of_a_pause_counts_once_the_replicas_have_the_settings_before_it() {
        let mut lease = TrimLease::default();
        exchange(&mut lease, 100, Offset(10));
        lease.update(Offset(10), true);
        lease.update(Offset(10), false);
        assert_eq!(lease.end(), MonoTime::ZERO);

        exchange(&mut lease, 200, Offset(12));
        lease.update(Offset(12), false);
        assert_eq!(lease.end(), MonoTime(200));
    }
}
