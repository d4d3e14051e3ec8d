//! For each property, a controller with one mistake that violates it and no earlier one.

use std::any::Any;
use std::cell::Cell;
use std::time::Duration;

use quorate_config::MIN_INSYNC_REPLICAS;
use quorate_engine::{CommandHandler, EarlyReturn, Proposal, ReplicatedState};
use quorate_metadata::{ConfigResource, InvalidRecord, MetadataImage, MetadataStateMachine};
use quorate_protocol::records::{MetadataRecord, VersionedRecord};
use quorate_types::{MonoTime, Offset};

use super::ContextProperty::{self, *};
use super::sandbox::{SandboxTask, finalize_features, handle_request};
use super::{ContextSuite, ManagerRequest, ManagerSandbox, SandboxController, Violation};
use crate::heartbeat::BrokerSessionConfig;
use crate::records::config_record;
use crate::{ControllerContext, ManagerState, TopicRules};

thread_local! {
    /// It is no field of the controller, because some functions of the traits have no `self`.
    static VIOLATED: Cell<Option<ContextProperty>> = const { Cell::new(None) };
}

fn violates(property: ContextProperty) -> bool {
    VIOLATED.get() == Some(property)
}

/// The sandbox's controller with a switch for one mistake in each method. It cannot wrap that
/// controller, because a proposal belongs to one type, and one mistake needs another soft state.
struct FaultyController;

impl ControllerContext for FaultyController {
    fn image(state: &MetadataImage) -> &MetadataImage {
        state
    }

    fn record(record: VersionedRecord) -> VersionedRecord {
        record
    }

    fn manager_state(soft: &[ManagerState; 2]) -> &ManagerState {
        &soft[usize::from(violates(OneManagerState))]
    }

    fn manager_state_mut(soft: &mut [ManagerState; 2]) -> &mut ManagerState {
        &mut soft[0]
    }

    fn topic_rules(&self, image: &MetadataImage, topic: &str) -> TopicRules {
        let rules = TopicRules::from_image(image, topic);
        if violates(MinIsrOfBrokers) { TopicRules { min_isr: 2, ..rules } } else { rules }
    }
}

impl ReplicatedState for FaultyController {
    type State = MetadataImage;
    type Record = VersionedRecord;
    type Error = InvalidRecord;

    fn apply(
        image: &mut MetadataImage,
        record: &VersionedRecord,
        at: Offset,
    ) -> Result<(), InvalidRecord> {
        if violates(RecordsReachImage) && matches!(record.data, MetadataRecord::Config(_)) {
            return Ok(());
        }
        MetadataStateMachine::apply(image, record, at)
    }
}

impl CommandHandler for FaultyController {
    type Command = (ManagerRequest, MonoTime);
    type Response = Box<dyn Any>;
    type SoftState = [ManagerState; 2];
    type Task = SandboxTask;

    fn new_soft_state(&self, image: &MetadataImage, now: MonoTime) -> [ManagerState; 2] {
        let image = if violates(SessionsAfterFailOver) { &MetadataImage::default() } else { image };
        std::array::from_fn(|_| ManagerState::new(image, BrokerSessionConfig::default(), now))
    }

    fn bootstrap(&self, proposal: &mut Proposal<'_, Self>) -> Result<(), EarlyReturn> {
        if violates(Bootstrap) { Ok(()) } else { finalize_features(proposal) }
    }

    fn handle(
        &self,
        proposal: &mut Proposal<'_, Self>,
        (request, received_at): &Self::Command,
    ) -> Result<Box<dyn Any>, EarlyReturn> {
        if violates(MinIsrChangeClearsElr)
            && let ManagerRequest::SetMinIsr { topic, min_isr } = request
        {
            let topic = ConfigResource::topic(topic.as_str());
            let value = min_isr.to_string();
            proposal.push(config_record(&topic, MIN_INSYNC_REPLICAS, Some(&value)))?;
            return Ok(Box::new(()));
        }
        handle_request(self, proposal, request, *received_at)
    }

    fn tasks(&self) -> Vec<(SandboxTask, Duration)> {
        let mut tasks = SandboxTask::first_runs();
        if violates(MissingLeaders) {
            tasks.retain(|(task, _)| *task != SandboxTask::ElectMissingLeaders);
        }
        tasks
    }

    fn run_task(
        &self,
        proposal: &mut Proposal<'_, Self>,
        task: SandboxTask,
    ) -> Result<Option<Duration>, EarlyReturn> {
        let next_run = task.run(self, proposal)?;
        Ok(next_run.filter(|_| !violates(SessionsExpire)))
    }

    fn on_record_appended(
        &self,
        [soft, _]: &mut [ManagerState; 2],
        _: &MetadataImage,
        record: &VersionedRecord,
        _: Offset,
        now: MonoTime,
    ) {
        if !violates(AppendedRecords) {
            soft.on_record_appended(record, now);
        }
    }

    fn on_command_appended(
        &self,
        [soft, _]: &mut [ManagerState; 2],
        (request, _): &Self::Command,
        response: &Box<dyn Any>,
        end: Offset,
    ) {
        if !violates(ControlledShutdown)
            && let (ManagerRequest::Heartbeat(request), Some(response)) =
                (request, response.downcast_ref())
        {
            soft.on_heartbeat_appended(request, response, end);
        }
    }

    fn on_command_expired(
        &self,
        [soft, _]: &mut [ManagerState; 2],
        image: &MetadataImage,
        (request, received_at): &Self::Command,
    ) {
        if !violates(ExpiredHeartbeats)
            && let ManagerRequest::Heartbeat(request) = request
        {
            soft.on_heartbeat_expired(image, request, *received_at);
        }
    }
}

fn check(
    cluster_id: &str,
    violated: Option<ContextProperty>,
) -> Result<(), Violation<ContextProperty>> {
    VIOLATED.set(violated);
    ContextSuite::new(cluster_id, || FaultyController, |request, at| Some((request, at))).check()
}

#[test]
fn the_controller_conforms_without_its_mistakes() {
    check(ManagerSandbox::CLUSTER_ID, None).unwrap();
}

#[test]
fn each_mistake_is_reported_as_its_property() {
    for property in ContextProperty::ALL {
        let violation = check(ManagerSandbox::CLUSTER_ID, Some(property)).err();
        assert_eq!(violation.as_ref().map(|it| it.property), Some(property), "{violation:?}");
    }
}

#[test]
fn a_rejected_broker_is_reported_with_its_cluster_id() {
    let violation = check("another", None).unwrap_err();
    assert_eq!(
        violation.details,
        r#"broker 1 is rejected with INCONSISTENT_CLUSTER_ID: this is cluster "sandbox", not "another""#
    );
}

#[test]
fn a_controller_that_refuses_every_request_does_not_pass() {
    let no_commands =
        ContextSuite::new(ManagerSandbox::CLUSTER_ID, || SandboxController, |_, _| None);
    assert!(no_commands.check().unwrap_err().details.contains("has no command"));
}
