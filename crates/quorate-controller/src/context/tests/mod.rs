//! Checks that a controller makes all the calls that the managers need from a
//! [`ControllerContext`].
//!
//! [`ContextSuite`] runs a controller on a [`SingleNode`](quorate_engine::SingleNode), simulates
//! three brokers, and names the first violated [`ContextProperty`]. It looks only at the state,
//! never at the responses.

pub(crate) mod driver;
mod mistakes;
mod properties;
pub(crate) mod sandbox;

use quorate_engine::EngineConfig;
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::{
    AlterPartitionRequest, AssignReplicasToDirsRequest, BrokerHeartbeatRequest,
    BrokerRegistrationRequest,
};
use quorate_types::{MonoTime, Violation, catch_panic};

use self::driver::{Driver, ToCommand};
use crate::context::ControllerContext;

/// What the suite asks of a controller.
#[derive(Debug, Clone, PartialEq)]
pub enum ManagerRequest {
    /// Register a broker.
    RegisterBroker(BrokerRegistrationRequest),
    /// Handle a heartbeat.
    Heartbeat(BrokerHeartbeatRequest),
    /// Create a topic with this name, six partitions and three replicas. A controller without
    /// topics has no command for this request, nor for the following ones. The properties of
    /// partitions then hold trivially.
    CreateTopic(CreatableTopic),
    /// Change an ISR, as a partition's leader requests. The request suits versions 2 and 3.
    AlterPartition(AlterPartitionRequest),
    /// Record the directory in which a broker stores a replica.
    AssignReplicasToDirs(AssignReplicasToDirsRequest),
    /// Change the minimum ISR of a topic. A controller that cannot do so has no command for this
    /// request.
    SetMinIsr {
        /// The name of the topic.
        topic: String,
        /// The topic's new `min.insync.replicas`.
        min_isr: usize,
    },
}

/// What the managers need from the controller around them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContextProperty {
    /// The bootstrap of an empty log finalizes `metadata.version`.
    Bootstrap,
    /// Applying a converted record changes the image as Kafka's record does.
    RecordsReachImage,
    /// The two accessors return the same [`ManagerState`](crate::ManagerState).
    OneManagerState,
    /// The managers learn of every appended record.
    AppendedRecords,
    /// A broker without heartbeats is fenced soon after its session timeout. Other brokers are not.
    SessionsExpire,
    /// After a failover, every unfenced broker has one full session.
    SessionsAfterFailOver,
    /// A heartbeat that expires in the queue extends the session.
    ExpiredHeartbeats,
    /// A controlled shutdown ends when the other brokers have applied the new leaders, not before.
    ControlledShutdown,
    /// A new active controller immediately elects leaders for the partitions that an interrupted
    /// fencing has left leaderless.
    MissingLeaders,
    /// A leader can add a follower that has caught up to the ISR again.
    FollowersRejoin,
    /// A broker can report which of its directories has a replica.
    DirectoriesAreRecorded,
    /// With ELR on, the minimum ISR of a topic equals the value that brokers read from the image.
    /// Otherwise a leader could commit records that the ELR lacks.
    MinIsrOfBrokers,
    /// With ELR on, a change of the minimum ISR clears the topic's ELRs, for the same reason.
    MinIsrChangeClearsElr,
}

impl ContextProperty {
    /// All properties. The check of each property relies on the earlier properties.
    pub const ALL: [ContextProperty; 13] = [
        ContextProperty::Bootstrap,
        ContextProperty::RecordsReachImage,
        ContextProperty::OneManagerState,
        ContextProperty::AppendedRecords,
        ContextProperty::SessionsExpire,
        ContextProperty::SessionsAfterFailOver,
        ContextProperty::ExpiredHeartbeats,
        ContextProperty::ControlledShutdown,
        ContextProperty::MissingLeaders,
        ContextProperty::FollowersRejoin,
        ContextProperty::DirectoriesAreRecorded,
        ContextProperty::MinIsrOfBrokers,
        ContextProperty::MinIsrChangeClearsElr,
    ];
}

/// A controller to check, and the way to send it requests.
pub struct ContextSuite<C: ControllerContext> {
    cluster_id: String,
    new_controller: Box<dyn Fn() -> C>,
    to_command: ToCommand<C>,
}

impl<C: ControllerContext> ContextSuite<C> {
    /// A suite for the controllers of `new_controller`, which accept brokers of `cluster_id`.
    ///
    /// `to_command` returns the command for a request that was received at the given time, or
    /// `None` if the controller has no such command.
    pub fn new(
        cluster_id: &str,
        new_controller: impl Fn() -> C + 'static,
        to_command: fn(ManagerRequest, MonoTime) -> Option<C::Command>,
    ) -> ContextSuite<C> {
        let new_controller = Box::new(new_controller);
        ContextSuite { cluster_id: cluster_id.to_owned(), new_controller, to_command }
    }

    /// Checks all properties.
    ///
    /// # Errors
    /// The first violation.
    pub fn check(&self) -> Result<(), Violation<ContextProperty>> {
        ContextProperty::ALL.into_iter().try_for_each(|property| self.check_property(property))
    }

    /// Checks one property, with a new controller.
    ///
    /// # Errors
    /// If the property is violated, or the controller panics or fails while the check is set up.
    pub fn check_property(
        &self,
        property: ContextProperty,
    ) -> Result<(), Violation<ContextProperty>> {
        // With such short steps, every fencing and election pauses.
        let mut limits = EngineConfig::default();
        limits.max_step_records = 2;

        let checked = catch_panic(|| {
            let controller = (self.new_controller)();
            let mut driver = Driver::new(controller, limits, &self.cluster_id, self.to_command);
            properties::check(property, &mut driver, &(self.new_controller)())
        });
        match checked {
            Ok(Ok(())) => Ok(()),
            Ok(Err(details)) => Err(Violation::new(property, details)),
            Err(panic) => Err(Violation::new(property, format!("a panic: {panic}"))),
        }
    }
}
