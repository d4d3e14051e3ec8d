//! The scenario that checks each property. Errors are the details of a violation.

use std::time::Duration;

use quorate_engine::ReplicatedState;
use quorate_metadata::{ConfigResource, MetadataStateMachine, Partition};
use quorate_protocol::messages::create_topics::CreatableTopic;
use quorate_protocol::messages::{
    AlterPartitionRequest, AssignReplicasToDirsRequest, BrokerHeartbeatRequest, alter_partition,
    assign_replicas_to_dirs,
};
use quorate_types::{BrokerEpoch, DirectoryId, NodeId, Rng, TopicId};

use super::driver::Driver;
use super::{ContextProperty, ManagerRequest};
use crate::context::{ControllerContext, TopicRules};
use crate::records::{config_record, topic_record};

const BROKERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const TOPIC: &str = "conformance";

/// Checks one property. `controller` is a second instance, whose hooks the checks call directly.
pub(super) fn check<C: ControllerContext>(
    property: ContextProperty,
    driver: &mut Driver<C>,
    controller: &C,
) -> Result<(), String> {
    match property {
        ContextProperty::Bootstrap => require(
            driver.image().features().has_metadata_version(),
            "the image has no metadata.version after the bootstrap",
        ),
        ContextProperty::RecordsReachImage => records_reach_image(driver),
        ContextProperty::OneManagerState => one_manager_state(driver, controller),
        ContextProperty::AppendedRecords => appended_records(driver),
        ContextProperty::SessionsExpire => sessions_expire(driver),
        ContextProperty::SessionsAfterFailOver => sessions_after_fail_over(driver),
        ContextProperty::ExpiredHeartbeats => expired_heartbeats(driver, controller),

        _ if !has_topics(driver) => Ok(()),
        ContextProperty::ControlledShutdown => controlled_shutdown(driver),
        ContextProperty::MissingLeaders => missing_leaders(driver),
        ContextProperty::FollowersRejoin => followers_rejoin(driver),
        ContextProperty::DirectoriesAreRecorded => directories_are_recorded(driver),
        ContextProperty::MinIsrOfBrokers => min_isr_of_brokers(driver, controller),
        ContextProperty::MinIsrChangeClearsElr => min_isr_change_clears_elr(driver),
    }
}

fn require(holds: bool, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

fn create_topic_request() -> ManagerRequest {
    ManagerRequest::CreateTopic(CreatableTopic {
        name: TOPIC.to_owned(),
        num_partitions: 6,
        replication_factor: 3,
        ..Default::default()
    })
}

fn has_topics<C: ControllerContext>(driver: &Driver<C>) -> bool {
    driver.command(&create_topic_request(), driver.node.now()).is_ok()
}

fn first_partition<C: ControllerContext>(
    driver: &Driver<C>,
) -> Result<(TopicId, Partition), String> {
    let topic = driver.image().topics().by_name(TOPIC).ok_or("the topic is gone")?;
    Ok((topic.id(), topic.partition(0).ok_or("the topic has no partition")?))
}

/// Starts three brokers. If the controller has topics, creates one with replicas on all of them.
fn start_cluster<C: ControllerContext>(driver: &mut Driver<C>) -> Result<(), String> {
    driver.start_brokers(3)?;
    if !has_topics(driver) {
        return Ok(());
    }
    driver.send(create_topic_request())?;

    let topic = driver.image().topics().by_name(TOPIC);
    require(topic.is_some(), "the command for CreateTopic does not create a topic of that name")
}

/// Lets quarters of the session timeout pass. The brokers in `alive` send a heartbeat after each.
fn advance_quarters<C: ControllerContext>(
    driver: &mut Driver<C>,
    quarters: usize,
    alive: &[NodeId],
) -> Result<(), String> {
    let quarter = driver.managers().sessions.config().timeout / 4;
    for _ in 0..quarters {
        driver.node.advance_time(quarter);
        for id in alive {
            require(!driver.is_fenced(*id), "a broker that sends heartbeats is fenced")?;
            driver.send_heartbeat(*id)?;
        }
    }
    Ok(())
}

/// Changes the minimum ISR of the topic. Returns `false` if the controller has no command for that.
fn set_min_isr<C: ControllerContext>(
    driver: &mut Driver<C>,
    min_isr: usize,
) -> Result<bool, String> {
    let request = ManagerRequest::SetMinIsr { topic: TOPIC.to_owned(), min_isr };
    if driver.command(&request, driver.node.now()).is_err() {
        return Ok(false);
    }

    driver.send(request)?;
    Ok(true)
}

fn records_reach_image<C: ControllerContext>(driver: &Driver<C>) -> Result<(), String> {
    let records = [
        topic_record(TOPIC, TopicId(Rng::new(3).uuid()), false),
        config_record(&ConfigResource::topic(TOPIC), "retention.ms", Some("1000")),
    ];

    let mut state = driver.node.state().clone();
    let mut expected = driver.image().clone();
    for (offset, record) in (0..).map(|index| driver.node.end() + index).zip(records) {
        let name = record.data.name();
        let failed = |error: &dyn std::error::Error| format!("a {name} cannot be applied: {error}");
        MetadataStateMachine::apply(&mut expected, &record, offset)
            .map_err(|error| failed(&error))?;
        C::apply(&mut state, &C::record(record), offset).map_err(|error| failed(&error))?;

        if *C::image(&state) != expected {
            return Err(format!("a {name} does not change the image as it changes Kafka's"));
        }
    }
    Ok(())
}

fn one_manager_state<C: ControllerContext>(
    driver: &Driver<C>,
    controller: &C,
) -> Result<(), String> {
    let mut soft = controller.new_soft_state(driver.node.state(), driver.node.now());
    C::manager_state_mut(&mut soft).sessions.on_broker_registered(NodeId(1), BrokerEpoch(1));

    require(
        C::manager_state(&soft).sessions.get(NodeId(1)).is_some(),
        "`manager_state` does not show a change that was made through `manager_state_mut`",
    )
}

fn appended_records<C: ControllerContext>(driver: &mut Driver<C>) -> Result<(), String> {
    let id = BROKERS[0];
    let details = "a broker still counts as leaving the ISRs after the record that ends that; \
                   `on_record_appended` must call `ManagerState::on_record_appended`";

    driver.start_brokers(1)?;
    require(!driver.managers().isr_removals.is_leaving_isrs(id), details)?;

    driver.send(driver.fence_request(id))?;
    require(!driver.managers().isr_removals.is_leaving_isrs(id), details)
}

fn sessions_expire<C: ControllerContext>(driver: &mut Driver<C>) -> Result<(), String> {
    start_cluster(driver)?;

    advance_quarters(driver, 5, &BROKERS[1..])?;
    require(
        driver.is_fenced(BROKERS[0]),
        "a broker is not fenced after 1.25 session timeouts without a heartbeat; a task must call \
         `run_session_expiry`, and run again after the delay that it returns",
    )
}

fn sessions_after_fail_over<C: ControllerContext>(driver: &mut Driver<C>) -> Result<(), String> {
    start_cluster(driver)?;
    advance_quarters(driver, 3, &BROKERS[1..])?;
    driver.node.fail_over();

    advance_quarters(driver, 3, &BROKERS[1..])?;
    require(
        !driver.is_fenced(BROKERS[0]),
        "a new active controller fences a broker before a full session has passed; \
         `new_soft_state` must pass its time to `ManagerState::new`",
    )?;

    advance_quarters(driver, 2, &BROKERS[1..])?;
    require(
        driver.is_fenced(BROKERS[0]),
        "a broker that has sent no heartbeat since a failover is not fenced; `new_soft_state` must \
         pass the image to `ManagerState::new`",
    )
}

fn expired_heartbeats<C: ControllerContext>(
    driver: &mut Driver<C>,
    controller: &C,
) -> Result<(), String> {
    driver.start_brokers(1)?;
    let id = BROKERS[0];
    let state = driver.node.state();
    let mut soft = controller.new_soft_state(state, driver.node.now());

    let received_at = driver.node.now() + Duration::from_secs(1);
    let command = driver.command(&ManagerRequest::Heartbeat(driver.heartbeat(id)), received_at)?;
    controller.on_command_expired(&mut soft, state, &command);

    let session = C::manager_state(&soft).sessions.get(id);
    require(
        session.is_some_and(|session| session.last_heartbeat == Some(received_at)),
        "the session is not extended; `on_command_expired` must call \
         `ManagerState::on_heartbeat_expired` with the time of arrival",
    )
}

fn controlled_shutdown<C: ControllerContext>(driver: &mut Driver<C>) -> Result<(), String> {
    start_cluster(driver)?;
    let leads = |id: &NodeId| driver.image().topics().broker_counts(*id).leaders > 0;
    let leader = BROKERS.into_iter().find(leads).ok_or("no broker leads a partition")?;
    let request_shutdown = |driver: &mut Driver<C>| {
        let request = BrokerHeartbeatRequest { want_shut_down: true, ..driver.heartbeat(leader) };
        driver.send(ManagerRequest::Heartbeat(request))
    };

    // The first heartbeat moves the leaders. At the second heartbeat, the other brokers have not
    // applied those moves yet.
    request_shutdown(driver)?;
    request_shutdown(driver)?;
    require(
        !driver.is_fenced(leader),
        "a broker may stop before the others know its successors; `on_command_appended` must call \
         `ManagerState::on_request_appended`",
    )?;

    for other in BROKERS.into_iter().filter(|id| *id != leader) {
        driver.send_heartbeat(other)?;
    }
    request_shutdown(driver)?;
    require(driver.is_fenced(leader), "a broker may not stop although all others have caught up")
}

fn missing_leaders<C: ControllerContext>(driver: &mut Driver<C>) -> Result<(), String> {
    start_cluster(driver)?;
    let has_leaderless = |driver: &Driver<C>| driver.image().topics().leaderless().next().is_some();

    // The last broker is fenced in steps, of which only the first runs.
    driver.send(driver.fence_request(BROKERS[0]))?;
    driver.send(driver.fence_request(BROKERS[1]))?;
    let command = driver.command(&driver.fence_request(BROKERS[2]), driver.node.now())?;
    driver.node.start_command(command);
    require(
        has_leaderless(driver) && !driver.is_fenced(BROKERS[2]),
        "fencing a broker with six partitions does not run in steps of two records",
    )?;

    driver.node.fail_over();
    driver.node.advance_time(Duration::from_millis(1));
    require(
        !has_leaderless(driver),
        "partitions have no leader although their last replica is unfenced; a task with a first \
         delay of zero must call `run_missing_leader_election`",
    )
}

fn followers_rejoin<C: ControllerContext>(driver: &mut Driver<C>) -> Result<(), String> {
    use alter_partition::{BrokerState, RequestPartitionData, RequestTopicData};

    start_cluster(driver)?;
    driver.send(driver.fence_request(BROKERS[0]))?;
    driver.send_heartbeat(BROKERS[0])?;

    let (topic, partition) = first_partition(driver)?;
    let leader = partition.leader.ok_or("no follower has taken over from a fenced leader")?;
    let epoch_of = |id| driver.heartbeat(id).broker_epoch;
    let state_of = |id: NodeId| BrokerState {
        broker_id: id.0,
        broker_epoch: epoch_of(id),
        ..Default::default()
    };
    let partitions = vec![RequestPartitionData {
        leader_epoch: partition.leader_epoch.0,
        partition_epoch: partition.partition_epoch.0,
        new_isr: BROKERS.map(|id| id.0).into(),
        new_isr_with_epochs: BROKERS.map(state_of).into(),
        ..Default::default()
    }];
    driver.send(ManagerRequest::AlterPartition(AlterPartitionRequest {
        broker_id: leader.0,
        broker_epoch: epoch_of(leader),
        topics: vec![RequestTopicData { topic_id: topic.0, partitions, ..Default::default() }],
        ..Default::default()
    }))?;

    require(
        first_partition(driver)?.1.isr.contains(&BROKERS[0]),
        "a follower does not return to the ISR; a command must call `handle_alter_partition`",
    )
}

fn directories_are_recorded<C: ControllerContext>(driver: &mut Driver<C>) -> Result<(), String> {
    use assign_replicas_to_dirs::{RequestDirectoryData, RequestPartitionData, RequestTopicData};

    start_cluster(driver)?;
    if !driver.image().features().metadata_version().has_directories() {
        return Ok(());
    }

    let topic_id = first_partition(driver)?.0.0;
    let partitions = vec![RequestPartitionData::default()];
    let topics = vec![RequestTopicData { topic_id, partitions, ..Default::default() }];
    driver.send(ManagerRequest::AssignReplicasToDirs(AssignReplicasToDirsRequest {
        broker_id: BROKERS[0].0,
        broker_epoch: driver.heartbeat(BROKERS[0]).broker_epoch,
        directories: vec![RequestDirectoryData {
            id: DirectoryId::LOST.0,
            topics,
            ..Default::default()
        }],
        ..Default::default()
    }))?;

    require(
        !first_partition(driver)?.1.isr.contains(&BROKERS[0]),
        "a lost replica stays in the ISR; a command must call `handle_assign_replicas_to_dirs`",
    )
}

fn min_isr_of_brokers<C: ControllerContext>(
    driver: &mut Driver<C>,
    controller: &C,
) -> Result<(), String> {
    if !driver.image().features().is_elr_enabled() {
        return Ok(());
    }
    let compare = |driver: &Driver<C>| {
        let own = controller.topic_rules(driver.node.state(), TOPIC).min_isr;
        let of_brokers = TopicRules::from_image(driver.image(), TOPIC).min_isr;
        if own != of_brokers {
            return Err(format!(
                "`topic_rules` returns a minimum ISR of {own}, but brokers read {of_brokers} from \
                 the image; write it as `min.insync.replicas` of the topic or the cluster"
            ));
        }
        Ok(())
    };

    start_cluster(driver)?;
    compare(driver)?;
    for min_isr in [3, 2, 1] {
        set_min_isr(driver, min_isr)?;
        compare(driver)?;
    }
    Ok(())
}

fn min_isr_change_clears_elr<C: ControllerContext>(driver: &mut Driver<C>) -> Result<(), String> {
    start_cluster(driver)?;
    if !driver.image().features().is_elr_enabled() || !set_min_isr(driver, 3)? {
        return Ok(());
    }
    let has_elr = |driver: &Driver<C>| {
        let topic = driver.image().topics().by_name(TOPIC);
        topic
            .is_some_and(|topic| topic.partitions().any(|(_, partition)| !partition.elr.is_empty()))
    };

    driver.send(driver.fence_request(BROKERS[0]))?;
    require(has_elr(driver), "the command for SetMinIsr does not raise the minimum ISR to 3")?;

    // From now on the two other brokers commit records that the fenced broker does not receive.
    set_min_isr(driver, 2)?;
    require(
        !has_elr(driver),
        "a fenced broker stays eligible after the minimum ISR was lowered; change it with \
         `set_topic_config`, or call `clear_elr`",
    )
}
