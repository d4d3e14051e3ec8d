//! The workers that the controller keeps shards away from.
//!
//! Ejections are in the log, so that they outlast a failover, and every controller and command can
//! name them.

use std::fmt;

use bytes::Bytes;
use quorate_protocol::codec::{Message, Reader};
use quorate_protocol::extensions::WorkerEjectionData;
use quorate_protocol::records::TableEntryRecord;
use quorate_types::{BrokerEpoch, NodeId};

use crate::MetadataImage;

/// An entry for each ejected worker. The key is the worker's id.
pub(super) const EJECTED_WORKERS: &str = "quorate:ejected-workers";

/// Why a worker is ejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum EjectionCause {
    /// Shards fail on this worker, and other workers serve them. The ejection ends when a trial
    /// shard stays open.
    FailedShards = 0,
    /// Workers at this worker's address have lost two sessions within a few minutes. The ejection
    /// ends when the worker keeps its session.
    CrashLoop = 1,
    /// The worker has sent heartbeats without a lease for a whole session. The ejection ends when
    /// the worker reports a lease.
    NoLease = 2,
}

impl EjectionCause {
    const ALL: [EjectionCause; 3] =
        [EjectionCause::FailedShards, EjectionCause::CrashLoop, EjectionCause::NoLease];

    /// The cause's name in logs and metrics: `failed_shards`, `crash_loop` or `no_lease`.
    pub fn name(self) -> &'static str {
        match self {
            EjectionCause::FailedShards => "failed_shards",
            EjectionCause::CrashLoop => "crash_loop",
            EjectionCause::NoLease => "no_lease",
        }
    }
}

impl fmt::Display for EjectionCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            EjectionCause::FailedShards => "it fails with shards that other workers can serve",
            EjectionCause::CrashLoop => "it keeps losing its session",
            EjectionCause::NoLease => "its heartbeats arrive, but it has no lease",
        })
    }
}

/// The controller's finding that a worker is unhealthy (Envoy's *outlier ejection*). An ejected
/// worker keeps the shards that it serves, and receives a further shard only as a trial, or if no
/// better worker may own that shard.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerEjection {
    /// Why the worker is ejected.
    pub cause: EjectionCause,
    /// The last failure of a shard on the worker, or else empty. The text comes from the worker's
    /// code, and is not escaped.
    pub reason: String,
}

impl WorkerEjection {
    /// An ejection for this cause.
    pub fn new(cause: EjectionCause, reason: impl Into<String>) -> WorkerEjection {
        WorkerEjection { cause, reason: reason.into() }
    }
}

/// Ejected workers.
impl MetadataImage {
    /// Why the controller keeps shards away from a registered worker, or `None` if the worker is
    /// not ejected.
    pub fn worker_ejection(&self, worker: NodeId) -> Option<WorkerEjection> {
        let entry = self.tables().get(EJECTED_WORKERS, &worker.0.to_be_bytes())?;
        let (epoch, ejection) = decode(&entry.bytes)?;
        (self.broker(worker)?.epoch == epoch).then_some(ejection)
    }

    /// The ids of the workers that have a stored ejection entry. If the ejected registration has
    /// ended, the id is still listed but has no [ejection](Self::worker_ejection).
    pub fn ejected_workers(&self) -> impl Iterator<Item = NodeId> {
        self.tables().entries(EJECTED_WORKERS).filter_map(|(entry, _)| worker_of_key(&entry.key))
    }
}

/// Builds the record that ejects the registration of a worker with the given broker epoch. With
/// `None`, the record ends the ejection.
pub fn worker_ejection_record(
    worker: NodeId,
    ejection: Option<(BrokerEpoch, WorkerEjection)>,
) -> TableEntryRecord {
    let data = ejection.map(|(epoch, ejection)| WorkerEjectionData {
        worker_epoch: epoch.0,
        cause: ejection.cause as i8,
        reason: ejection.reason,
        ..Default::default()
    });
    TableEntryRecord {
        table: EJECTED_WORKERS.to_owned(),
        key: Bytes::copy_from_slice(&worker.0.to_be_bytes()),
        value: data.map(|data| data.to_bytes(0).unwrap_or_default()),
        ..Default::default()
    }
}

pub(super) fn describe_entry(key: &[u8], value: &Bytes) -> Option<[String; 2]> {
    let (_, ejection) = decode(value)?;
    Some([format!("worker {}", worker_of_key(key)?), format!("ejected: {}", ejection.cause)])
}

fn worker_of_key(key: &[u8]) -> Option<NodeId> {
    Some(NodeId(i32::from_be_bytes(*key.first_chunk()?)))
}

fn decode(bytes: &Bytes) -> Option<(BrokerEpoch, WorkerEjection)> {
    let data = WorkerEjectionData::decode(0, &mut Reader::new(bytes)).ok()?;
    let cause = EjectionCause::ALL.into_iter().find(|cause| *cause as i8 == data.cause)?;
    Some((BrokerEpoch(data.worker_epoch), WorkerEjection { cause, reason: data.reason }))
}
