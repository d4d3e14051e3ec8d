//! Tells the operator why a node makes no progress.
//!
//! Raft retries silently, because most failures pass within a second. A wrong address, a wrong
//! cluster id, a duplicate node id and a lost majority do not pass, so the driver reports them.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_raft::{Raft, WrongAddress};
use quorate_types::MonoTime;

/// A problem is reported after this time, which is longer than an election.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// The interval of further warnings, while the problem lasts.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// The failures of one node, and its rate limit.
#[derive(Default)]
pub struct Warnings {
    /// Why the latest request to each address has failed.
    failures: BTreeMap<String, String>,
    problem_since: Option<MonoTime>,
    /// When each kind of warning was last logged.
    last_logged: BTreeMap<&'static str, MonoTime>,
}

impl Warnings {
    /// Logs a warning, unless one of the same kind is recent.
    pub fn warn(&mut self, now: MonoTime, kind: &'static str, details: &str) {
        if self.last_logged.get(kind).is_none_or(|at| now.since(*at) >= WARNING_INTERVAL) {
            self.last_logged.insert(kind, now);
            tracing::warn!("{kind}: {details}");
        }
    }

    /// Records how a request of Raft has ended.
    pub fn on_call_ended(&mut self, address: String, error: Option<&anyhow::Error>) {
        match error {
            Some(error) => self.failures.insert(address, format!("{error:#}")),
            None => self.failures.remove(&address),
        };
    }

    /// Warns if Raft has had a problem for a while. Its retries wake the loop often enough.
    pub fn check<P>(&mut self, now: MonoTime, raft: &Raft<P>, is_controller: bool) {
        let Some((kind, details)) = self.find_problem(raft, is_controller) else {
            self.failures.clear();
            self.problem_since = None;
            return;
        };

        if now.since(*self.problem_since.get_or_insert(now)) >= GRACE_PERIOD {
            self.warn(now, kind, &details);
        }
    }

    fn find_problem<P>(
        &self,
        raft: &Raft<P>,
        is_controller: bool,
    ) -> Option<(&'static str, String)> {
        if let Some(conflict) = raft.identity_conflict() {
            return Some(("a duplicate id", conflict.to_string()));
        }
        // Such a broker could not fetch any more once that controller leads.
        if !is_controller && raft.voters().contains_id(raft.id()) {
            let details = format!("a controller has the id {}; give this node another", raft.id());
            return Some(("a duplicate id", details));
        }

        if let Some(WrongAddress { voter, advertised, .. }) = raft.wrong_addresses().first() {
            let details = format!("voter {voter} is not at {advertised}; check its --address");
            return Some(("a wrong address", details));
        }

        if !raft.has_live_leader() {
            let mut details =
                "check that a majority of the voters runs, and check --bootstrap and --cluster-id"
                    .to_owned();
            for (address, reason) in &self.failures {
                details += &format!("; {address}: {reason}");
            }
            return Some(("no leader", details));
        }

        let advice = "unless this node still copies the log, the leader cannot reach its --address";
        raft.is_joining().then(|| ("not a voter yet", advice.to_owned()))
    }
}
