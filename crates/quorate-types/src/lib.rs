//! Basic types of a KRaft control plane: ids, offsets, epochs, replica keys, voter sets, the data
//! of control records, SCRAM credentials, and Kafka's error codes.
//!
//! In Kafka's protocol, many different values are plain integers or UUIDs, which are easy to mix
//! up. This crate gives each kind of value its own type, so the compiler rejects an offset in place
//! of an epoch, or a directory id in place of a topic id. The other quorate crates use these types
//! in their APIs.
//!
//! ```
//! use quorate_types::{Epoch, NodeId, Offset, OffsetAndEpoch};
//!
//! let end = OffsetAndEpoch { offset: Offset(42), epoch: Epoch(3) };
//! assert!(end > OffsetAndEpoch { offset: Offset(90), epoch: Epoch(2) }); // the later epoch wins
//! assert_eq!(Offset(40) + 2, end.offset);
//! assert_eq!(NodeId(7).to_string(), "7");
//! ```
#![forbid(unsafe_code)]

mod address;
mod backoff;
mod control_record;
mod disk_space;
mod epoch_history;
mod error;
mod id;
mod offset;
mod panic;
mod recovery_margins;
mod recovery_point;
mod rng;
mod scram;
mod secret;
mod security_protocol;
mod text;
mod time;
mod uuid;
mod violation;
mod voters;

pub use self::uuid::{InvalidUuid, Uuid};
pub use address::{Address, InvalidAddress};
pub use backoff::Backoff;
pub use control_record::{ControlRecord, KRaftVersion};
pub use disk_space::DiskSpace;
pub use epoch_history::{EpochHistory, EpochStart};
pub use error::ErrorCode;
pub use id::{
    BrokerEpoch, DirectoryId, IncarnationId, LeaderEpoch, METADATA_TOPIC, NodeId, PartitionEpoch,
    TopicId,
};
pub use offset::{Epoch, Offset, OffsetAndEpoch};
pub use panic::{Panic, catch_panic, silence_caught_panics};
pub use recovery_point::RecoveryPoint;
pub use rng::Rng;
pub use scram::{ScramCredential, ScramMechanism};
pub use secret::Secret;
pub use security_protocol::SecurityProtocol;
pub use time::{MonoTime, WallTime};
pub use violation::Violation;
pub use voters::{Endpoint, ReplicaKey, VersionRange, Voter, VoterSet};

/// What quorate's own crates share. This module can change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::recovery_margins::{RecoveryMargins, clock_epoch, recovery_start};
    pub use crate::text::{REJOIN_ADVICE, shorten, shorten_name, with_causes};
    pub use crate::time::MAX_TIMEOUT;
}

/// Runs the code in the README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
