//! The cluster manager registers brokers and controllers, and fences and unfences brokers.
//!
//! The cluster manager asks the [`heartbeat`](crate::heartbeat) manager which state a broker should
//! have, lets the [`replication`](crate::replication) manager move its partitions, and writes the
//! change of its registration.
//!
//! # The registration of a broker
//!
//! | From | Event | Records, in order | To |
//! |---|---|---|---|
//! | none, or any without a session | a new process registers | the previous process leaves the ISRs; the registration, with a new epoch | fenced |
//! | fenced | a new process registers, and presents this epoch from its clean-shutdown file | the same | fenced |
//! | any other with a session | a new process registers | none: it is rejected | unchanged |
//! | any | the same process registers again | the registration, with the same epoch | unchanged |
//! | fenced | a heartbeat, after it has applied its registration | it is unfenced; partitions without a leader elect a leader | unfenced |
//! | unfenced | a heartbeat requests shutdown, and it leads a partition | its shutdown begins; it leaves the ISRs | controlled shutdown |
//! | unfenced | a heartbeat requests a fence, or a shutdown while it leads nothing | it leaves the ISRs; it is fenced | fenced |
//! | controlled shutdown | a heartbeat, after the other brokers have applied the new leaders | it is fenced | fenced |
//! | any | its session expires, or it has crashed | it leaves the ISRs; it is fenced | fenced |
//! | any | it is unregistered | it leaves the ISRs and ELRs; the registration is removed | none |
//!
//! A *worker* is a broker that owns [shards](quorate_metadata::shards) and has no replicas. It
//! loses its shards where a broker leaves the ISRs, and is unregistered at the end of its
//! controlled shutdown.
//!
//! # Rules
//!
//! - **A broker's epoch is an offset of the log.** So every new process has a higher epoch, even
//!   under another active controller, and requests of the previous process are rejected.
//! - **A new process waits for the session of the previous process.** Otherwise two processes that
//!   were given the same id would replace each other for ever. A clean shutdown proves that the
//!   previous process is gone, so its successor does not wait.
//! - **A broker leaves the ISRs before it is fenced or replaced.** That takes several steps, and a
//!   new active controller does not continue them. In this order the new controller finds a broker
//!   that is still unfenced, and fences it again. In the other order a fenced broker would remain a
//!   leader.
//! - **Brokers whose sessions have expired start to leave together.** Otherwise a partition would
//!   move from one dead broker to the next.
//! - **A worker with a lease is neither fenced nor unregistered while it has shards and a
//!   session.** The worker serves reads from its memory during that time.
//! - **After an unclean shutdown a broker also leaves the ELRs.** It may have lost records that it
//!   had acknowledged (KIP-966).

mod broker_heartbeat;
mod broker_registration;
mod broker_settings;
mod controller_registration;
pub(crate) mod describe_cluster;
mod fence;
mod listeners;
mod program_level;
mod routing;
mod storage_reports;
mod worker_heartbeat;
mod worker_maintenance;

pub(crate) use self::broker_settings::push_config;
use crate::context::ControllerContext;
use crate::replication::ReplicationControlManager;
use crate::shards::ShardControlManager;

/// The cluster manager of the controller `C`; see the [module](self). The manager is stateless, so
/// create an instance wherever you need it.
///
/// A rejected request is a response with an error code, and the
/// [`RejectionLog`](crate::RejectionLog) explains that code. The methods return an error only to
/// end a step or a failed proposal: pass it on with `?`.
pub(crate) struct ClusterControlManager<'a, C> {
    replication: ReplicationControlManager<'a, C>,
    shards: ShardControlManager<'a, C>,
    cluster_id: &'a str,
}

impl<'a, C: ControllerContext> ClusterControlManager<'a, C> {
    /// Creates the manager for `controller`. Brokers with another `cluster_id` are rejected.
    pub fn new(controller: &'a C, cluster_id: &'a str) -> ClusterControlManager<'a, C> {
        ClusterControlManager {
            replication: ReplicationControlManager::new(controller),
            shards: ShardControlManager::new(controller),
            cluster_id,
        }
    }
}
