//! Responds to `quorate health`.
//!
//! Any controller reports its view of the quorum at once, and checks its published metadata on
//! request. The question whether a node may stop needs current facts, so the active controller
//! takes these steps:
//!
//! 1. It waits for a heartbeat of each other broker. One that was just killed is neither fenced nor
//!    out of its ISRs yet, and must not be counted.
//! 2. A majority confirms that it still leads, and the records that those heartbeats have caused
//!    are committed.
//! 3. It checks the partitions of the published metadata, [`PARTITIONS_PER_ROUND`] in each round of
//!    the event loop.
//!
//! A controller runs 16 checks at a time, and at most four for one connection.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_controller::__private::{
    MissingLeader, OwnerCandidates, SuccessorSearch, WorkerRank, explain_missing_leader,
    nodes_with_untrusted_listeners, unreadable_brokers, worker_rank,
};
use quorate_controller::DiskStatus;
use quorate_controller::RequestContext;
use quorate_metadata::__private::{SelectionPosition, select_chunk};
use quorate_metadata::{AclOperation, MetadataImage, PartitionId, Selection};
use quorate_node::accepted_connections::AcceptedConnections;
use quorate_node::certificates::CertificateStatus;
use quorate_node::io::{Address, ConnId, Now};
use quorate_node::metrics::{EventLoopMetrics, NodeMetrics, Readiness};
use quorate_node::replica::Replica;
use quorate_node::responder::Responder;
use quorate_protocol::extensions::BrokerDiskData;
use quorate_protocol::messages::DescribeQuorumResponse;
use quorate_raft::ReadId;
use quorate_types::{ErrorCode, MonoTime, NodeId, Offset, ReplicaKey, Uuid};

use super::metrics::node_metrics;
use super::published_state::{ControllerView, PublishedState};
use super::split_brain::SplitBrainDetector;
use crate::codec::KafkaCodec;
use crate::health::{
    DurabilityScan, HealthReport, HealthRequest, MAX_EXAMPLES, MIN_INSYNC_REPLICAS, MetadataReport,
    Outage, PartitionScan, Problem, ProblemData, ProblemKind, VoterAddress, balancer_notes,
    balancer_problems, broker_problems, certificate_problems, default_min_isr, format_count,
    last_state_problems, lookup_problem, lost_log_problem, quorum_problems,
    refused_brokers_problem, scram_problem, slow_controller_problems, split_brain_problem,
    storage_problems, unknown_voters_problem, version_notes, wrong_address_problem,
};

/// About 0.3 ms of work, or 3 ms if each partition is a topic with its own configuration.
const PARTITIONS_PER_ROUND: usize = 2_000;

/// Each check holds an image, and with it the memory of replaced partitions.
const MAX_CHECKS: usize = 16;

/// One client must not use up the checks of all others.
const MAX_CHECKS_PER_CONNECTION: usize = 4;

/// Explaining an offline partition takes several times as long as checking a partition.
const OFFLINE_PARTITIONS_PER_ROUND: usize = 500;

type CertificateSource = Box<dyn Fn() -> CertificateStatus + Send>;

/// The requests that check the metadata.
#[derive(Default)]
pub(super) struct HealthChecks {
    pub(super) certificates: Option<CertificateSource>,
    /// In the order of their arrival.
    pending: Vec<HealthCheck>,
    confirmed_read: ReadId,
}

/// The parts of the controller that a check reads, and the connections on which it responds.
pub(super) struct CheckedNode<'a> {
    pub(super) replica: &'a mut Replica<KafkaCodec>,
    pub(super) published: &'a PublishedState,
    pub(super) split_brain: &'a SplitBrainDetector,
    pub(super) incarnation_id: Uuid,
    pub(super) logs_in_with_scram: bool,
    pub(super) connections: &'a mut AcceptedConnections,
}

struct HealthCheck {
    to: Responder,
    request: HealthRequest,
    context: RequestContext,
    stage: Stage,
}

enum Stage {
    AwaitingHeartbeats { since: MonoTime, until: MonoTime },
    Confirming { read: ReadId, end: Offset, silent_brokers: BTreeSet<NodeId> },
    Scanning(Box<Scan>),
}

struct Scan {
    partitions: PartitionScan,
    /// `None` in the check of an outage.
    durability: Option<DurabilityScan>,
    /// The end of the metadata that is checked.
    end: Offset,
    /// The result without the partitions.
    report: MetadataReport,
    /// Where the search for partitions that need an operator continues.
    next_offline: Option<SelectionPosition>,
    needing_operator: usize,
}

impl HealthChecks {
    pub(super) fn on_read_confirmed(&mut self, upto: ReadId) {
        self.confirmed_read = upto;
    }

    pub(super) fn on_connection_closed(&mut self, conn: ConnId) {
        self.pending.retain(|check| check.to.conn() != conn);
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        let deadlines = self.pending.iter().filter_map(|check| match check.stage {
            Stage::AwaitingHeartbeats { until, .. } => Some(until),
            Stage::Confirming { .. } => None,
            Stage::Scanning(_) => Some(MonoTime::ZERO),
        });
        deadlines.min()
    }

    pub(super) fn handle_request(
        &mut self,
        now: Now,
        to: Responder,
        request: HealthRequest,
        context: RequestContext,
        node: &mut CheckedNode<'_>,
    ) {
        if !request.checks_metadata {
            let report = node.health_report(now, &request, &context, self.certificate_status());
            return node.send_health_report(now, &to, &report);
        }

        let running = self.pending.len();
        let own = self.pending.iter().filter(|check| check.to.conn() == to.conn()).count();
        if running >= MAX_CHECKS || own >= MAX_CHECKS_PER_CONNECTION {
            let response = DescribeQuorumResponse {
                error_code: ErrorCode::ThrottlingQuotaExceeded,
                error_message: Some(format!("{running} other health checks are running")),
                ..Default::default()
            };
            return to.send_response(&response.into(), node.connections);
        }

        let stage = if request.without().is_some() && node.replica.is_active() {
            let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
            let until = now.mono + wait.min(node.view().config().broker_session_timeout);
            Stage::AwaitingHeartbeats { since: now.mono, until }
        } else {
            node.start_scan(now, &request, None)
        };
        self.pending.push(HealthCheck { to, request, context, stage });
    }

    /// The reads that would confirm the checks have failed with the epoch.
    pub(super) fn on_leader_changed(&mut self, now: Now, node: &CheckedNode<'_>) {
        for check in
            self.pending.iter_mut().filter(|check| !matches!(check.stage, Stage::Scanning(_)))
        {
            check.stage = node.start_scan(now, &check.request, None);
        }
    }

    /// Starts the confirmation of the checks that have waited for heartbeats. Returns whether there
    /// were any.
    pub(super) fn begin_confirmations(&mut self, now: Now, node: &mut CheckedNode<'_>) -> bool {
        let mut has_begun_read = false;
        for check in &mut self.pending {
            let Stage::AwaitingHeartbeats { since, until } = check.stage else {
                continue;
            };

            // A paused command may be halfway through the ISRs of a broker that stops.
            let without = check.request.without();
            let is_paused = node.replica.engine.paused_job_count() > 0;
            let is_waiting = is_paused || node.silent_brokers(since, without).next().is_some();
            if is_waiting && now.mono < until {
                continue;
            }
            has_begun_read = true;

            let silent_brokers = node.silent_brokers(since, without).collect();
            let end = node.replica.engine.last_applied().0;
            check.stage = match node.replica.quorum.begin_linearizable_read(now) {
                Some(read) if !is_paused => Stage::Confirming { read, end, silent_brokers },
                _ => node.start_scan(now, &check.request, None),
            };
        }
        has_begun_read
    }

    /// Starts the scans that are confirmed, and runs a step of the oldest scan.
    pub(super) fn run_scans(&mut self, now: Now, node: &mut CheckedNode<'_>) {
        for check in &mut self.pending {
            if let Stage::Confirming { read, end, silent_brokers } = &check.stage
                && *read <= self.confirmed_read
                && *end <= node.replica.engine.stable_end()
            {
                check.stage = node.start_scan(now, &check.request, Some(silent_brokers));
            }
        }

        if let Some(oldest) =
            self.pending.iter().position(|check| matches!(check.stage, Stage::Scanning(_)))
            && let Stage::Scanning(scan) = &mut self.pending[oldest].stage
            && node.run_scan_step(now, scan)
            && let HealthCheck { to, request, context, stage: Stage::Scanning(scan) } =
                self.pending.remove(oldest)
        {
            let report = HealthReport {
                metadata_end: scan.end.0,
                metadata: node.finish_scan(now, *scan, &request, &context),
                ..node.health_report(now, &request, &context, self.certificate_status())
            };
            node.send_health_report(now, &to, &report);
        }
    }

    fn certificate_status(&self) -> CertificateStatus {
        self.certificates.as_ref().map(|source| source()).unwrap_or_default()
    }
}

impl CheckedNode<'_> {
    fn view(&self) -> ControllerView<'_> {
        self.published.view(self.replica)
    }

    /// The active brokers other than `without` that have sent no heartbeat after `since`.
    fn silent_brokers(
        &self,
        since: MonoTime,
        without: Option<NodeId>,
    ) -> impl Iterator<Item = NodeId> {
        let sessions = self.replica.engine.soft_state().map(|state| &state.managers.sessions);
        let active = self.published.image.brokers().filter(|broker| broker.is_active());
        active.map(|broker| broker.id).filter(move |id| {
            let last_heartbeat = sessions.and_then(|sessions| sessions.get(*id)?.last_heartbeat);
            Some(*id) != without && last_heartbeat <= Some(since)
        })
    }

    /// Starts to check the published metadata. `silent_brokers` is `None` unless steps 1 and 2 have
    /// succeeded.
    fn start_scan(
        &self,
        now: Now,
        request: &HealthRequest,
        silent_brokers: Option<&BTreeSet<NodeId>>,
    ) -> Stage {
        let image = &self.published.image;
        let default_min_isr = default_min_isr(self.view().config());
        let mut report = MetadataReport {
            broker_count: i32::try_from(image.brokers().count()).unwrap_or(i32::MAX),
            partition_count: i64::try_from(image.topics().partition_count()).unwrap_or(i64::MAX),
            ..Default::default()
        };

        let outage = request.without().map(|without| {
            report.is_broker = image.broker(without).is_some();
            report.is_controller = image.controller(without).is_some();
            report.is_current = silent_brokers.is_some();
            report.notes = outage_notes(image, without, silent_brokers, default_min_isr);

            report.notes.extend(self.probing_worker_notes(without));

            let is_silent = |id| silent_brokers.is_some_and(|silent| silent.contains(&id));
            let active =
                image.brokers().filter(|broker| broker.is_active()).map(|broker| broker.id);
            let candidates =
                OwnerCandidates::new(image, |id| (!is_silent(id)).then(|| self.worker_rank(id)));
            Outage {
                live_brokers: active.filter(|id| *id != without && !is_silent(*id)).collect(),
                stops_worker: image.is_worker(without),
                successors: SuccessorSearch::in_controller(
                    candidates.without(without),
                    self.view().controller(),
                ),
                ignores_non_redundant: request.ignores_non_redundant,
            }
        });
        if outage.is_none() {
            report.problems = problems_to_wire(broker_problems(image));
        }

        let overdue = self.published.shard_timers.overdue(now.mono);
        let durability =
            outage.is_none().then(|| DurabilityScan::new(image.clone(), default_min_isr));
        let partitions = PartitionScan::new(image.clone(), default_min_isr, overdue, outage);
        Stage::Scanning(Box::new(Scan {
            partitions,
            durability,
            end: self.published_end(),
            report,
            next_offline: Some(SelectionPosition::default()),
            needing_operator: 0,
        }))
    }

    /// Only the active controller knows which workers are not trusted.
    fn worker_rank(&self, id: NodeId) -> WorkerRank {
        let soft_state = self.replica.engine.soft_state();
        soft_state.map_or(WorkerRank::Trusted, |state| worker_rank(&state.managers, id))
    }

    /// Sentences about the workers that may get the shards of `without`, and have never shown that
    /// they can open one.
    fn probing_worker_notes(&self, without: NodeId) -> Vec<String> {
        let image = &self.published.image;
        let others = image.workers().filter(|broker| broker.is_active() && broker.id != without);
        let probing = others.filter(|other| {
            image.is_worker(without) && self.worker_rank(other.id) == WorkerRank::Probing
        });

        let note = |id| {
            format!(
                "Worker {id} counts, but has not passed its trial yet; `quorate shards move` can try it first."
            )
        };
        probing.take(MAX_EXAMPLES).map(|worker| note(worker.id)).collect()
    }

    /// The stock brokers whose logs an election could not compare. An error can name a host.
    fn unreadable_broker_problems(&self, shows_names: bool) -> Vec<Problem> {
        let image = &self.published.image;
        let soft_state =
            self.replica.engine.soft_state().filter(|_| image.features().is_elr_enabled());
        let brokers =
            soft_state.into_iter().flat_map(|soft| unreadable_brokers(image, &soft.managers));

        let problem = |(id, error): (NodeId, &str)| {
            let summary = format!(
                "The controller cannot read the logs of broker {id}, so its partitions stay offline \
                 after a crash of all replicas. Let the controller reach a listener and read the \
                 topics, or set quorate.broker.client.config"
            );
            Problem {
                detail: shows_names.then(|| error.to_owned()),
                ..Problem::new(ProblemKind::UnreadableBroker, Some(id), summary)
            }
        };
        brokers.take(MAX_EXAMPLES).map(problem).collect()
    }

    /// Sentences about the nodes that could collect passwords, if this controller is active.
    fn untrusted_listener_notes(&self) -> Vec<String> {
        let nodes =
            self.replica.engine.soft_state().into_iter().flat_map(|soft| {
                nodes_with_untrusted_listeners(&self.published.image, &soft.managers)
            });
        let note = |id| {
            format!(
                "Node {id} has a Kafka listener, but not ClusterAction. Clients and tools may send \
                 it their passwords. Start it without the listener, or grant it ClusterAction."
            )
        };
        nodes.take(MAX_EXAMPLES).map(note).collect()
    }

    /// What an offline partition waits for, if this controller is active.
    fn explain(&self, now: Now, id: PartitionId) -> Option<MissingLeader> {
        let managers = &self.replica.engine.soft_state()?.managers;
        let timeout = self.view().config().unclean_recovery_timeout;
        explain_missing_leader(&self.published.image, managers, now.mono, timeout, id)
    }

    /// Runs a step of a scan, and returns whether the scan is complete.
    fn run_scan_step(&self, now: Now, scan: &mut Scan) -> bool {
        if let Some(from) = scan.next_offline {
            let topics = self.published.image.topics();
            let chunk =
                select_chunk(topics, Selection::Leaderless, from, OFFLINE_PARTITIONS_PER_ROUND);
            let missing = chunk.partitions.iter().filter_map(|(id, _)| self.explain(now, *id));
            scan.needing_operator += missing.filter(|missing| missing.needs_operator).count();
            scan.next_offline = chunk.next;
        }
        scan.partitions.run_step(PARTITIONS_PER_ROUND)
            && scan.durability.as_mut().is_none_or(|topics| topics.run_step(PARTITIONS_PER_ROUND))
            && scan.next_offline.is_none()
    }

    fn finish_scan(
        &self,
        now: Now,
        scan: Scan,
        request: &HealthRequest,
        context: &RequestContext,
    ) -> MetadataReport {
        let Scan { mut partitions, durability, mut report, needing_operator, .. } = scan;
        for example in &mut partitions.health.offline.examples {
            if let Some(topic) = self.published.image.topics().by_name(&example.topic) {
                let missing = self.explain(now, PartitionId::new(topic.id(), example.index));
                example.offline_reason = missing.map(|missing| missing.reason);
            }
        }
        if needing_operator > 0 {
            let subject = format_count(
                needing_operator,
                "offline partition needs",
                "offline partitions need",
            );
            report.notes.push(format!("{subject} an operator, who runs `quorate topics elect`."));
        }

        let mut problems = match request.without() {
            Some(node) => partitions.health.problems_without(node),
            None => partitions.health.problems(),
        };

        // Describe on the cluster does not allow the client to learn the names of topics.
        let authorizer = self.view().authorizer_for(context);
        let is_visible = |topic: &str| authorizer.allows_topic(AclOperation::DESCRIBE, topic);
        for problem in &mut problems {
            problem.partitions.examples.retain(|example| is_visible(&example.topic));
        }
        report.notes.extend(durability.iter().flat_map(|topics| topics.notes(is_visible)));
        let status = self.replica.engine.soft_state().map(|soft| soft.balancer.status());
        if let Some(node) = request.without() {
            let image = &self.published.image;
            problems.extend(status.iter().flat_map(|it| last_state_problems(image, it, node)));
        } else {
            let shows_names = authorizer.allows_cluster(AclOperation::ALTER);
            if !shows_names {
                report.problems.iter_mut().for_each(|of_broker| of_broker.detail = None);
            }
            problems.extend(
                status.into_iter().flat_map(|status| {
                    balancer_problems(&self.published.image, status, shows_names)
                }),
            );
            report.notes.extend(balancer_notes(&self.published.image, status, shows_names));
            problems.extend(self.unreadable_broker_problems(shows_names));
            report.notes.extend(self.untrusted_listener_notes());
            let voters = self.published.view(self.replica).voter_ids();
            report.notes.extend(version_notes(&self.published.image, &voters));
        }
        report.problems.extend(problems_to_wire(problems));

        if partitions.non_redundant_count > 0 {
            let count = partitions.non_redundant_count;
            let subject =
                format_count(count, "partition needs all its", "partitions need all their");
            let consequence = if request.ignores_non_redundant {
                "That is ignored, and writes to them can fail"
            } else {
                "Waiting does not help; --ignore-non-redundant accepts that writes to them fail"
            };
            report.notes.push(format!("{subject} replicas. {consequence}."));
        }
        report
    }

    /// The end of the published metadata; zero if there is none yet.
    fn published_end(&self) -> Offset {
        let has_metadata = self.published.image.features().has_metadata_version();
        if has_metadata { self.replica.engine.stable_end() } else { Offset::ZERO }
    }

    /// The report without brokers and partitions.
    fn health_report(
        &self,
        now: Now,
        request: &HealthRequest,
        context: &RequestContext,
        certificates: CertificateStatus,
    ) -> HealthReport {
        let node = self.replica.quorum.raft().id();
        let cluster_id = self.replica.quorum.config().cluster_id.clone();
        let NodeMetrics { quorum, storage, .. } =
            node_metrics(now, self.replica, self.split_brain, EventLoopMetrics::default());
        let has_leader = quorum.leader.is_some();
        let mut own_problems = storage_problems(node, &storage);
        own_problems.extend(slow_controller_problems(node, &quorum, &storage));
        own_problems.extend(split_brain_problem(node, self.split_brain.other_leaders()));
        own_problems.extend(lookup_problem(node, &self.replica.quorum.lookup_problems()));
        let wrong_addresses = self.replica.quorum.raft().wrong_addresses();
        own_problems.extend(wrong_addresses.iter().map(wrong_address_problem));
        own_problems.extend(self.logs_in_with_scram.then(|| scram_problem(node)));
        own_problems
            .extend(self.replica.quorum.raft().is_abstaining().then(|| lost_log_problem(node)));
        let refused = self.replica.quorum.refused_brokers(now.mono);
        own_problems.extend(refused_brokers_problem(&self.published.image, refused));

        // A new controller of a dynamic quorum learns the voters from its first records.
        if self.replica.quorum.lacks_voters() && quorum.readiness != Readiness::CatchingUp {
            own_problems.push(unknown_voters_problem(node));
        }

        let warning_ms = u64::try_from(request.certificate_warning_ms).unwrap_or(0);
        let certificate_problems =
            certificate_problems(node, &certificates, now.wall, Duration::from_millis(warning_ms));

        let raft = self.replica.quorum.raft();
        let directory_id =
            |key: ReplicaKey| key.directory.map_or(Uuid::ZERO, |directory| directory.0);
        let voters = raft.voters().replica_keys().map(|key| VoterAddress {
            id: key.id.0,
            directory_id: directory_id(key),
            address: self
                .voter_address(key.id, &context.listener)
                .map(|address| address.to_string()),
            ..Default::default()
        });
        let known = self.split_brain.known_controllers(&context.listener, self.view());

        let image = &self.published.image;
        let balancer = self.replica.engine.soft_state().map(|soft| soft.balancer.status());
        let (problems, notes) = balancer
            .filter(|_| request.describes_balancer)
            .map(|status| {
                let shows_names = request.shows_names
                    && self.view().authorizer_for(context).allows_cluster(AclOperation::ALTER);
                (
                    balancer_problems(image, status, shows_names),
                    balancer_notes(image, Some(status), shows_names),
                )
            })
            .unwrap_or_default();

        HealthReport {
            balancer_problems: problems_to_wire(problems),
            balancer_notes: notes,
            node_id: node.0,
            incarnation_id: self.incarnation_id,
            leader_id: NodeId::to_wire(quorum.leader),
            epoch: quorum.epoch.0,
            directory_id: directory_id(self.replica.quorum.config().raft.local),
            cluster_id,
            has_leader,
            is_ready: quorum.readiness.is_ready(),
            is_joining: raft.is_joining(),
            is_unauthorized: quorum.is_unauthorized,
            voters: voters.collect(),
            known_controllers: known.iter().map(Address::to_string).collect(),
            own_problems: problems_to_wire(own_problems),
            quorum_problems: problems_to_wire(quorum_problems(has_leader, &quorum.voters)),
            certificate_problems: problems_to_wire(certificate_problems),
            metadata_end: self.published_end().0,
            disks: self.broker_disks(),
            ..Default::default()
        }
    }

    fn broker_disks(&self) -> Vec<BrokerDiskData> {
        let soft_state = self.replica.engine.soft_state().into_iter();
        let disks = soft_state.flat_map(|soft| &soft.balancer.status().disks);

        // Both numbers have arrived in signed fields.
        let to_wire = |(id, disk): (&NodeId, &DiskStatus)| BrokerDiskData {
            broker_id: id.0,
            total_bytes: disk.space.total_bytes as i64,
            free_bytes: disk.space.available_bytes as i64,
            ..Default::default()
        };
        disks.map(to_wire).collect()
    }

    /// The address of a voter on a listener. Static voters have only their first listener in the
    /// voter set.
    fn voter_address(&self, id: NodeId, listener: &str) -> Option<Address> {
        let endpoints = &self.replica.quorum.raft().voters().get(id)?.endpoints;
        if let Some(endpoint) = endpoints.iter().find(|endpoint| endpoint.name == listener) {
            return Some(Address::from(endpoint));
        }
        self.registered_address(id, listener)
    }

    fn registered_address(&self, id: NodeId, listener: &str) -> Option<Address> {
        let registered = &self.published.image.controller(id)?.endpoints;
        let endpoint = registered.iter().find(|endpoint| endpoint.name == listener)?;
        Some(Address::new(endpoint.host.clone(), endpoint.port))
    }

    fn send_health_report(&mut self, now: Now, to: &Responder, report: &HealthReport) {
        let mut response = self.replica.quorum.describe(now, to.api_version());
        report.add_to_response(&mut response);
        to.send_response(&response.into(), self.connections);
    }
}

/// Sentences about the brokers that do not count besides `without`, and about settings that cannot
/// be known.
fn outage_notes(
    image: &MetadataImage,
    without: NodeId,
    silent_brokers: Option<&BTreeSet<NodeId>>,
    default_min_isr: usize,
) -> Vec<String> {
    let inactive =
        broker_problems(image).into_iter().filter(|problem| problem.node != Some(without));
    let mut notes: Vec<String> = inactive.map(|problem| format!("{}.", problem.summary)).collect();

    let silent = silent_brokers.into_iter().flatten().take(MAX_EXAMPLES);
    notes.extend(silent.map(|id| match image.worker(*id) {
        Some(_) => {
            format!("Worker {id} has sent no heartbeat during this check, so it does not count.")
        }
        None => format!(
            "Broker {id} has sent no heartbeat during this check, so its replicas do not count."
        ),
    }));

    if image.broker(without).is_some_and(|broker| broker.holds_replicas())
        && image.configs().cluster_config(MIN_INSYNC_REPLICAS).is_none()
    {
        notes.push(format!(
            "The cluster has no default for {MIN_INSYNC_REPLICAS}, so the controller's {default_min_isr} is \
             assumed. A value in a broker's properties file is not known here."
        ));
    }
    notes
}

fn problems_to_wire(problems: Vec<Problem>) -> Vec<ProblemData> {
    problems.into_iter().map(ProblemData::from).collect()
}
