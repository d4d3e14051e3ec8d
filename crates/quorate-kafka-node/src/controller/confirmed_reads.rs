//! Delays the requests with a [`ConfirmedRead`] until a majority has confirmed this leader.
//!
//! Without that, a client must wait for the leader's next commit to know that no successor exists.
//! If the confirmation fails, the request is handled as if it had no such field.

use quorate_engine::StateSnapshot;
use quorate_metadata::__private::excerpt;
use quorate_metadata::{MetadataImage, encode_snapshot};
use quorate_node::io::ConnId;
use quorate_protocol::extensions::ConfirmedRead;
use quorate_raft::ReadId;
use quorate_types::{Offset, OffsetAndEpoch, WallTime};

use super::clients::AdmittedRequest;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Confirming(ReadId),
    /// The published metadata must reach this offset.
    Confirmed(Offset),
    Failed,
}

#[derive(Default)]
pub(super) struct ConfirmedReads(Vec<(Stage, AdmittedRequest)>);

impl ConfirmedReads {
    pub(super) fn push(&mut self, read: ReadId, request: AdmittedRequest) {
        self.0.push((Stage::Confirming(read), request));
    }

    pub(super) fn on_confirmed(&mut self, upto: ReadId, end: Offset) {
        for (stage, _) in &mut self.0 {
            if matches!(*stage, Stage::Confirming(read) if read <= upto) {
                *stage = Stage::Confirmed(end);
            }
        }
    }

    pub(super) fn on_leader_changed(&mut self) {
        self.0.iter_mut().for_each(|(stage, _)| *stage = Stage::Failed);
    }

    pub(super) fn on_connection_closed(&mut self, conn: ConnId) {
        self.0.retain(|(_, request)| request.to.conn() != conn);
    }

    pub(super) fn has_ready(&self, published_end: Offset) -> bool {
        self.0.iter().any(|(stage, _)| stage.is_ready(published_end))
    }

    /// The oldest request that waits no longer, and whether it is confirmed.
    pub(super) fn pop_ready(&mut self, published_end: Offset) -> Option<(AdmittedRequest, bool)> {
        let index = self.0.iter().position(|(stage, _)| stage.is_ready(published_end))?;
        let (stage, request) = self.0.remove(index);
        Some((request, stage != Stage::Failed))
    }
}

impl Stage {
    fn is_ready(self, published_end: Offset) -> bool {
        match self {
            Stage::Confirming(_) => false,
            Stage::Confirmed(end) => end <= published_end,
            Stage::Failed => true,
        }
    }
}

/// The field for a response to DescribeCluster; `None` if the topics are too large.
pub(super) fn read_topics(image: &MetadataImage, topics: &[String]) -> Option<ConfirmedRead> {
    let state = &excerpt(image, topics)?;
    let end = OffsetAndEpoch::default();
    let snapshot = encode_snapshot(&StateSnapshot { state, end, last_append_time: WallTime(0) });
    Some(ConfirmedRead { snapshot: snapshot.ok()?.into(), ..Default::default() })
}
