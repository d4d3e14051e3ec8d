//! Keeps the addresses of a node's peers at hand, and reports slow and failed DNS lookups.
//!
//! A worker connects to a standby only when that standby becomes the leader. A slow lookup at that
//! moment would use up most of the worker's session, so all peers are looked up in advance.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_client::{LookupProblem, Resolver};
use quorate_node::io::NodeInput;

use crate::connection::ConnectionContext;

/// The time between two lookups of a host. Kubernetes and the JVM cache an address for as long.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// The same after a slow or failed lookup, so that a repair shows soon.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How often the results are read. Connections start lookups too.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Looks up the hosts at intervals, and reports each change of their problems, until the future is
/// dropped.
pub(crate) async fn monitor_hosts(context: ConnectionContext, hosts: BTreeSet<String>) {
    let resolver = Resolver::global();
    let mut reported = None;
    loop {
        let mut problems = BTreeMap::new();
        for host in &hosts {
            let problem = resolver.problem(host);
            resolver.prefetch(host, problem.map_or(REFRESH_INTERVAL, |_| RETRY_INTERVAL));
            problems.extend(problem.map(|problem| (host.clone(), problem)));
        }

        if reported.as_ref() != Some(&problems) {
            for (host, problem) in &problems {
                warn_of_lookup(&context, host, *problem);
            }
            reported = Some(problems.clone());
            context.inbox.send_input(NodeInput::LookupProblems { problems });
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Logs the problem of a lookup, at most once a minute.
pub(crate) fn warn_of_lookup(context: &ConnectionContext, host: &str, problem: LookupProblem) {
    let advice = match problem {
        LookupProblem::UnknownHost => "the host may be stopped, or its name may be wrong",
        _ => "check the name servers; this node uses the last known address, if there is one",
    };
    context.warn_at_intervals(problem.describe(host), &advice);
}
