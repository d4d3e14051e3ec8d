//! Decides which logs the active controller reads from stock brokers, and when.
//!
//! Stock brokers do not report their logs, so the [unclean recovery](super::unclean_recovery) could
//! not compare them. A full node therefore passes a [`LogReader`], which asks those brokers on
//! other threads. A periodic task drives it:
//!
//! 1. After a change of partitions or brokers, the task searches the leaderless partitions for logs
//!    that an election lacks.
//! 2. Each broker has at most one read in flight, with a batch of its logs.
//! 3. The results are stored like reports, and the elections that have waited for them are held.
//! 4. A broker is also *probed* when it becomes active, and from time to time. So an operator
//!    learns of a wrong listener or a missing permission before a crash.
//!
//! A broker whose read has failed is tried again with exponential backoff.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_engine::EarlyReturn;
use quorate_metadata::__private::SelectionPosition;
use quorate_metadata::{BrokerRegistration, MetadataImage, PartitionId, Selection};
use quorate_protocol::records::Listener;
use quorate_types::{Backoff, BrokerEpoch, LeaderEpoch, MonoTime, NodeId};

use super::leader_and_isr::PartitionChangeCache;
use super::log_epochs::LogEpochs;
use super::reported_logs::ReceivedReport;
use crate::QuorumController;
use crate::partitions::for_each_selected;
use crate::quorum_controller::Proposal;

/// The elections of one read fit into one step.
const LOGS_PER_READ: usize = 1_000;

/// Each read occupies a thread.
const MAX_READS_IN_FLIGHT: usize = 32;

const BUSY_INTERVAL: Duration = Duration::from_millis(20);
const IDLE_INTERVAL: Duration = Duration::from_millis(250);

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The time from a successful read to the next probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(600);

/// Begins a read, and returns at once. The read later sets its [result](LogRead::result).
pub type LogReader = Arc<dyn Fn(LogRead) + Send + Sync>;

/// The log of each wanted replica in order, or why it is unknown. The outer error concerns all.
pub type LogReadResult = Result<Vec<Result<LogEpochs, BrokerLogError>>, BrokerLogError>;

/// Why a log could not be read, as a sentence for operators.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct BrokerLogError(String);

impl From<String> for BrokerLogError {
    fn from(reason: String) -> BrokerLogError {
        BrokerLogError(reason)
    }
}

/// A request to one broker.
#[derive(Debug, Clone)]
pub struct LogRead {
    /// The cluster to which the broker must belong.
    pub cluster_id: String,
    /// The broker.
    pub broker: NodeId,
    /// The listeners of its registration.
    pub listeners: Vec<Listener>,
    /// The replicas, grouped by topic.
    pub logs: Vec<WantedLog>,
    /// A probe only checks that the broker would allow a read of its `logs`, and returns none.
    pub is_probe: bool,
    /// Dropping the request without a result counts as a failure.
    pub result: Arc<OnceLock<LogReadResult>>,
}

/// The log of one replica.
#[derive(Debug, Clone)]
pub struct WantedLog {
    /// The partition.
    pub id: PartitionId,
    /// The name of its topic.
    pub topic: Arc<str>,
    /// The epoch in which the partition has no leader.
    pub leader_epoch: LeaderEpoch,
}

/// The reads of the active controller.
#[derive(Debug, Default)]
pub(crate) struct LogReads {
    brokers: BTreeMap<NodeId, BrokerReads>,
    /// Where the search of step 1 continues, while it runs.
    search: Option<SelectionPosition>,
}

/// The reads from one process of a broker.
#[derive(Debug)]
struct BrokerReads {
    epoch: BrokerEpoch,
    wanted: BTreeSet<PartitionId>,
    /// These are tried again after all others, so that a denied topic delays no other topic.
    failed: BTreeSet<PartitionId>,
    in_flight: Option<LogRead>,
    backoff: Backoff,
    retry_at: MonoTime,
    probe_at: MonoTime,
    /// Only a request that names a replica shows a missing permission.
    has_probed_replica: bool,
}

impl BrokerReads {
    fn new(epoch: BrokerEpoch, now: MonoTime) -> BrokerReads {
        BrokerReads {
            epoch,
            wanted: BTreeSet::new(),
            failed: BTreeSet::new(),
            in_flight: None,
            backoff: Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY),
            retry_at: now,
            probe_at: now,
            has_probed_replica: false,
        }
    }

    fn take_finished(&mut self) -> Option<(LogRead, LogReadResult)> {
        let read = self
            .in_flight
            .take_if(|read| Arc::strong_count(&read.result) == 1 || read.result.get().is_some())?;
        let result = read.result.get().cloned();
        Some((
            read,
            result.unwrap_or_else(|| Err("the read has ended without a result".to_owned().into())),
        ))
    }
}

/// Runs a step of the task, and returns the delay of the next.
pub(crate) fn run_task(
    controller: &QuorumController,
    reader: &LogReader,
    proposal: &mut Proposal<'_>,
) -> Result<Duration, EarlyReturn> {
    // The proposal lends its state only as a whole.
    let mut reads = std::mem::take(&mut proposal.soft_state_mut().log_reads);
    let result = reads.run(controller, reader, proposal);

    let is_busy =
        reads.search.is_some() || reads.brokers.values().any(|broker| broker.in_flight.is_some());
    proposal.soft_state_mut().log_reads = reads;
    result.map(|()| if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL })
}

impl LogReads {
    fn run(
        &mut self,
        controller: &QuorumController,
        reader: &LogReader,
        proposal: &mut Proposal<'_>,
    ) -> Result<(), EarlyReturn> {
        proposal.allow_split();
        self.update_brokers(proposal);

        for broker in self.brokers.values_mut() {
            if !proposal.is_budget_spent()
                && let Some((read, result)) = broker.take_finished()
            {
                broker.on_result(controller, proposal, &read, result)?;
            }
        }
        self.search(controller, proposal)?;

        let mut in_flight =
            self.brokers.values().filter(|broker| broker.in_flight.is_some()).count();
        for (id, broker) in &mut self.brokers {
            if in_flight < MAX_READS_IN_FLIGHT
                && broker.in_flight.is_none()
                && let Some(registration) = proposal.state().broker(*id)
                && let Some(read) = broker.next_read(controller, proposal, registration)
            {
                reader(broker.in_flight.insert(read).clone());
                in_flight += 1;
            }
        }
        Ok(())
    }

    /// Tracks exactly the active stock brokers. A restart can cost records, so it discards the read
    /// in flight.
    fn update_brokers(&mut self, proposal: &mut Proposal<'_>) {
        let (image, now) = (proposal.state(), proposal.now());
        let stock = proposal.soft_state().managers.reported_logs.stock_brokers();
        let active = stock.filter_map(|id| image.broker(id)).filter(|broker| broker.is_active());
        let active: BTreeMap<_, _> = active.map(|broker| (broker.id, broker.epoch)).collect();
        self.brokers.retain(|id, known| active.get(id) == Some(&known.epoch));

        let logs = &mut proposal.soft_state_mut().managers.reported_logs;
        for (id, epoch) in active {
            self.brokers.entry(id).or_insert_with(|| {
                logs.read_failures.remove(&id);
                logs.may_want_reads = true;
                BrokerReads::new(epoch, now)
            });
        }
    }

    /// Step 1.
    fn search(
        &mut self,
        controller: &QuorumController,
        proposal: &mut Proposal<'_>,
    ) -> Result<(), EarlyReturn> {
        let logs = &mut proposal.soft_state_mut().managers.reported_logs;
        if self.search.is_none() && std::mem::take(&mut logs.may_want_reads) {
            self.search = Some(SelectionPosition::default());
        }
        let Some(from) = self.search.take().filter(|_| !self.brokers.is_empty()) else {
            return Ok(());
        };

        let replication = controller.replication();
        self.search =
            for_each_selected(proposal, Selection::Leaderless, from, |proposal, id, partition| {
                let evidence = replication.evidence(proposal, id, partition);
                for node in partition.replicas.iter().filter(|node| evidence.needs_read(**node)) {
                    if let Some(broker) = self.brokers.get_mut(node)
                        && !broker.failed.contains(&id)
                    {
                        broker.wanted.insert(id);
                    }
                }
                Ok(())
            })?;
        Ok(())
    }
}

impl BrokerReads {
    /// Steps 2 and 4.
    fn next_read(
        &mut self,
        controller: &QuorumController,
        proposal: &Proposal<'_>,
        broker: &BrokerRegistration,
    ) -> Option<LogRead> {
        let (image, now) = (proposal.state(), proposal.now());
        if now < self.retry_at {
            return None;
        }
        if self.wanted.is_empty() {
            std::mem::swap(&mut self.wanted, &mut self.failed);
        }

        let is_still_wanted = |id: &PartitionId| {
            image.topics().partition(*id).is_some_and(|partition| {
                let evidence = controller.replication().evidence(proposal, *id, &partition);
                partition.leader.is_none() && evidence.needs_read(broker.id)
            })
        };
        let batch = std::iter::from_fn(|| self.wanted.pop_first()).take(LOGS_PER_READ);
        let mut ids: Vec<PartitionId> = batch.filter(is_still_wanted).collect();

        let is_probe = ids.is_empty();
        if is_probe {
            if self.has_probed_replica && now < self.probe_at {
                return None;
            }
            ids.extend(image.topics().replicas_on(broker.id).next().map(|(id, _)| id));
            if ids.is_empty() && now < self.probe_at {
                return None;
            }
            self.has_probed_replica = !ids.is_empty();
        }

        Some(LogRead {
            cluster_id: controller.cluster_id.clone(),
            broker: broker.id,
            listeners: broker.endpoints.iter().map(Into::into).collect(),
            logs: ids.into_iter().filter_map(|id| wanted_log(image, id)).collect(),
            is_probe,
            result: Arc::default(),
        })
    }

    /// Step 3.
    fn on_result(
        &mut self,
        controller: &QuorumController,
        proposal: &mut Proposal<'_>,
        read: &LogRead,
        result: LogReadResult,
    ) -> Result<(), EarlyReturn> {
        let now = proposal.now();
        let logs = &mut proposal.soft_state_mut().managers.reported_logs;
        let (mut results, mut error) = match result {
            Ok(results) => (results.into_iter(), None),
            Err(error) => (Vec::new().into_iter(), Some(error)),
        };

        let mut known = Vec::new();
        for wanted in read.logs.iter().filter(|_| !read.is_probe) {
            match results.next() {
                Some(Ok(log)) => known.push((wanted, log)),
                other => {
                    error = error.or(other.and_then(Result::err));
                    self.failed.insert(wanted.id);
                }
            }
        }

        let has_failed = error.is_some();
        self.probe_at = if has_failed { now } else { now + PROBE_INTERVAL };
        if let Some(error) = error {
            logs.record_read_failure(now, read.broker, error.0);
        } else if self.failed.is_empty() {
            logs.read_failures.remove(&read.broker);
        }
        if has_failed && known.is_empty() {
            self.retry_at = now + self.backoff.next_delay();
        } else {
            self.backoff.reset();
        }

        let mut cache = PartitionChangeCache::default();
        for (wanted, log) in known {
            let partition = proposal.state().topics().partition(wanted.id);
            if partition.is_none_or(|partition| partition.leader_epoch != wanted.leader_epoch) {
                continue;
            }

            let report = ReceivedReport {
                broker: read.broker,
                broker_epoch: self.epoch,
                leader_epoch: wanted.leader_epoch,
                received_at: now,
                log: Some(log),
                is_durable: false,
                max_unsynced_entries: 0,
                trust: Default::default(),
                was_in_elr: false,
                committed_end: Default::default(),
            };
            proposal.soft_state_mut().managers.reported_logs.insert(wanted.id, report);
            proposal.spend_budget(1);
            controller.replication().elect_if_leaderless(proposal, &mut cache, wanted.id)?;
        }
        Ok(())
    }
}

fn wanted_log(image: &MetadataImage, id: PartitionId) -> Option<WantedLog> {
    let topic = image.topics().by_id(id.topic)?;
    let leader_epoch = topic.partition(id.index)?.leader_epoch;
    Some(WantedLog { id, topic: topic.name().clone(), leader_epoch })
}
