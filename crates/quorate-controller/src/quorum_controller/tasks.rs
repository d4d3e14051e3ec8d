//! The periodic tasks of the active controller.

use std::time::Duration;

use quorate_engine::EarlyReturn;
use quorate_protocol::records::NoOpRecord;

use super::Proposal;
use crate::manager::applied_calls;
use crate::planner::IDLE_INTERVAL;
use crate::records::version_0_record;
use crate::replication::log_reads;
use crate::{
    ControllerConfig, QuorumController, balancer, delegation_tokens, features, manager, mover,
};

/// The delay before the next run of a sweep that has stopped at its limit.
const TASK_CONTINUE_DELAY: Duration = Duration::from_millis(10);

/// The periodic tasks of an active [`QuorumController`]. An
/// [`ExtendedController`](crate::extension::ExtendedController) has the first four.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ControllerTask {
    /// Fences brokers whose session has expired, or that have crashed.
    FenceStaleBrokers,
    /// Moves leaders back to the preferred replicas.
    ElectPreferredLeaders,
    /// Elects leaders of leaderless partitions, uncleanly if necessary and if the topic allows it.
    ElectMissingLeaders,
    /// Runs the [tick](crate::manager::Manager::tick) of a user's manager or extension.
    ManagerTick,
    /// Removes expired delegation tokens.
    ExpireDelegationTokens,
    /// Writes a NoOp record, so that the log advances.
    WriteNoOp,
    /// Gives unowned shards to workers, and completes the deletion of their topics.
    MaintainShards,
    /// Begins a plan of the balancer, or starts its moves of shards and leaders.
    Balance,
    /// Finalizes the feature for tables, and in a new cluster `quorate.version`, as soon as all
    /// nodes support them.
    EnableTables,
    /// Forgets the calls of a manager that no client retries any more.
    ExpireManagerCalls,
    /// Reads the logs of stock brokers for the elections that compare them. Only a full node can.
    ReadLogs,
    /// Begins a plan of the repair and the rebalancing of replicas, or starts its moves.
    MoveReplicas,
}

/// The tasks of the cluster and replication managers, each with the delay of its first run.
pub(crate) fn managers_first_runs(config: &ControllerConfig) -> Vec<(ControllerTask, Duration)> {
    let mut tasks = vec![
        (ControllerTask::FenceStaleBrokers, config.session_config().check_interval()),
        // The first run is at once, because the previous leader may have been interrupted while it
        // fenced a broker.
        (ControllerTask::ElectMissingLeaders, Duration::ZERO),
    ];
    if let Some(interval) = config.leader_imbalance_check_interval {
        tasks.push((ControllerTask::ElectPreferredLeaders, interval));
    }
    tasks
}

/// All periodic tasks, each with the delay of its first run.
pub(super) fn first_runs(config: &ControllerConfig) -> Vec<(ControllerTask, Duration)> {
    let mut tasks = managers_first_runs(config);
    tasks.push((ControllerTask::Balance, IDLE_INTERVAL));
    tasks.push((ControllerTask::MoveReplicas, IDLE_INTERVAL));

    if let Some(manager) = &config.plugins.manager {
        tasks.push((ControllerTask::ManagerTick, manager.tick_interval));
        tasks.push((ControllerTask::ExpireManagerCalls, applied_calls::EXPIRY_INTERVAL));
    }
    if let Some(interval) = config.no_op_interval() {
        tasks.push((ControllerTask::WriteNoOp, interval));
    }
    if let Some(tokens) = &config.delegation_tokens {
        tasks.push((ControllerTask::ExpireDelegationTokens, tokens.check_interval));
    }
    if config.supports_tables() {
        tasks.push((ControllerTask::MaintainShards, Duration::ZERO));
    }
    tasks.push((ControllerTask::EnableTables, Duration::ZERO));
    tasks
}

/// Runs a periodic task. Returns the delay of its next run, or `None` if the task need not run
/// again.
pub(super) fn run(
    controller: &QuorumController,
    proposal: &mut Proposal<'_>,
    task: ControllerTask,
) -> Result<Option<Duration>, EarlyReturn> {
    let config = controller.config();

    match task {
        ControllerTask::FenceStaleBrokers => {
            controller.cluster().run_session_expiry(proposal).map(Some)
        }

        ControllerTask::ElectMissingLeaders => {
            controller.replication().run_missing_leader_election(proposal)?;
            Ok(Some(config.unclean_election_interval))
        }

        ControllerTask::ElectPreferredLeaders => {
            // With leader return enabled, the balancer moves the leaders back gradually instead.
            if !proposal.state().balancer_settings().returns_leaders {
                controller.replication().run_preferred_leader_election(proposal)?;
            }
            Ok(config.leader_imbalance_check_interval)
        }

        ControllerTask::ReadLogs => match &controller.log_reader {
            Some(reader) => log_reads::run_task(controller, reader, proposal).map(Some),
            None => Ok(None),
        },

        ControllerTask::ManagerTick => manager::run_tick(controller, proposal),

        ControllerTask::ExpireManagerCalls => {
            let has_more = applied_calls::expire_calls(proposal)?;
            Ok(Some(if has_more { TASK_CONTINUE_DELAY } else { applied_calls::EXPIRY_INTERVAL }))
        }

        ControllerTask::ExpireDelegationTokens => {
            // One sweep removes a limited number of tokens. If more may have expired, continue
            // soon instead of waiting for the whole check interval.
            if delegation_tokens::sweep_expired_tokens(proposal)? {
                return Ok(Some(TASK_CONTINUE_DELAY));
            }
            Ok(config.delegation_tokens.as_ref().map(|tokens| tokens.check_interval))
        }

        ControllerTask::WriteNoOp => {
            proposal.push(version_0_record(NoOpRecord::default()))?;
            Ok(config.no_op_interval())
        }

        ControllerTask::MaintainShards => {
            controller.cluster().run_shard_maintenance(proposal).map(Some)
        }

        ControllerTask::EnableTables => features::finalize_first_levels(controller, proposal),

        ControllerTask::Balance => balancer::run_task(controller, proposal).map(Some),

        ControllerTask::MoveReplicas => mover::run_task(controller, proposal).map(Some),
    }
}
