//! Compares the answers of `health` and `health --without` with what the simulator knows.

use std::time::Duration;

use quorate_kafka_node::health::{HealthReport, HealthRequest, Problem, ProblemKind};
use quorate_protocol::messages::describe_quorum::{RequestPartitionData, RequestTopicData};
use quorate_protocol::messages::{DescribeQuorumRequest, Response};
use quorate_types::{METADATA_TOPIC, NodeId};

use super::{LivenessPhase, SAMPLE_INTERVAL};
use crate::kafka::shards::ShardWorkload;
use crate::kafka::shards::operator::{Shard, all_shards};
use crate::kafka::shards::storage_faults::POISON_TOPIC;
use crate::violation::{CheckResult, InvariantViolation};

/// `health` must name a shard that has not been open for a session and this long.
pub(super) const MAX_REPORT_DELAY: Duration = Duration::from_secs(10);

/// The default of the command.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

impl<W: ShardWorkload> LivenessPhase<'_, W> {
    /// Checks that `health` names each shard that has not been open for long, and that its reason
    /// is true.
    pub(super) fn check_health(&mut self) -> CheckResult {
        let limit = self.session + MAX_REPORT_DELAY;
        let asked_at = self.sim.nodes.now;
        if self.meter.shards.values().all(|history| asked_at.since(history.last_open) <= limit) {
            return Ok(());
        }
        let image_before = self.sim.image().clone();
        let Some(problems) = self.request_health(None)? else {
            return Ok(());
        };

        let image = self.sim.image().clone();
        for shard in all_shards(&image) {
            let history = self.meter.shards.get(&shard.id);
            let time = history.map_or(Duration::ZERO, |history| asked_at.since(history.last_open));
            if time <= limit {
                continue;
            }

            // A shard on a read-only storage can open and be released between two samples, and the
            // report of that takes time.
            let has_just_opened = history
                .is_some_and(|history| asked_at.since(history.last_closed_in_log) < self.session);
            if shard.phase.serving_owner().is_some() && has_just_opened {
                continue;
            }

            // It may also have been open just while the controller made the response.
            if image_before.topics().partition(shard.id) != image.topics().partition(shard.id) {
                continue;
            }

            let state = format!("{shard} has not been open for {time:.1?}");
            let Some(problem) = problems.iter().find(|problem| names(problem, &shard)) else {
                if !problems
                    .iter()
                    .any(|problem| problem.partitions.count > problem.partitions.examples.len())
                {
                    let kinds: Vec<_> =
                        problems.iter().map(|problem| problem.kind.name()).collect();
                    let detail = format!("{state}, and health reports only {kinds:?}");
                    self.fail("health names a shard that is not served", detail);
                }
                continue;
            };
            if let Some(objection) = self.find_objection(problem, &shard) {
                let detail = format!("{state}, and health says \"{problem}\", but {objection}");
                self.fail("health gives a true reason", detail);
            }
        }
        Ok(())
    }

    /// Why a problem does not explain that the shard is not open.
    fn find_objection(&self, problem: &Problem, shard: &Shard<'_>) -> Option<&'static str> {
        let is_poison = shard.topic == POISON_TOPIC;
        let allowed = Vec::from_iter(self.allowed_workers(shard.topic));

        // A faulty worker comes and goes, so the controller may be right to count it or not.
        let has_core = allowed.iter().any(|worker| worker.is_core());
        let has_steady_core = has_core && self.plan.poison.is_none();
        let has_been_left_alone = self.sim.nodes.now.since(self.last_loss) > self.session * 2;

        match problem.kind {
            // Whether the quarantine is justified is checked with each sample.
            ProblemKind::QuarantinedShards => {
                let was_quarantined = is_poison || self.false_quarantines.contains_key(&shard.id);
                (!was_quarantined).then_some("it was never quarantined")
            }
            ProblemKind::UnownedShards if has_steady_core => Some("a healthy worker may own it"),
            ProblemKind::UnownedShards => None,
            _ if allowed.is_empty() && shard.phase.owner().is_none() && has_been_left_alone => {
                Some("no worker may own it")
            }
            ProblemKind::StuckShards => Some("it is not served"),
            _ => None,
        }
    }

    /// Stops a worker. If `health --without` has allowed that, the shards that were served must be
    /// served again.
    pub(super) fn check_health_without(&mut self) -> CheckResult {
        let Some(index) = self.choose_worker_to_stop() else {
            return Ok(());
        };
        let machine = self.workers[index].machine;
        let id = self.sim.workers[&machine].id;
        let may_stop = self.request_health(Some(id))?.is_some_and(|problems| problems.is_empty());

        let image = self.sim.image().clone();
        let mut waiting = all_shards(&image);
        waiting.retain(|shard| {
            let history = self.meter.shards.get(&shard.id);
            let is_served = history.is_some_and(|history| history.last_sample.is_served);
            may_stop && is_served && shard.phase.owner() == Some(id)
        });

        // Nobody can know that a worker is broken before it has been tried.
        waiting.retain(|shard| {
            let mut others =
                self.allowed_workers(shard.topic).filter(|worker| worker.machine != machine);
            others.all(|worker| worker.is_core() || self.has_been_tried(worker))
        });

        self.sim.nodes.note(Some(machine), || format!("health allows it to stop: {may_stop}"));
        self.remove_worker(index);
        self.sim.nodes.shut_down(machine)?;

        // That is also long enough for `health` to report the shards that have no worker left.
        let time = self.gap_max().max(self.session * 3 + MAX_REPORT_DELAY);
        let until = self.sim.nodes.now + time;
        while self.sim.nodes.now < until {
            self.run_for(SAMPLE_INTERVAL)?;
            if self.sim.nodes.machines[&machine].process.is_some() {
                continue;
            }

            let last_sample = |id| self.meter.shards.get(&id).map(|history| history.last_sample);
            waiting.retain(|shard| last_sample(shard.id).is_some_and(|sample| !sample.is_served));
            if self.meter.shards.values().all(|history| history.last_sample.is_served) {
                break;
            }
        }

        if let Some(shard) = waiting.first() {
            let topic = shard.topic;
            let index = shard.id.index;
            let detail = format!("{time:.1?} after {id} has left, {topic}-{index} is not served");
            self.fail("a worker may stop if health says so", detail);
        }
        Ok(())
    }

    /// A worker of the core, preferably the last one that may own some shards.
    fn choose_worker_to_stop(&mut self) -> Option<usize> {
        let mut indexes = Vec::from_iter(0..self.workers.len());
        indexes.retain(|index| self.workers[*index].is_core() && !self.workers[*index].is_gone);
        self.sim.nodes.rng.shuffle(&mut indexes);

        let shards = all_shards(self.sim.image());
        let is_needed = |index: &usize| {
            let machine = self.workers[*index].machine;
            let id = self.sim.workers[&machine].id;
            shards.iter().filter(|shard| shard.phase.owner() == Some(id)).any(|shard| {
                self.allowed_workers(shard.topic)
                    .all(|worker| worker.machine == machine || !worker.is_core())
            })
        };
        indexes.iter().copied().find(is_needed).or(indexes.first().copied())
    }

    /// The problems that the active controller reports for the metadata; `None` if it has no
    /// current answer.
    fn request_health(
        &mut self,
        without: Option<NodeId>,
    ) -> Result<Option<Vec<Problem>>, InvariantViolation> {
        let mut request = DescribeQuorumRequest {
            topics: vec![RequestTopicData {
                topic_name: METADATA_TOPIC.into(),
                partitions: vec![RequestPartitionData::default()],
                ..Default::default()
            }],
            ..Default::default()
        };
        let health = HealthRequest {
            checks_metadata: true,
            without_id: NodeId::to_wire(without),
            max_wait_ms: (RESPONSE_TIMEOUT / 2).as_millis() as i32,
            ..Default::default()
        };
        health.add_to_request(&mut request);

        let until = self.sim.nodes.now + RESPONSE_TIMEOUT;
        let is_sent = self.sim.nodes.begin_call(request)?;
        while is_sent && self.sim.nodes.now < until {
            if let Some(Response::DescribeQuorum(response)) = self.sim.nodes.finish_call()? {
                let report = HealthReport::from_response(&response).map(|report| report.metadata);
                let report = report.filter(|report| without.is_none() || report.is_current);
                return Ok(report.map(|report| report.problems.iter().map(Problem::from).collect()));
            }
            self.take_sample()?;
        }
        Ok(None)
    }
}

fn names(problem: &Problem, shard: &Shard<'_>) -> bool {
    let mut examples = problem.partitions.examples.iter();
    examples.any(|example| *example.topic == *shard.topic && example.index == shard.id.index)
}
