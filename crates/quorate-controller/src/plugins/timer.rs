//! Measures how long a user's code keeps the event loop busy.
//!
//! Placers, managers and policies run on the thread that also drives Raft. If such a plugin blocks
//! for two seconds, the other voters elect a new leader, and can report only that this node was
//! silent. The timer names the plugin, and the request or task that has taken longest. No decision
//! depends on its clock.

use std::collections::BTreeMap;
use std::fmt;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_metadata::authorizer::Principal;
use quorate_placement::{
    PlacementError, PlacementSpec, ReplicaPlacer, RuleViolations, TopicDescriber, UsableBroker,
};
use quorate_protocol::messages::ApiKey;
use quorate_types::__private::shorten_name;
use quorate_types::{NodeId, Rng};

use crate::ControllerTask;

/// A tenth of the default fetch timeout, so that warnings precede the first election.
const SLOW_PLUGIN_TIME: Duration = Duration::from_millis(200);

/// A faster request or task cannot explain a slow round, so most need not be named.
const MIN_NAMED_TIME: Duration = Duration::from_millis(1);

pub(crate) type Clock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The time that one plugin has taken on the event loop since the controller was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PluginTime {
    /// The sum over all calls.
    pub total: Duration,
    /// The longest time for one request or periodic task.
    pub max: Duration,
}

/// What the controller works on.
#[derive(Clone, Copy)]
pub(crate) enum Operation<'a> {
    /// A request with its client, also if a broker has forwarded the request.
    Request(ApiKey, &'a Principal),
    Task(ControllerTask),
}

impl fmt::Debug for Operation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Operation::Request(api, _) => fmt::Debug::fmt(api, f),
            Operation::Task(task) => fmt::Debug::fmt(task, f),
        }
    }
}

impl fmt::Display for Operation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Operation::Request(api, client) => f.write_str(&describe_request(*api, client)),
            Operation::Task(task) => write!(f, "the task {task:?}"),
        }
    }
}

/// Names a request in the warning about a slow round. A dry run or a read leaves no audit entry, so
/// only this tells the operator who has sent it.
pub fn describe_request(api: ApiKey, client: &Principal) -> String {
    format!("the request {api} of {}", shorten_name(&client.to_string()).escape_debug())
}

pub(crate) struct PluginTimer {
    pub(crate) clock: Option<Clock>,
    state: Mutex<TimerState>,
}

#[derive(Default)]
struct TimerState {
    /// The plugin that runs, and since when.
    running: Option<(&'static str, Duration)>,
    /// The times for the current request. Many short calls block as one long call does.
    current: BTreeMap<&'static str, Duration>,
    totals: BTreeMap<&'static str, PluginTime>,
    slowest: Option<(String, Duration)>,
}

/// Calls a function at the end of a scope, also after the panic of a plugin.
struct OnExit<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnExit<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

impl PluginTimer {
    pub(crate) fn new(clock: Option<Clock>) -> PluginTimer {
        PluginTimer { clock, state: Mutex::default() }
    }

    /// Calls a plugin. The time of a placer that a manager calls counts only for the placer.
    pub(crate) fn time_plugin<T>(&self, plugin: &'static str, call: impl FnOnce() -> T) -> T {
        let caller = self.switch_to(Some(plugin));
        let _return_to_caller = OnExit(|| _ = self.switch_to(caller));
        call()
    }

    /// Handles a request or a task, and then logs each plugin that was slow.
    pub(crate) fn time_request<T>(&self, request: Operation<'_>, handle: impl FnOnce() -> T) -> T {
        let Some(clock) = &self.clock else { return handle() };
        let began = clock();
        let _report = OnExit(|| self.report(request, clock().saturating_sub(began)));
        handle()
    }

    /// The slowest request or task since the last call.
    pub(crate) fn take_slowest(&self) -> Option<(String, Duration)> {
        self.state().slowest.take()
    }

    pub(crate) fn totals(&self) -> BTreeMap<&'static str, PluginTime> {
        self.state().totals.clone()
    }

    /// Returns the plugin that has run until now.
    fn switch_to(&self, next: Option<&'static str>) -> Option<&'static str> {
        let now = self.clock.as_ref()?();
        let mut state = self.state();
        let (plugin, since) = mem::replace(&mut state.running, next.map(|next| (next, now)))?;
        *state.current.entry(plugin).or_default() += now.saturating_sub(since);
        Some(plugin)
    }

    fn report(&self, request: Operation<'_>, request_time: Duration) {
        let mut state = self.state();
        if request_time > state.slowest.as_ref().map_or(MIN_NAMED_TIME, |(_, slowest)| *slowest) {
            state.slowest = Some((request.to_string(), request_time));
        }

        while let Some((plugin, time)) = state.current.pop_first() {
            let totals = state.totals.entry(plugin).or_default();
            totals.total += time;
            totals.max = totals.max.max(time);

            if time >= SLOW_PLUGIN_TIME {
                tracing::warn!(
                    target: "quorate.events",
                    event = "slow_plugin",
                    plugin,
                    request = ?request,
                    duration_ms = time.as_millis() as u64,
                    "the {plugin} has taken {time:.1?} for {request:?}; Raft and all heartbeats wait \
                     meanwhile, which can cause an election, so move slow work out of this plugin"
                );
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, TimerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The placer as the event loop calls it. The balancer's thread calls the placer directly.
pub(crate) struct TimedPlacer {
    pub(crate) placer: Arc<dyn ReplicaPlacer>,
    pub(crate) timer: Arc<PluginTimer>,
}

impl ReplicaPlacer for TimedPlacer {
    fn place(
        &self,
        rng: &mut Rng,
        topic: &dyn TopicDescriber,
        spec: PlacementSpec,
        brokers: &[UsableBroker],
    ) -> Result<Vec<Vec<NodeId>>, PlacementError> {
        self.timer.time_plugin("placer", || self.placer.place(rng, topic, spec, brokers))
    }

    fn check_rules(
        &self,
        topic: &dyn TopicDescriber,
        replicas: &[&UsableBroker],
    ) -> Option<RuleViolations> {
        self.timer.time_plugin("placer", || self.placer.check_rules(topic, replicas))
    }

    fn count_owner_violations(
        &self,
        topic: &dyn TopicDescriber,
        workers: &[UsableBroker],
    ) -> Vec<u32> {
        self.timer.time_plugin("placer", || self.placer.count_owner_violations(topic, workers))
    }
}
