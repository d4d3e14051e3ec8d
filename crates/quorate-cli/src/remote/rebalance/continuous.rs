//! `quorate rebalance --continuous`: observes the cluster, [decides](super::decision), plans and
//! runs the plan, in a loop.
//!
//! A plan can run for hours, so the observations continue meanwhile. If the decision changes, the
//! plan is left and a new one is made. The reassignments in progress continue, as after Ctrl-C.
//!
//! A broker can send heartbeats and serve nothing. It must not keep the replicas of a dead one from
//! being replaced:
//! 1. A broker that does not respond, or whose moves have stalled, is ejected: the plan gives it
//!    nothing.
//! 2. The partitions of dead brokers have a plan of their own, which comes first and waits for no
//!    other move.
//! 3. Moves without progress are cancelled, also those that another tool has started in the
//!    selected topics. A move that has a new replica in sync gets another receiver instead. The
//!    progress of a broker without DescribeLogDirs is invisible, so its moves have no time limit.
//!
//! If most brokers do not respond, nothing moves. While a broker is ejected, the replicas of a dead
//! broker in the same rack may move to other racks. A dead broker whose partitions cannot move
//! keeps counting as down.
//!
//! Only the delays and ejections are in memory. A new process begins them again, and takes the rest
//! from the cluster.
//!
//! After an error, the command retries with exponential backoff. On SIGTERM it exits with code 0.
//! Reassignments keep their throttles after SIGTERM and during a pause. The next run with
//! `--throttle` removes those throttles, and also the throttle of a broker that was down when an
//! earlier run finished.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;
use crossbeam_channel::{Receiver, RecvTimeoutError};
use quorate::controller::Plugins;
use quorate::types::MonoTime;

use super::cluster::{ClusterLayout, Ejection, Partition};
use super::decision::{Decider, DeciderConfig, Decision, Observation};
use super::plan::{PlanOptions, RebalancePlan, join_ids};
use super::source::NO_CONTROLLERS;
use super::stall::Stalled;
use super::throttle::ThrottleRates;
use super::volumes::Volumes;
use super::{Rebalance, report};
use crate::output;
use crate::start::signals::StopSignals;

/// The options of the loop.
#[derive(Debug, Args)]
pub struct ContinuousArgs {
    /// Keep the cluster balanced until SIGTERM: fill new brokers, empty brokers that are marked for
    /// draining, and replace dead brokers.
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
    /// Replace a broker that has been down for this long. Choose a time that is longer than a
    /// restart.
    #[arg(long, value_name = "SECONDS", default_value_t = 1800, requires = "continuous")]
    replace_after: u32,
    /// Do not replace any broker while more than this many brokers are down.
    #[arg(long, value_name = "COUNT", default_value_t = 1, requires = "continuous")]
    max_down_brokers: usize,
    /// Cancel the moves to a broker that has copied nothing for this long, and choose other
    /// brokers.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 300,
        value_parser = clap::value_parser!(u32).range(1..),
        requires = "continuous"
    )]
    cancel_after: u32,
}

impl ContinuousArgs {
    /// `None` for a single run, whose operator decides about stalled moves.
    pub fn cancel_after(&self) -> Option<Duration> {
        self.continuous.then(|| Duration::from_secs(self.cancel_after.into()))
    }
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
        let cluster = match self.read_replicas() {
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
            Decision::WaitForController => self.report(
                "waiting for the controller, which moves the replicas of down and draining brokers, or all \
                 replicas if quorate.balancer.rebalance.enable is set",
            ),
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
                        if let Some(stalled) = error.downcast_ref::<Stalled>() {
                            self.decider.borrow_mut().on_stall(self.now(), stalled);
                        }
                        let pause = self.decider.borrow_mut().on_failure(self.now());
                        self.report_failure(&error, pause);
                    }
                }
            }
        }
        self.config.interval
    }

    /// A failure begins the delays of dead brokers again, which one silent broker must not cause.
    /// The client leaves a broker after a timeout, so the second attempt asks another one.
    fn read_replicas(&self) -> anyhow::Result<ClusterLayout> {
        let read = || ClusterLayout::read_replicas(&self.command.source);
        read().or_else(|_| read())
    }

    fn decide(&self, cluster: &ClusterLayout) -> Decision {
        // The source of a reassignment counts too. It keeps its replica until the copy is complete.
        let holders = cluster.partitions.iter().flat_map(Partition::current_replicas);
        let observed = Observation {
            is_paused: cluster.is_paused(),
            is_controller_moving: cluster.is_controller_moving(),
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
        cluster.read_directories_or_eject(&self.command.source.client)?;
        let removed: Vec<_> = dead.union(draining).copied().collect();
        let options = PlanOptions { removed: &removed, ..self.command.plan_options(self.plugins) };
        let plan = plan_round(&mut cluster, &options, dead, &self.decider.borrow())?;

        let mut rates = cluster.brokers.values().filter_map(|broker| broker.throttle_rates);
        let has_old_limits = rates.any(ThrottleRates::is_own);
        // Moves of another tool are only watched, and keep their own limits.
        let rate = self.command.throttle.filter(|_| plan.has_changes() || has_old_limits);
        if !plan.has_changes() && plan.moving_partitions.is_empty() && rate.is_none() {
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
        if !self.command.execution(&cluster, &plan, &volumes, &check_interrupt).run(rate)? {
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
        let cluster = self.read_replicas().context(Interrupted)?;
        match (decision, self.decide(&cluster)) {
            // A dead broker is no longer down when its last replica has moved, which is what the
            // plan is for.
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

/// Plans the repair of the partitions of dead brokers, or if none of them can move, everything
/// else. As with [`RebalancePlan::new`], `cluster` gets the state after the plan's cancellations.
pub fn plan_round(
    cluster: &mut ClusterLayout,
    options: &PlanOptions<'_>,
    dead: &BTreeSet<i32>,
    decider: &Decider,
) -> anyhow::Result<RebalancePlan> {
    for id in decider.ejected_brokers() {
        cluster.eject(id, Ejection::NoProgress);
    }

    let repaired: Vec<_> = dead.iter().copied().collect();
    let mut plan = RebalancePlan::new(cluster, &PlanOptions { repaired: &repaired, ..*options })?;
    if !dead.is_empty() && !plan.has_changes() {
        plan = RebalancePlan::new(cluster, options)?;
    }

    // The controller returns the leadership to a broker that has restarted, at the pace of its
    // settings.
    plan.without_preferred_leader.clear();

    // A move that stalls delays all later batches, so the likely ones come last.
    plan.changed_partitions.sort_by_cached_key(|at| {
        let has_ejected_leader = cluster.is_ejected(cluster.partitions[*at].leader);
        (decider.stalled_at(&cluster.partition_name(*at)), has_ejected_leader)
    });
    Ok(plan)
}

/// Returns a channel that the first SIGTERM or SIGINT disconnects. A second one ends the process at
/// once.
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
