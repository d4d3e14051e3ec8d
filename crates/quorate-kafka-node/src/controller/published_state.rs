//! The committed metadata that a controller serves reads from, and the read-only view that its
//! parts decide by.

use quorate_controller::{ControllerConfig, QuorumController, RequestContext};
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_metadata::{Delta, ImageSection, MetadataImage};
use quorate_node::replica::Replica;
use quorate_types::{MonoTime, NodeId, Offset};

use crate::codec::KafkaCodec;
use crate::delta_events::ReplayFilter;
use crate::health::ShardTimers;

/// The published image, and what is derived from its changes.
#[derive(Default)]
pub(super) struct PublishedState {
    pub(super) image: MetadataImage,
    pub(super) replay: ReplayFilter,
    /// The end of the published image that last changed a feature.
    pub(super) last_feature_change: Option<Offset>,
    pub(super) shard_timers: ShardTimers,
}

impl PublishedState {
    /// Replaces the image with one that contains all records before `end`. Returns what has
    /// changed.
    pub(super) fn publish(&mut self, now: MonoTime, image: MetadataImage, end: Offset) -> Delta {
        let delta = Delta::new(std::mem::replace(&mut self.image, image.clone()), image);
        if delta.has_changed(ImageSection::Features) {
            self.last_feature_change = Some(end);
        }
        self.shard_timers.on_published(now, &delta);
        delta
    }

    pub(super) fn view<'a>(&'a self, replica: &'a Replica<KafkaCodec>) -> ControllerView<'a> {
        ControllerView { replica, image: &self.image }
    }
}

/// The replica and the published image of a controller, for a part that only reads them.
#[derive(Clone, Copy)]
pub(super) struct ControllerView<'a> {
    pub(super) replica: &'a Replica<KafkaCodec>,
    pub(super) image: &'a MetadataImage,
}

impl<'a> ControllerView<'a> {
    pub(super) fn controller(self) -> &'a QuorumController {
        self.replica.engine.controller()
    }

    pub(super) fn config(self) -> &'a ControllerConfig {
        self.controller().config()
    }

    pub(super) fn authorizer_for(self, context: &'a RequestContext) -> ClientAuthorizer<'a> {
        self.controller().authorizer_for(self.image, context)
    }

    /// The voters of the quorum.
    pub(super) fn voter_ids(self) -> Vec<NodeId> {
        self.replica.quorum.raft().voters().ids().collect()
    }
}
