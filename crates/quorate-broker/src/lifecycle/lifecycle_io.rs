//! The inputs and outputs of [`BrokerLifecycleManager`](super::BrokerLifecycleManager).

use quorate_metadata::ProgramLevelError;
use quorate_protocol::messages::{Request, Response};
use quorate_types::{BrokerEpoch, DirectoryId, ErrorCode, Offset};

use crate::outbound_requests::RequestNumber;

/// The state of a broker. The [module](super) has a table of the transitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BrokerState {
    /// The broker has not started.
    NotRunning,
    /// The broker registers and catches up with the metadata log.
    Starting,
    /// The broker has caught up and is fenced.
    Recovery,
    /// The broker has been unfenced and serves clients.
    Running,
    /// The broker waits until it leads no partitions.
    PendingControlledShutdown,
    /// The broker has stopped.
    ShuttingDown,
}

/// Why a broker has entered [`BrokerState::ShuttingDown`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShutdownReason {
    /// [`LifecycleInput::Stop`], or [`LifecycleInput::BeginControlledShutdown`] when the broker had
    /// no leaderships to hand over.
    Requested,
    /// The controller has approved the controlled shutdown.
    Controlled,
    /// The controller has not approved the controlled shutdown in time.
    ControlledShutdownTimedOut,
    /// The broker lost its registration during the controlled shutdown.
    RegistrationLost,
    /// The first registration did not succeed in time.
    RegistrationTimedOut,
    /// The failure of this directory could not be reported in time.
    DirectoryNotReported(DirectoryId),
    /// All log directories have failed. Only a [`Broker`](crate::Broker) reports this reason.
    AllDirectoriesFailed,
    /// A [`Broker`](crate::Broker) has refused an image, because its program level is too high.
    UnsupportedLevel(ProgramLevelError),
    /// A [`Broker`](crate::Broker) has several log directories, which need `metadata.version`
    /// 3.7-IV2 (KIP-858). Kafka refuses them too.
    SeveralDirectoriesUnsupported,
}

/// The events that the driver reports.
#[derive(Debug, Clone, PartialEq)]
pub enum LifecycleInput {
    /// The node has started and follows the metadata log.
    Start,
    /// Time has passed.
    Tick,
    /// A request has received its response or has failed.
    Response {
        /// The id of the request.
        id: RequestNumber,
        /// The response; `None` if the request has failed.
        response: Option<Response>,
    },
    /// The broker has published a new metadata image. Report every image: heartbeats carry its
    /// offset, and the controller waits for that offset before it unfences this broker or lets
    /// another broker shut down.
    Published {
        /// The end offset of the image.
        end: Offset,
        /// The epoch of this broker's registration in the image.
        registered_epoch: Option<BrokerEpoch>,
    },
    /// The registration in the log is incomplete: it has no directories, because `metadata.version`
    /// did not support them, or it lacks the feature for users' tables. Register again; the epoch
    /// stays the same.
    RegisterAgain,
    /// The log shows that the cluster has a manager, shards or a store. From now on the
    /// registration lists quorate's own features; a broker that has registered without them
    /// registers again. Further inputs of this kind have no effect.
    ManagerFound,
    /// The broker has caught up and recovers its replicas. That can take minutes, so the heartbeats
    /// until [`ReadyToUnfence`](LifecycleInput::ReadyToUnfence) use the normal interval.
    RecoveryStarted,
    /// The broker is ready to serve clients. Its next heartbeats request unfencing.
    ReadyToUnfence,
    /// Sets or clears the request to be fenced; see [`WantFence`](crate::BrokerInput::WantFence).
    WantFence(bool),
    /// A log directory has failed. It stays offline until the next start.
    DirectoryFailed(DirectoryId),
    /// Start a controlled shutdown, which first moves the leaderships to other brokers.
    BeginControlledShutdown,
    /// Stop at once.
    Stop,
}

/// The actions and events that the driver processes.
#[derive(Debug, Clone, PartialEq)]
pub enum LifecycleOutput {
    /// Send a request to the active controller. After the request's timeout, the broker ignores the
    /// response.
    Send {
        /// The id for [`LifecycleInput::Response`].
        id: RequestNumber,
        /// A registration of version 4, or a heartbeat of version 1.
        request: Request,
    },
    /// The state has changed.
    State {
        /// The previous state.
        from: BrokerState,
        /// The new state.
        to: BrokerState,
    },
    /// A registration has succeeded.
    Registered {
        /// The broker epoch for all following requests to the controller.
        epoch: BrokerEpoch,
    },
    /// The broker was fenced (`true`) or unfenced (`false`).
    Fenced(bool),
    /// The controller has rejected a registration. The broker will retry. The response contains
    /// only this code, so look for the reason in the log of the active controller.
    RegistrationRejected(ErrorCode),
    /// The broker has stopped. Follows the change to [`BrokerState::ShuttingDown`].
    Stopped(ShutdownReason),
}
