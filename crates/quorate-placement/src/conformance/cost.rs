//! Checks [`PlacerProperty::LinearCost`]: how the CPU time of a call grows with its input.
//!
//! A call fails only if it is slow enough to do harm, and its time has grown quadratically. With
//! four times the input, a linear placer takes 4 times as long, a placer that sorts about 5.5
//! times, and a quadratic placer up to 16 times.
//!
//! Other programs can double even the CPU time of a call, because they share the processor's cores
//! and caches. So no single ratio decides. Three sizes are measured in turn for several rounds, and
//! their mean times are compared.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::{Rng, Violation};

use super::PlacerProperty;
use super::call::Checked;
use super::cases::Case;
use super::runner::Runner;
use super::scenarios::Workload;
use super::timing::cpu_time;
use crate::placer::PlacementError;

/// The largest input is divided by these. A quadratic placer usually fails before the last.
const DIVISORS: [usize; 4] = [64, 16, 4, 1];

/// No growth matters while a call with the largest input is faster than this.
const HARMLESS_TIME: Duration = Duration::from_millis(50);

const MAX_RATIO: f64 = 10.0;

/// A quadratic placer exceeds this ratio at both doublings of the input. A placer that switches to
/// a slower linear algorithm at some size exceeds it at only one.
const MAX_DOUBLING_RATIO: f64 = 2.8;

/// A quadratic placer stays above this ratio even if the smaller input runs at half speed.
const CLEARLY_LINEAR_RATIO: f64 = 7.0;

const QUICK_TIME: Duration = Duration::from_millis(2);
const CAREFUL_TIME: Duration = Duration::from_millis(20);

const MAX_ROUNDS: usize = 15;

/// A placer passes early after so many clearly linear rounds.
const LINEAR_ROUNDS: usize = 3;

/// A placer fails early if it is quadratic in each of its first so many rounds.
const QUADRATIC_ROUNDS: usize = 5;

impl Runner<'_> {
    /// Returns the placer's refusal if there were no two sizes to compare.
    pub fn check_cost(
        &self,
        workload: Workload,
        largest: &Case,
    ) -> Checked<Option<PlacementError>> {
        let mut refusal = None;
        let mut has_compared = false;
        let mut previous = None;
        for divisor in DIVISORS {
            let mut case = Arc::new(reduce(workload, largest, divisor));

            // This call also warms up the caches and the allocator.
            if let Err(error) = self.place(&case)? {
                refusal = Some(error);
                previous = None;
                continue;
            }

            if let Some(smaller) = previous.replace(case.clone()) {
                has_compared = true;

                // A disturbance only adds time, so one fast measurement is enough.
                if self.measure(&mut case, QUICK_TIME)? > HARMLESS_TIME {
                    let middle = Arc::new(reduce(workload, largest, 2 * divisor));
                    self.compare_carefully([smaller, middle, case])?;
                }
            }
        }
        Ok(refusal.filter(|_| !has_compared))
    }

    /// Each case has twice the input of the previous case.
    fn compare_carefully(&self, mut cases: [Arc<Case>; 3]) -> Checked {
        let mut rounds = Vec::new();
        while rounds.len() < MAX_ROUNDS {
            let mut times = [Duration::ZERO; 3];
            for (case, time) in cases.iter_mut().zip(&mut times) {
                *time = self.measure(case, CAREFUL_TIME)?;
            }
            rounds.push(times);

            if rounds.iter().filter(|times| is_clearly_linear(**times)).count() == LINEAR_ROUNDS {
                return Ok(());
            }
            if rounds.len() == QUADRATIC_ROUNDS && rounds.iter().copied().all(is_quadratic) {
                break;
            }
        }

        let means = trimmed_means(&rounds);
        if !is_quadratic(means) {
            return Ok(());
        }

        let [small, _, large] = cases;
        let [small_time, _, large_time] = means;
        let ratio = large_time.div_duration_f64(small_time);
        let size = |case: &Case| {
            format!("{} partitions on {} brokers", case.spec.partitions, case.brokers.len())
        };
        let details = format!(
            "four times the input takes {ratio:.0} times as long: {small_time:.1?} for {}, and \
             {large_time:.1?} for {}; look for nested loops over the brokers or the partitions",
            size(&small),
            size(&large)
        );
        Err(large.add_to(Violation::new(PlacerProperty::LinearCost, details)))
    }

    /// The mean CPU time of the calls that fit into `duration`, and of at least one.
    fn measure(&self, case: &mut Arc<Case>, duration: Duration) -> Checked<Duration> {
        let start = cpu_time();
        let mut calls = 0;
        loop {
            // A processor learns the branches of a small input that never changes.
            let next = Arc::make_mut(case);
            next.seed = Rng::new(next.seed).next_u64();
            next.topic.name = self.suite.topic_name(next.seed);

            drop(self.call(case, |call| call.place(call.brokers))?);
            calls += 1;
            let elapsed = cpu_time() - start;
            if elapsed >= duration {
                return Ok(elapsed / calls);
            }
        }
    }
}

/// The mean time of each size without its slowest round. A pause of a virtual machine can count as
/// CPU time, and would outweigh all other rounds.
fn trimmed_means(rounds: &[[Duration; 3]]) -> [Duration; 3] {
    std::array::from_fn(|size| {
        let times = rounds.iter().map(|times| times[size]);
        let slowest = times.clone().max().unwrap_or_default();
        (times.sum::<Duration>() - slowest) / (rounds.len() as u32 - 1)
    })
}

fn is_clearly_linear([small, _, large]: [Duration; 3]) -> bool {
    large.div_duration_f64(small) < CLEARLY_LINEAR_RATIO
}

fn is_quadratic([small, middle, large]: [Duration; 3]) -> bool {
    large > HARMLESS_TIME
        && large.div_duration_f64(small) > MAX_RATIO
        && middle.div_duration_f64(small) > MAX_DOUBLING_RATIO
        && large.div_duration_f64(middle) > MAX_DOUBLING_RATIO
}

fn reduce(workload: Workload, largest: &Case, divisor: usize) -> Case {
    let mut case = Case { brokers: Vec::new(), topic: largest.topic.clone(), ..*largest };
    if workload == Workload::MorePartitions {
        case.spec.partitions /= divisor as i32;
        case.brokers.clone_from(&largest.brokers);
    } else {
        for rack in largest.brokers.chunk_by(|one, other| one.rack == other.rack) {
            case.brokers.extend_from_slice(&rack[..rack.len() / divisor]);
        }
    }
    case
}
