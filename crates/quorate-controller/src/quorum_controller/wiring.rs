//! Passes requests, periodic tasks and the engine's notifications to the managers. Kafka's
//! controller and [`QuorumController`](super::QuorumController) both use these functions.

use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};
use quorate_metadata::MetadataImage;
use quorate_metadata::authorizer::ClientAuthorizer;
use quorate_protocol::messages::{Request, Response};
use quorate_types::Offset;

use super::extension::{ControllerExtension, RequestView};
use super::topics;
use crate::cluster::ClusterControlManager;
use crate::manager;
use crate::replication::{ReplicationControlManager, list_reassignments};

/// The periodic tasks of an active [`QuorumController`](super::QuorumController).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ControllerTask {
    /// Fences brokers whose session has expired, or that have crashed.
    FenceStaleBrokers,
    /// Moves leaders back to the preferred replicas.
    ElectPreferredLeaders,
    /// Elects leaders of leaderless partitions, also uncleanly if the topic allows it.
    ElectMissingLeaders,
    /// Runs the [tick](crate::manager::Manager::tick) of a user's manager.
    ManagerTick,
}

/// The cluster manager of a controller.
pub fn cluster<C: ControllerExtension>(controller: &C) -> ClusterControlManager<'_, C> {
    ClusterControlManager::new(controller, &controller.base().cluster_id)
}

/// The replication manager of a controller.
pub fn replication<C: ControllerExtension>(controller: &C) -> ReplicationControlManager<'_, C> {
    let base = controller.base();
    ReplicationControlManager::new(controller)
        .with_topic_defaults(base.default_partitions, base.default_replication_factor)
}

/// Passes a request to its manager. Returns `None` if no manager handles its API.
pub fn handle_request<C: ControllerExtension>(
    controller: &C,
    proposal: &mut Proposal<'_, C>,
    command: &C::Command,
    authorizer: &ClientAuthorizer<'_>,
) -> Result<Option<Response>, EarlyReturn> {
    let RequestView { body, api_version: version, received_at, principal, kraft_version } =
        C::request(command);
    let cluster = cluster(controller);
    let replication = replication(controller);

    Ok(Some(match body {
        Request::BrokerHeartbeat(request) => {
            cluster.handle_heartbeat(proposal, request, received_at)?.into()
        }
        Request::BrokerRegistration(request) => {
            cluster.handle_broker_registration(proposal, request, version, kraft_version)?.into()
        }
        Request::UnregisterBroker(request) => {
            cluster.handle_unregister_broker(proposal, request)?.into()
        }

        Request::AlterPartition(request) => {
            replication.handle_alter_partition(proposal, request, version)?.into()
        }
        Request::AssignReplicasToDirs(request) => {
            replication.handle_assign_replicas_to_dirs(proposal, request)?.into()
        }
        Request::ElectLeaders(request) => {
            replication.handle_elect_leaders(proposal, request)?.into()
        }
        Request::AlterPartitionReassignments(request) => {
            replication.handle_alter_partition_reassignments(proposal, request)?.into()
        }
        Request::ListPartitionReassignments(request) => {
            list_reassignments(proposal.state(), request).into()
        }

        Request::CreateTopics(request) => {
            topics::create_topics(controller, proposal, request, command, authorizer)?.into()
        }
        Request::DeleteTopics(request) => {
            topics::delete_topics(controller, proposal, request, command, authorizer)?.into()
        }
        Request::CreatePartitions(request) => {
            topics::create_partitions(controller, proposal, request, command, authorizer)?.into()
        }

        Request::CallManager(request) => {
            manager::handle_call(controller, proposal, request, principal).into()
        }
        _ => return Ok(None),
    }))
}

/// The periodic tasks, each with the delay of its first run.
pub fn tasks(controller: &impl ControllerExtension) -> Vec<(ControllerTask, Duration)> {
    let base = controller.base();
    let mut tasks = vec![
        (ControllerTask::FenceStaleBrokers, base.sessions.check_interval()),
        // The first run is at once, because the previous leader may have been interrupted while it
        // fenced a broker.
        (ControllerTask::ElectMissingLeaders, Duration::ZERO),
    ];

    if let Some(interval) = base.preferred_election_interval {
        tasks.push((ControllerTask::ElectPreferredLeaders, interval));
    }
    if let Some(manager) = &base.manager {
        tasks.push((ControllerTask::ManagerTick, manager.tick_interval));
    }
    tasks
}

/// Runs a periodic task, and returns the delay of its next run.
pub fn run_task<C: ControllerExtension>(
    controller: &C,
    proposal: &mut Proposal<'_, C>,
    task: ControllerTask,
) -> Result<Option<Duration>, EarlyReturn> {
    match task {
        ControllerTask::FenceStaleBrokers => {
            cluster(controller).run_session_expiry(proposal).map(Some)
        }
        ControllerTask::ElectMissingLeaders => {
            replication(controller).run_missing_leader_election(proposal)?;
            Ok(Some(controller.base().unclean_election_interval))
        }
        ControllerTask::ElectPreferredLeaders => {
            // The balancer does the same gradually.
            if !proposal.state().balancer_settings().returns_leaders {
                replication(controller).run_preferred_leader_election(proposal)?;
            }
            Ok(controller.base().preferred_election_interval)
        }
        ControllerTask::ManagerTick => manager::run_tick(controller, proposal),
    }
}

/// Returns the delay after which a failed task runs again, unless the engine's default applies.
pub fn on_task_failed<C: ControllerExtension>(
    controller: &C,
    soft: &mut C::SoftState,
    task: ControllerTask,
) -> Option<Duration> {
    if task != ControllerTask::ManagerTick {
        return None;
    }

    let interval = controller.base().manager.as_ref()?.tick_interval;
    Some(C::user_state(soft).on_tick_failed().max(interval))
}

/// Tells the managers that all records of a command are appended, and end before `end`.
pub fn on_command_appended<C: ControllerExtension>(
    soft: &mut C::SoftState,
    command: &C::Command,
    response: &Response,
    end: Offset,
) {
    if let Request::BrokerHeartbeat(request) = C::request(command).body
        && let Response::BrokerHeartbeat(response) = response
    {
        C::manager_state_mut(soft).on_heartbeat_appended(request, response, end);
    }
}

/// Tells the managers that a command has expired in the queue.
pub fn on_command_expired<C: ControllerExtension>(
    soft: &mut C::SoftState,
    image: &MetadataImage,
    command: &C::Command,
) {
    let request = C::request(command);
    if let Request::BrokerHeartbeat(heartbeat) = request.body {
        C::manager_state_mut(soft).on_heartbeat_expired(image, heartbeat, request.received_at);
    }
}
