//! `quorate rebalance --continuous`: observes the cluster, [decides](super::decision), plans and runs the plan, in a loop.
//!
//! A plan can run for hours, so the observations continue meanwhile. If the decision changes, the plan is left and a new
//! one is made. The reassignments in progress continue, as after Ctrl-C.
//!
//! Only the delays are in memory. A new process begins them again, and takes the rest from the cluster.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use crossbeam_channel::{Receiver, RecvTimeoutError};
use quorate::kafka::Plugins;
use quorate::types::MonoTime;

use super::cluster::{ClusterLayout, Partition};
use super::decision::{Decider, DeciderConfig, Decision, Observation};
use super::plan::{PlanOptions, RebalancePlan, join_ids};
use super::source::NO_CONTROLLERS;
use super::throttle::ThrottleRates;
use super::volumes::Volumes;
use super::{Rebalance, report};
use crate::output;
use crate::start::signals::StopSignals;

/// The options of the loop.
#[derive(Debug, Args)]
pub struct ContinuousArgs {
    /// Keep the cluster balanced until SIGTERM: fill new brokers, drain marked ones, and replace dead ones.
    #[arg(
        long,
        group = "changes",
        conflicts_with_all = ["add_brokers", "remove_brokers", "output", "json"]
    )]
    pub continuous: bool,
    /// The time between two checks of the cluster.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 30,
        value_parser = clap::value_parser!(u32).range(1..),
        requires = "continuous"
    )]
    interval: u32,
    /// Replace a broker that has been down for this long. Choose more than a restart takes.
    #[arg(long, value_name = "SECONDS", default_value_t = 1800, requires = "continuous")]
    replace_after: u32,
    /// Replace no broker while more than this many are down.
    #[arg(long, value_name = "COUNT", default_value_t = 1, requires = "continuous")]
    max_down_brokers: usize,
}

/// The error with which a plan is left because of a signal or another decision.
#[derive(Debug, thiserror::Error)]
#[error("the plan is interrupted")]
struct Interrupted;

/// The state of the loop.
pub struct ContinuousRun<'a> {
    command: &'a Rebalance,
    plugins: &'a Plugins,
    config: DeciderConfig,
    decider: RefCell<Decider>,
    started_at: Instant,
    observed_at: Cell<MonoTime>,
    /// A signal disconnects it.
    stop: Receiver<()>,
    /// The last report, which is not repeated.
    reported: RefCell<String>,
}

impl<'a> ContinuousRun<'a> {
    /// Installs the handlers of the signals.
    pub fn new(command: &'a Rebalance, plugins: &'a Plugins) -> anyhow::Result<ContinuousRun<'a>> {
        let args = &command.continuous;
        let config = DeciderConfig {
            interval: Duration::from_secs(args.interval.into()),
            replace_after: Duration::from_secs(args.replace_after.into()),
            down_brokers_max: args.max_down_brokers,
        };
        Ok(ContinuousRun {
            command,
            plugins,
            config,
            decider: RefCell::new(Decider::new(config)),
            started_at: Instant::now(),
            observed_at: Cell::new(MonoTime::ZERO),
            stop: watch_signals().context("cannot install the signal handlers")?,
            reported: RefCell::default(),
        })
    }

    /// Runs until a signal arrives. Errors are printed and retried.
    pub fn run(&self) {
        if !self.command.source.has_controllers() {
            output::print_progress(format_args!(
                "{NO_CONTROLLERS}, and `quorate brokers pause` does not stop this run"
            ));
        }
        while !self.wait_for_signal(self.run_round()) {}
        output::print_progress("stopped; reassignments in progress continue");
    }

    fn now(&self) -> MonoTime {
        MonoTime::ZERO + self.started_at.elapsed()
    }

    /// Whether a signal has arrived, or arrives within this time.
    fn wait_for_signal(&self, time: Duration) -> bool {
        self.stop.recv_timeout(time) == Err(RecvTimeoutError::Disconnected)
    }

    /// Returns the time until the next round.
    fn run_round(&self) -> Duration {
        let cluster = match ClusterLayout::read_replicas(&self.command.source) {
            Ok(cluster) => cluster,
            Err(error) => {
                let pause = self.decider.borrow_mut().on_unreadable_cluster(self.now());
                self.report_failure(&error.context("cannot read the cluster"), pause);
                return pause;
            }
        };

        let decision = self.decide(&cluster);
        match &decision {
            Decision::Paused => self.report("paused; `quorate brokers resume` continues"),
            Decision::TooManyDown(down) => self.report(&format!(
                "brokers {} are down, which is more than --max-down-brokers {}, so none is replaced. Check the \
                 network; if they are gone for good, run `quorate rebalance --remove-brokers {0} --execute`",
                join_ids(down),
                self.config.down_brokers_max
            )),
            Decision::WaitForRestart(down) => self.report(&format!(
                "waiting up to {} s for a restart of broker {}; no move begins meanwhile",
                self.config.replace_after.as_secs(),
                join_ids(down)
            )),
            Decision::Balance { .. } if !self.decider.borrow().can_retry(self.now()) => {}
            Decision::Balance { dead, draining } => {
                match self.balance(cluster, &decision, dead, draining) {
                    Ok(()) => self.decider.borrow_mut().on_success(),
                    Err(error) if error.is::<Interrupted>() => {
                        output::print_progress(output::error_with_causes(&error));
                        return Duration::ZERO;
                    }
                    Err(error) => {
                        let pause = self.decider.borrow_mut().on_failure(self.now());
                        self.report_failure(&error, pause);
                    }
                }
            }
        }
        self.config.interval
    }

    fn decide(&self, cluster: &ClusterLayout) -> Decision {
        // The source of a reassignment counts too. It keeps its replica until the copy is complete.
        let holders = cluster.partitions.iter().flat_map(Partition::current_replicas);
        let observed = Observation {
            is_paused: cluster.is_paused(),
            down: holders.filter(|id| !cluster.brokers.contains_key(id)).collect(),
            draining: cluster.draining_brokers(),
        };
        self.observed_at.set(self.now());
        self.decider.borrow_mut().decide(self.now(), observed)
    }

    fn balance(
        &self,
        mut cluster: ClusterLayout,
        decision: &Decision,
        dead: &BTreeSet<i32>,
        draining: &BTreeSet<i32>,
    ) -> anyhow::Result<()> {
        cluster.read_directories(&self.command.source.client)?;
        let removed = Vec::from_iter(dead.union(draining).copied());
        let options = PlanOptions { removed: &removed, ..self.command.plan_options(self.plugins) };
        let mut plan = RebalancePlan::new(&mut cluster, &options)?;

        // The controller returns the leadership to a broker that has restarted, at the pace of its settings.
        plan.without_preferred_leader.clear();
        let has_all_replicas =
            |at: &usize| !cluster.partitions[*at].replicas.iter().any(|id| dead.contains(id));
        plan.changed_partitions.sort_by_key(has_all_replicas);

        let mut rates = cluster.brokers.values().filter_map(|broker| broker.throttle_rates);
        let has_old_limits = self.command.throttle.is_some() && rates.any(ThrottleRates::is_own);
        let is_idle = plan.changed_partitions.is_empty() && plan.cancelled_reassignments.is_empty();
        if is_idle && !has_old_limits {
            self.report(report::verdict_text(&cluster, &plan, &options).trim_end());
            return Ok(());
        }

        if !dead.is_empty() {
            output::print_progress(format_args!("replacing the dead broker {}", join_ids(dead)));
        }
        self.reported.borrow_mut().clear();
        self.report(report::plan_text(&cluster, &plan, &options).trim_end());
        let volumes = Volumes::new(&cluster, &plan, self.command.separate_disks);
        volumes.check_plan(self.command.batch_size())?;

        let check_interrupt = || self.check_interrupt(decision);
        if !self.command.execute_plan(&cluster, &plan, &volumes, &check_interrupt)? {
            bail!("some partitions are not moved as planned");
        }
        Ok(())
    }

    /// Fails if the plan that follows from `decision` must be left.
    fn check_interrupt(&self, decision: &Decision) -> anyhow::Result<()> {
        if self.wait_for_signal(Duration::ZERO) {
            bail!(Interrupted);
        }
        if self.now().since(self.observed_at.get()) < self.config.interval {
            return Ok(());
        }

        // The next round reads the cluster again, and handles the error if it lasts.
        let cluster = ClusterLayout::read_replicas(&self.command.source).context(Interrupted)?;
        match (decision, self.decide(&cluster)) {
            // A dead broker is no longer down when its last replica has moved, which is what the plan is for.
            (
                Decision::Balance { dead, draining },
                Decision::Balance { dead: left, draining: marked },
            ) if *draining == marked
                && left.is_subset(dead)
                && !dead.iter().any(|id| cluster.brokers.contains_key(id)) =>
            {
                Ok(())
            }
            _ => bail!(Interrupted),
        }
    }

    /// Prints a state, unless it was the last one.
    fn report(&self, text: &str) {
        if self.reported.replace(text.to_owned()) != text {
            output::print_report(text);
        }
    }

    fn report_failure(&self, error: &anyhow::Error, pause: Duration) {
        self.reported.borrow_mut().clear();
        output::print_failure(error);
        output::print_error(format_args!("trying again in {} s", pause.as_secs()));
    }
}

/// Returns a channel that the first SIGTERM or SIGINT disconnects. A second one ends the process at once.
fn watch_signals() -> std::io::Result<Receiver<()>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut signals = StopSignals::new(&runtime)?;
    let (sender, receiver) = crossbeam_channel::bounded(0);
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        runtime.block_on(async {
            signals.receive().await;
            drop(sender);
            signals.exit_at_next().await;
        });
    })?;
    Ok(receiver)
}
