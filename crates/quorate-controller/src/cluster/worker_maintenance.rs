//! The periodic task for workers and their shards. It does the work that no report or request
//! triggers.

use std::time::Duration;

use quorate_engine::{EarlyReturn, Proposal};

use super::ClusterControlManager;
use super::broker_settings::{expire_settings, push_unregistration};
use crate::context::{ControllerContext, ManagerProposal};
use crate::shards::{end_recovery_lease_wait, find_overdue_workers};

/// How long a worker with a drawn id stays registered without a session. The delay lets operators
/// see that the worker is gone.
const ABSENT_WORKER_RETENTION: Duration = Duration::from_secs(60);

impl<C: ControllerContext> ClusterControlManager<'_, C> {
    /// The periodic task of a controller with single-owner topics, in steps. The task removes
    /// workers with a drawn id that are gone, and later their settings. It also assigns unowned
    /// shards to workers, and completes the deletion of topics. Returns the delay of the next run.
    pub fn run_shard_maintenance(
        &self,
        proposal: &mut Proposal<'_, C>,
    ) -> Result<Duration, EarlyReturn> {
        proposal.allow_split();

        find_overdue_workers(proposal);
        end_recovery_lease_wait(proposal)?;
        remove_absent_workers(proposal)?;
        expire_settings(proposal)?;
        self.shards.maintain_shards(proposal)
    }
}

fn remove_absent_workers<C: ControllerContext>(
    proposal: &mut Proposal<'_, C>,
) -> Result<(), EarlyReturn> {
    let image = proposal.image();
    let managers = proposal.managers();
    let now = proposal.now();

    // A fenced worker has no shards.
    let mut absent = Vec::new();
    for broker in image.brokers().filter(|broker| broker.fenced) {
        let is_ephemeral = broker.worker.as_ref().is_some_and(|worker| worker.is_ephemeral);
        if is_ephemeral && !managers.sessions.is_alive(broker.id, broker.epoch, now) {
            let since = managers.shards.absent_workers.get(&broker.id).copied().unwrap_or(now);
            absent.push((broker.id, broker.epoch, since));
        }
    }

    // The last owner of an unowned shard stays registered, because routers need its address.
    // Finding the last owners takes a pass over the unowned shards, which can last for many runs.
    // So one pass serves all absent workers, and restarts the retention of each last owner.
    let is_due = |since| now.since(since) >= ABSENT_WORKER_RETENTION;
    let is_any_due = absent.iter().any(|(_, _, since)| is_due(*since));

    let image = image.clone();
    let state = &mut proposal.managers_mut().shards;
    state.absent_workers = absent.iter().map(|(id, _, since)| (*id, *since)).collect();
    if !is_any_due {
        state.last_owner_search = Default::default();
        return Ok(());
    }
    let Some(last_owners) = state.last_owner_search.advance(&image) else {
        return Ok(());
    };

    for (id, epoch, since) in absent {
        // After a failover, all absent workers are due at once. The next runs remove the rest.
        if last_owners.contains(&id) {
            proposal.managers_mut().shards.absent_workers.insert(id, now);
        } else if is_due(since) && !proposal.is_budget_spent() {
            proposal.managers_mut().shards.absent_workers.remove(&id);
            push_unregistration(proposal, id, epoch)?;
        }
    }
    Ok(())
}
