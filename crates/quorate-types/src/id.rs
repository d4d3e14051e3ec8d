//! Ids of nodes, topics, directories and processes, and the epochs of brokers and partitions.
//!
//! Controllers and brokers share one id space, as in Kafka, so both have a [`NodeId`].

use std::fmt;

use crate::Uuid;

/// The name of the topic whose only partition is the metadata log. Its id is
/// [`Uuid::METADATA_TOPIC`].
pub const METADATA_TOPIC: &str = "__cluster_metadata";

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

macro_rules! named_uuid {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
        pub struct $name(pub Uuid);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl From<Uuid> for $name {
            fn from(uuid: Uuid) -> Self {
                $name(uuid)
            }
        }

        impl From<$name> for Uuid {
            fn from(id: $name) -> Uuid {
                id.0
            }
        }
    };
}

number! {
    /// The id of a controller or a broker (`node.id`). The id of a real node is never negative.
    NodeId(i32)
}
number! {
    /// The epoch of a broker: the offset of its registration record. It identifies one registration
    /// of a broker.
    BrokerEpoch(i64)
}
number! {
    /// The leader epoch of a partition. It increases with every election, even of the same leader.
    LeaderEpoch(i32)
}
number! {
    /// The epoch of a partition. It increases with every change of the partition.
    PartitionEpoch(i32)
}

impl NodeId {
    /// Kafka's id for no node (`-1`).
    pub const NONE: NodeId = NodeId(-1);

    /// The node, or `None` for a negative id.
    pub fn from_wire(id: i32) -> Option<NodeId> {
        (id >= 0).then_some(NodeId(id))
    }

    /// The id in Kafka's format: `-1` for none.
    pub fn to_wire(node: Option<NodeId>) -> i32 {
        node.map_or(-1, |node| node.0)
    }
}

named_uuid! {
    /// The id of a topic. A topic that is deleted and created again has another id.
    TopicId
}
named_uuid! {
    /// The id of a log directory (KIP-858) or of a voter's metadata directory (KIP-853).
    DirectoryId
}
named_uuid! {
    /// The incarnation id of a broker's or controller's process. Each start generates a new id.
    IncarnationId
}

impl DirectoryId {
    /// The directory of a replica that is older than directory ids.
    pub const MIGRATING: DirectoryId = DirectoryId(Uuid::reserved(0));
    /// No directory is assigned yet.
    pub const UNASSIGNED: DirectoryId = DirectoryId(Uuid::reserved(1));
    /// The directory has failed or no longer exists.
    pub const LOST: DirectoryId = DirectoryId(Uuid::reserved(2));
    /// The [placeholder](Self::placeholder) of a replica that has lost entries, although its
    /// directory still exists.
    pub const INCOMPLETE: DirectoryId = DirectoryId::LOST.placeholder();

    /// The first half of each placeholder. No random UUID of version 4 begins with these bytes.
    const PLACEHOLDER_PREFIX: u64 = u64::from_be_bytes(*b"replaced");

    /// The id that the metadata names for a replica that has left its data behind in this
    /// directory, for as long as the partition has no leader.
    ///
    /// No broker registers a placeholder, so Kafka treats the replica as offline. The id is derived
    /// from this id, which lets the controller recognize the directory if it returns.
    #[must_use]
    pub const fn placeholder(self) -> DirectoryId {
        let bits = u128::from_be_bytes(*self.0.as_bytes());
        let digest = (bits >> 64) as u64 ^ bits as u64;
        let placeholder = (Self::PLACEHOLDER_PREFIX as u128) << 64 | digest as u128;
        DirectoryId(Uuid::from_bytes(placeholder.to_be_bytes()))
    }

    /// Whether this id is the [placeholder](Self::placeholder) of a directory.
    #[inline]
    pub fn is_placeholder(self) -> bool {
        self.0.as_bytes().starts_with(&Self::PLACEHOLDER_PREFIX.to_be_bytes())
    }

    /// Whether this is one of the first hundred ids, which are reserved (KIP-858).
    pub fn is_reserved(self) -> bool {
        self.0.is_reserved()
    }
}
