//! Computes one plan at a time away from the event loop, for the balancer and for the mover.
//!
//! A plan for a large cluster takes longer than a heartbeat may wait, and it calls the user's
//! plugins, which may panic or hang.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::Duration;

use quorate_metadata::__private::Durability;
use quorate_metadata::__private::watermarks::changes_only_generations;
use quorate_metadata::{Delta, ImageSection, MetadataImage};
use quorate_placement::TopicDescriber;
use quorate_types::{MonoTime, NodeId, catch_panic};

use crate::shards::successors::describe_topic;
use crate::{Plugins, QuorumController};

/// The longest time between two runs of a task, so that a changed setting takes effect soon.
pub(crate) const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// The time between two plans while something moves. Each plan replaces the moves that have ended.
pub(crate) const BUSY_INTERVAL: Duration = Duration::from_millis(100);

/// How often a task looks for the result of a running plan.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

const MAX_TEXT_CHARS: usize = 500;

/// A plan that takes longer than this is late.
const PLAN_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits the plans that hang. A thread cannot be stopped, so each abandoned plan retains a thread
/// and an image.
const MAX_RUNNING_PLANS: usize = 4;

const DROPPED_JOB: &str = "the driver has dropped its job, or could not start a thread for it; \
                           a driver must run each EngineOutput::Job";

/// The result of a computation that depends only on its input.
pub(crate) trait Plan: Sized + Send + 'static {
    type Input: Send + Sync + 'static;

    /// Whether a late plan makes way for the next one. Otherwise it is reported, and still awaited.
    const IS_ABANDONED_IF_LATE: bool;

    fn compute(context: &PlanContext, input: &Self::Input) -> Self;

    /// Whether the plan changes nothing, so that a similar input needs no further plan.
    fn is_empty(&self) -> bool;
}

/// What a job needs of its controller.
pub(crate) struct PlanContext {
    pub plugins: Plugins,
    node: NodeId,
    static_configs: BTreeMap<String, String>,
}

impl PlanContext {
    fn new(controller: &QuorumController) -> PlanContext {
        let config = controller.config();
        PlanContext {
            plugins: config.plugins.clone(),
            node: controller.node_id,
            static_configs: config.static_configs.clone(),
        }
    }

    pub(crate) fn min_isr(&self, image: &MetadataImage, topic: &str) -> usize {
        let settings = Durability::new(image).of_node(self.node);
        settings.with_static_configs(&self.static_configs).min_isr(Some(topic)).unwrap_or(1)
    }

    pub(crate) fn describe_topic<'a>(
        &'a self,
        image: &'a MetadataImage,
        name: &'a str,
    ) -> impl TopicDescriber {
        describe_topic(image, name, &self.plugins, self.node, &self.static_configs)
    }
}

#[derive(Debug)]
pub(crate) struct Planner<P: Plan> {
    running: Option<RunningPlan<P>>,
    /// The input of the last plan, if that plan was empty.
    pub idle_input: Option<Arc<P::Input>>,
    /// No plan begins before this time.
    pub next_plan: MonoTime,
    pub last_plan_time: Duration,
}

#[derive(Debug)]
struct RunningPlan<P: Plan> {
    input: Arc<P::Input>,
    since: MonoTime,
    result: Receiver<Result<P, String>>,
}

impl<P: Plan> Default for Planner<P> {
    fn default() -> Planner<P> {
        Planner {
            running: None,
            idle_input: None,
            next_plan: MonoTime::ZERO,
            last_plan_time: Duration::ZERO,
        }
    }
}

impl<P: Plan> Planner<P> {
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(crate) fn is_due(&self, now: MonoTime) -> bool {
        self.running.is_none() && now >= self.next_plan
    }

    /// Begins a plan. Run the returned job on a thread that nothing waits for.
    ///
    /// # Errors
    /// If too many abandoned plans still run.
    pub(crate) fn begin_plan(
        &mut self,
        controller: &QuorumController,
        input: P::Input,
        now: MonoTime,
    ) -> Result<impl FnOnce() + Send + use<P>, String> {
        let counted = P::IS_ABANDONED_IF_LATE.then(|| controller.running_plans.clone());
        if counted.as_ref().is_some_and(|plans| Arc::strong_count(plans) > MAX_RUNNING_PLANS + 1) {
            return Err(format!(
                "{MAX_RUNNING_PLANS} earlier plans still run; restart this controller"
            ));
        }

        let context = PlanContext::new(controller);
        let input = Arc::new(input);
        let (sender, result) = mpsc::channel();
        self.running = Some(RunningPlan { input: input.clone(), since: now, result });

        Ok(move || {
            let result = catch_panic(|| P::compute(&context, &input));

            // The controller may have given up on this plan, or lost its leadership.
            let _ = sender.send(result.map_err(|panic| shorten(&format!("it {panic}"))));
            drop(counted);
        })
    }

    /// Returns the running plan if it has just ended, or the reason if it has failed or is late.
    pub(crate) fn poll_plan(&mut self, now: MonoTime) -> Option<Result<P, String>> {
        let running = self.running.as_ref()?;
        let elapsed = now.since(running.since);
        let result = match running.result.try_recv() {
            Err(TryRecvError::Empty) if elapsed < PLAN_TIMEOUT => return None,
            Err(TryRecvError::Empty) if !P::IS_ABANDONED_IF_LATE => {
                return Some(Err(format!("it still runs after {PLAN_TIMEOUT:?}")));
            }
            Err(TryRecvError::Empty) => {
                Err(format!("it has taken more than {PLAN_TIMEOUT:?}, or its job was never run"))
            }
            Err(TryRecvError::Disconnected) => Err(DROPPED_JOB.to_owned()),
            Ok(result) => result,
        };
        let input = self.running.take()?.input;

        // Wait at least as long as this plan took, so that planning uses at most half of a
        // processor.
        self.next_plan = now + elapsed;
        self.last_plan_time = elapsed;
        self.idle_input = result.as_ref().is_ok_and(P::is_empty).then_some(input);
        Some(result)
    }

    /// Begins no plan before `time`.
    pub(crate) fn delay_until(&mut self, time: MonoTime) {
        self.next_plan = self.next_plan.max(time);
    }
}

/// Whether two images have the same brokers, partitions and configurations.
pub(crate) fn has_same_layout(earlier: &MetadataImage, later: &MetadataImage) -> bool {
    let delta = Delta::new(earlier.clone(), later.clone());
    !delta.has_changed(ImageSection::Cluster)
        && !delta.has_changed(ImageSection::Topics)
        && delta.configs().all(|change| changes_only_generations(&change))
}

/// A user's text, on one line of a limited length.
pub(crate) fn shorten(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).map(|ch| if ch.is_control() { ' ' } else { ch }).collect()
}
