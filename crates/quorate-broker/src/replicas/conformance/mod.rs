//! Tests for your storage that need neither a cluster nor the simulator's file system.
//!
//! - [`ReplicaLogSuite`] checks a [`ReplicaLog`](super::ReplicaLog).
//! - [`check_replica_storage`] checks a [`ReplicaStorage`](super::ReplicaStorage).
//! - [`directory`] and [`assignment`] let your own tests run a
//!   [`PartitionReplica`](super::PartitionReplica):
//!
//! ```
//! use quorate_broker::replicas::{PartitionReplica, conformance};
//! use quorate_metadata::PartitionId;
//! use quorate_types::{LeaderEpoch, MonoTime, NodeId, Offset, Rng, TopicId};
//!
//! let id = PartitionId::new(TopicId(Rng::new(1).uuid()), 0);
//! let isr = [NodeId(1), NodeId(2)];
//! let [mut leader, mut follower] = isr.map(|broker| {
//!     let directory = conformance::directory(format!("data/{broker}"), false);
//!     let mut replica = PartitionReplica::new(id, &directory, Vec::new());
//!     replica.assign(&conformance::assignment(id, &directory, broker, &isr, LeaderEpoch(0)));
//!     replica
//! });
//!
//! // The first fetch copies both entries, and the second acknowledges them.
//! leader.append_all(["one".into(), "two".into()])?;
//! for _ in 0..2 {
//!     let (_, request) = follower.fetch_request().unwrap();
//!     follower.handle_fetch_response(leader.handle_fetch(MonoTime::ZERO, request, 1 << 20))?;
//! }
//! assert_eq!(leader.high_watermark(), Offset(2));
//! # Ok::<(), quorate_types::ErrorCode>(())
//! ```

mod log_case;
mod log_suite;
mod storage;

use std::path::PathBuf;

use quorate_metadata::{MetadataImage, Partition, PartitionId};
use quorate_types::{BrokerEpoch, DirectoryId, LeaderEpoch, NodeId, Rng};

pub use self::log_suite::{ReplicaLogProperty, ReplicaLogSuite};
pub use self::storage::{ReplicaStorageProperty, check_replica_storage};
use super::{AssignedReplica, FollowedLeader, PartitionIsr, ReplicaDirectory, ReplicaRole};

/// A log directory that belongs to no broker. Nothing is created at `path`, and the
/// directory's id depends only on `path`.
pub fn directory(path: impl Into<PathBuf>, was_closed_cleanly: bool) -> ReplicaDirectory {
    let path = path.into();
    let bytes = path.as_os_str().as_encoded_bytes();
    let seed =
        bytes.iter().fold(0u64, |seed, byte| seed.wrapping_mul(257).wrapping_add(u64::from(*byte)));
    ReplicaDirectory::new(
        DirectoryId(Rng::new(seed).uuid()),
        path,
        was_closed_cleanly,
        Default::default(),
        Default::default(),
    )
}

/// The role of `broker` in a partition whose replicas are `isr`, of which the first leads. Without
/// a controller, that ISR never changes.
pub fn assignment(
    partition: PartitionId,
    directory: &ReplicaDirectory,
    broker: NodeId,
    isr: &[NodeId],
    leader_epoch: LeaderEpoch,
) -> AssignedReplica {
    let role = match isr.first().copied() {
        Some(leader) if leader == broker => {
            let state = Partition {
                replicas: isr.iter().copied().collect(),
                isr: isr.iter().copied().collect(),
                leader: Some(leader),
                leader_epoch,
                ..Partition::default()
            };
            ReplicaRole::Leader(
                PartitionIsr::new(broker, &state, &MetadataImage::default(), 1).into(),
            )
        }
        Some(id) => ReplicaRole::Follower(FollowedLeader {
            id,
            address: None,
            follower: broker,
            follower_epoch: BrokerEpoch(1),
            is_in_isr: isr.contains(&broker),
        }),
        None => ReplicaRole::Idle,
    };

    AssignedReplica {
        partition,
        topic_name: "conformance".into(),
        directory: directory.clone(),
        leader_epoch,
        role,
        is_unfinished_copy: false,
        configs: Default::default(),
        closed: None,
        description: None,
    }
}
