//! Withholds new load reports from the balancer while the total load changes quickly.
//!
//! Workers measure and report at different moments. When traffic begins everywhere, the worker that
//! has reported last seems to have many times the load of the others, and would lose its shards for
//! nothing.
//!
//! After such a change, the averages of the loads need up to about 20 seconds to become steady.

use std::time::Duration;

use quorate_types::MonoTime;

use crate::shards::ReportedLoads;

/// The reports of two workers differ in age by up to a measurement and a heartbeat.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// If the sum of all loads changes by at most this much per `CHECK_INTERVAL`, the age of a report
/// cannot make a worker look uneven.
const MAX_CHANGE_PERCENT: u128 = 10;

/// The reported loads at the last moment at which their sum was steady.
#[derive(Debug, Default)]
pub(super) struct SteadyLoads {
    pub loads: ReportedLoads,
    /// Whether some workers have yet to report to this controller.
    pub is_awaiting: bool,
    /// The time of the last check, and the sum then.
    last_check: Option<(MonoTime, u128)>,
}

impl SteadyLoads {
    pub(super) fn update(&mut self, reported: &ReportedLoads, is_awaiting: bool, now: MonoTime) {
        // The first reports to a new controller raise the sum, but are no change of the traffic.
        let was_awaiting = std::mem::replace(&mut self.is_awaiting, is_awaiting);
        let last_check = self.last_check.filter(|_| !was_awaiting);
        if last_check.is_some_and(|(time, _)| now.since(time) < CHECK_INTERVAL) {
            return;
        }

        let sum = reported.sum();
        if last_check.is_none_or(|(_, last)| sum.abs_diff(last) * 100 <= last * MAX_CHANGE_PERCENT)
        {
            self.loads = reported.clone();
        }
        self.last_check = Some((now, sum));
    }
}
