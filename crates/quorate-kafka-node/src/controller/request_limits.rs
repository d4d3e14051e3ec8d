//! Limits what a request may cost before it is decoded.
//!
//! A request is handled in one piece on the thread that Raft and the heartbeats need too. Its time
//! and its memory follow from its entries, such as topics, and each entry of a denied request gets
//! an error of its own. So:
//!
//! 1. Each API has a largest size, and a request has at most [`MAX_ENTRIES`] entries. Only
//!    CLUSTER_ACTION lifts both limits, for requests about partitions.
//! 2. A principal with restricted permissions has a quota for requests that were denied or changed
//!    nothing. Beyond it, only its small requests are decoded, and those that a permission on the
//!    cluster allows as a whole.
//!
//! The quota is 2 MiB in ten seconds. A request counts as rejected if it is fully or partly denied,
//! or if it changes and describes nothing. Once the quota is used up, a request above 1 KiB closes
//! its connection for the rest of the ten seconds, and the controller logs `bad_request`.
//!
//! # What clients still share
//!
//! A client that has the necessary permissions can affect others in these ways:
//!
//! - A Fetch with a maximum wait of zero does not take turns with other readers. Only the memory
//!   for connections limits its response.
//! - Admin requests share one queue, and stay there if their connection closes, as on Kafka. The
//!   metadata changes of one connection take effect in order, so they wait behind its large
//!   requests. Forwarded requests, the calls of a manager, and changes of voters or log levels do
//!   not wait.
//! - The leader tracks at most 10,000 replicas, so a client that invents ids can hide observers
//!   from DescribeQuorum.
//! - While 16 MiB of records wait for the disk or for a majority, the leader handles no further
//!   commands, including heartbeats.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_metadata::AclOperation;
use quorate_metadata::authorizer::Principal;
use quorate_protocol::extensions::{
    BrokerLabels, DiskReport, Extension, LogReports, ShardLoads, ShardReports,
};
use quorate_protocol::messages::ApiKey;
use quorate_types::MonoTime;

use super::authorization::Permissions;
use super::node_permissions::NodePermission;

/// The most topics, partitions, configurations and other entries in a request. One batch has a
/// tenth as many records.
pub(crate) const MAX_ENTRIES: usize = 100_000;

/// The bytes of rejected requests that a principal may send in an interval.
const MAX_REJECTED_BYTES: usize = 2 << 20;
const QUOTA_INTERVAL: Duration = Duration::from_secs(10);

/// A request up to this size is always decoded, so that its sender learns why it is denied.
const MAX_ALWAYS_DECODED_BYTES: usize = 1024;

/// The size of the requests of nodes without CLUSTER_ACTION, except the two kinds below. It allows
/// about a thousand log directories, which the controller compares with each other.
const MAX_NODE_REQUEST_BYTES: usize = 16 << 10;

/// The size of their heartbeats. A worker reports its shards and their loads, and a data node its
/// logs, its disk and its labels.
const MAX_HEARTBEAT_BYTES: usize = {
    let of_worker = ShardReports::MAX_BYTES + ShardLoads::MAX_BYTES;
    let of_data_node = LogReports::MAX_BYTES + DiskReport::MAX_BYTES + BrokerLabels::MAX_BYTES;
    MAX_NODE_REQUEST_BYTES + if of_worker > of_data_node { of_worker } else { of_data_node }
};

/// The most that a request may have.
pub(super) struct RequestLimits {
    pub(super) bytes: usize,
    pub(super) entries: usize,
}

/// The bytes of rejected requests in the current interval, by principal.
#[derive(Debug, Default)]
pub(super) struct RejectionQuota {
    interval_start: MonoTime,
    rejected_bytes: BTreeMap<Principal, usize>,
}

impl RejectionQuota {
    /// Starts the next interval if it is due.
    pub(super) fn set_time(&mut self, now: MonoTime) {
        if now.since(self.interval_start) >= QUOTA_INTERVAL {
            *self = RejectionQuota { interval_start: now, ..RejectionQuota::default() };
        }
    }

    pub(super) fn add_rejection(&mut self, principal: &Principal, request_bytes: usize) {
        let bytes = self.rejected_bytes.entry(principal.clone()).or_default();
        *bytes = bytes.saturating_add(request_bytes);
    }

    /// Checks whether a request of `frame_bytes` may be decoded.
    ///
    /// # Errors
    /// The reason why not.
    pub(super) fn check(
        &self,
        api: ApiKey,
        frame_bytes: usize,
        permissions: &Permissions<'_>,
    ) -> Result<(), String> {
        let principal = &permissions.context.principal;
        if frame_bytes > MAX_ALWAYS_DECODED_BYTES
            && self.rejected_bytes.get(principal).is_some_and(|bytes| *bytes > MAX_REJECTED_BYTES)
            && !permissions.is_allowed_as_a_whole(api)
        {
            let principal = principal.to_string();
            let seconds = QUOTA_INTERVAL.as_secs();
            return Err(format!(
                "{api} of {frame_bytes} bytes is not decoded, because more than {MAX_REJECTED_BYTES} bytes of requests \
                 of {principal:.200} were rejected within {seconds} s; check its ACLs"
            ));
        }
        Ok(())
    }
}

impl RequestLimits {
    /// The limits for a request of `frame_bytes` from this caller.
    pub(super) fn new(
        api: ApiKey,
        frame_bytes: usize,
        permissions: &Permissions<'_>,
    ) -> RequestLimits {
        let is_broker = || permissions.authorizer.allows_cluster(AclOperation::CLUSTER_ACTION);
        let usual = RequestLimits { bytes: 2 << 20, entries: MAX_ENTRIES };

        match api {
            // These have no arrays. Anybody may send them, and they use no quota.
            ApiKey::ApiVersions | ApiKey::DescribeCluster => {
                RequestLimits { entries: 100, ..usual }
            }

            // These may contain long texts, of which at max 8 MiB can be written.
            ApiKey::CreateTopics
            | ApiKey::AlterConfigs
            | ApiKey::IncrementalAlterConfigs
            | ApiKey::AlterPartitionReassignments => RequestLimits { bytes: 10 << 20, ..usual },

            // Kafka's brokers send the changes of any number of partitions at once. The library
            // splits them, into requests that fit the usual limits.
            ApiKey::AlterPartition | ApiKey::AssignReplicasToDirs => {
                if is_broker() {
                    return RequestLimits { bytes: usize::MAX, entries: usize::MAX };
                }
                usual
            }

            // Each kind of report is one entry.
            ApiKey::BrokerHeartbeat if frame_bytes > MAX_NODE_REQUEST_BYTES && !is_broker() => {
                RequestLimits { bytes: MAX_HEARTBEAT_BYTES, entries: 1_000 }
            }

            // The size comes first, so that the usual Fetch or heartbeat needs no lookup of ACLs.
            _ if frame_bytes > MAX_NODE_REQUEST_BYTES
                && NodePermission::for_api(api).is_some()
                && !is_broker() =>
            {
                RequestLimits { bytes: MAX_NODE_REQUEST_BYTES, ..usual }
            }
            _ => usual,
        }
    }
}
