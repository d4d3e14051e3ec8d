//! The heartbeat manager knows which brokers are alive, and which state each should have.
//!
//! The heartbeat manager writes no records and calls no other manager. Heartbeats never reach the
//! log, so idle brokers cost no replication. The cluster manager turns the heartbeat manager's
//! decisions into records.
//!
//! # The states of a broker
//!
//! | From | Condition at a heartbeat | To |
//! |---|---|---|
//! | fenced | requests shutdown | shutdown now |
//! | fenced | requests no fence, and has applied its own registration | unfenced |
//! | unfenced | requests a fence (and shutdown) | fenced (shutdown now) |
//! | unfenced | requests shutdown | controlled shutdown if it leads a partition, else shutdown now |
//! | controlled shutdown | leads no partition, and every active broker has applied the leader changes | shutdown now |
//! | any | otherwise | unchanged |
//!
//! A broker whose session expires is fenced, whatever its state. So is a broker for which the
//! controller [reports a crash](BrokerHeartbeatManager::on_broker_crashed).
//!
//! # Rules
//!
//! - **A broker is unfenced only after it has applied its registration.** With older metadata it
//!   could act as the leader of partitions that its previous process has lost.
//! - **A controlled shutdown waits for the other brokers.** Until they have applied the new
//!   leaders, they send clients and fetches to the broker that stops.
//! - **A new active controller starts a full session for every unfenced broker.** The controller
//!   does not know the last heartbeats, and brokers need time to find it. A fenced broker gets no
//!   session, so its next process can register at once.
//! - **After a stall, every session continues for two heartbeat intervals.** The heartbeats of that
//!   time may still wait in the controller's sockets.
//! - **A heartbeat with a stale broker epoch does not extend the session.** Such a heartbeat comes
//!   from a process that has been replaced, and says nothing about the current process.
//! - **A heartbeat from before a crash has no effect.** The heartbeat may have waited in the queue,
//!   and would unfence a dead broker.
//! - **After a crash the session lasts until the next heartbeat is overdue.** If the evidence was
//!   wrong, a second process with the same id could otherwise replace a live broker.
//! - **A node of a store is fenced after a short silence, if most of its peers are on time.** Its
//!   peers are the nodes with which it shares a partition. The time in which its last heartbeat has
//!   waited for a commit does not count, or slow controllers would fence all nodes. A store has no
//!   lease, so an early fencing is safe. The node's session goes on.
//!
//! ```
//! use std::time::Duration;
//!
//! use quorate_controller::heartbeat::{BrokerHeartbeatManager, BrokerSessionConfig};
//! use quorate_metadata::MetadataImage;
//! use quorate_types::{BrokerEpoch, MonoTime, NodeId};
//!
//! let at = |seconds| MonoTime::ZERO + Duration::from_secs(seconds);
//! let config = BrokerSessionConfig::default(); // sessions last 9 s
//! let mut sessions = BrokerHeartbeatManager::from_image(&MetadataImage::default(), config, at(0));
//!
//! let broker = NodeId(1);
//! let epoch = BrokerEpoch(7);
//! sessions.on_broker_registered(broker, epoch);
//! sessions.record_heartbeat(broker, epoch, at(1), None);
//! assert!(sessions.is_alive(broker, epoch, at(10)));
//!
//! // The previous process of the broker cannot keep the session alive.
//! sessions.record_heartbeat(broker, BrokerEpoch(6), at(10), None);
//! assert!(sessions.expired_brokers(at(11)).eq([(broker, epoch)]));
//! ```

mod broker_control_state;
mod log_progress;
mod reported_disks;
mod reported_stores;
mod sessions;
mod sickness;

pub(crate) use broker_control_state::{BrokerControlState, has_applied_registration};
pub(crate) use reported_disks::{ReportedDisk, ReportedDisks};
pub(crate) use reported_stores::ReportedStores;
pub use sessions::{
    BrokerHeartbeatManager, BrokerHeartbeatState, BrokerSessionConfig, FenceReason,
};
pub use sickness::Sickness;
