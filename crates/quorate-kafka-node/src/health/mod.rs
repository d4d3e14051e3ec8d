//! What is wrong with a cluster, in sentences. `quorate health`, the status page and the metrics
//! all use these functions, so they agree.
//!
//! | Function | reports | cost |
//! |---|---|---|
//! | [`quorum_problems`] | no leader, silent and lagging voters | the voters |
//! | [`storage_problems`] | a disk that hangs or is nearly full, lost files | none |
//! | [`slow_controller_problems`], [`attribute_to_slow_controllers`] | a slow disk or link, and its effects on workers | none |
//! | [`add_controller_problems`] | what controllers say about themselves, and where they disagree | the controllers |
//! | [`broker_problems`] | brokers that are fenced or shut down, workers that are ejected | the brokers |
//! | [`balancer_problems`], [`balancer_notes`] | plans that fail, a blocked repair; the pause, moves, drains, repairs, and what is left undone | the brokers |
//! | [`version_notes`] | mixed versions, and a level that can be finalized | the controllers and brokers |
//! | [`certificate_problems`] | certificates that expire, rejected stores | the certificates |
//! | [`PartitionHealth::scan`] | partitions that are offline or below their minimum ISR; shards that are not served or are stuck | the partitions |

mod balancer;
mod controllers;
mod durability;
mod messages;
mod partitions;
mod problem;
mod shards;
mod slow_controllers;
mod states;
mod store_settings;
#[cfg(test)]
mod tests;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_metadata::MetadataImage;
use quorate_node::certificates::{CertificateStatus, CertificateStore};
use quorate_node::io::LookupProblem;
use quorate_node::metrics::VoterMetrics;
pub use quorate_protocol::extensions::{
    HealthReport, HealthRequest, MetadataReport, ProblemData, VoterAddress,
};
use quorate_types::{NodeId, WallTime};

pub use self::balancer::{balancer_notes, balancer_problems};
pub use self::controllers::{SCRAM_BETWEEN_CONTROLLERS, add_controller_problems, storage_problems};
pub(crate) use self::controllers::{
    lost_log_problem, refused_brokers_problem, scram_problem, split_brain_problem,
    unknown_voters_problem, wrong_address_problem,
};
pub(crate) use self::durability::DurabilityScan;
pub(crate) use self::partitions::{MIN_INSYNC_REPLICAS, Outage, PartitionScan};
pub use self::partitions::{PartitionExample, PartitionHealth, PartitionList, default_min_isr};
pub(crate) use self::problem::format_count;
use self::problem::format_duration;
pub use self::problem::{Problem, ProblemKind};
pub(crate) use self::shards::ShardTimers;
pub use self::shards::{OverdueShards, ShardHealth};
pub use self::slow_controllers::{attribute_to_slow_controllers, slow_controller_problems};
pub(crate) use self::states::last_state_problems;
pub use self::versions::version_notes;

/// A certificate is a problem this long before it expires.
pub const CERTIFICATE_WARNING_PERIOD: Duration = Duration::from_secs(14 * 24 * 3600);

/// The largest number of brokers or partitions that are named for one kind of problem. The others
/// are counted.
pub const MAX_EXAMPLES: usize = 20;

/// The cause and the remedy for a controller whose requests get `CLUSTER_AUTHORIZATION_FAILED`. The
/// text contains no names.
pub const UNAUTHORIZED_HINT: &str = "its peers reject its principal; add the principal to super.users, or grant it ClusterAction on the cluster";

const FENCED_CAUSES: &str = "it has stopped, is starting, or does not reach the active controller";

/// A voter that lacks more records than this lags. One that keeps up lacks a few rounds of the
/// engine at most.
const MAX_VOTER_LAG: u64 = 50_000;

/// The problems of the quorum as one node sees it. Only the leader watches all voters.
pub fn quorum_problems(has_leader: bool, voters: &[VoterMetrics]) -> Vec<Problem> {
    let mut problems = Vec::new();
    if !has_leader {
        let summary = "The quorum has no leader, so no metadata can change";
        problems.push(Problem::new(ProblemKind::NoLeader, None, summary));
    }

    for voter in voters {
        let id = voter.id;
        if voter.is_silent {
            let silence = voter.since_contact.map_or("this whole epoch".into(), format_duration);
            let summary = format!("Voter {id} has been silent for {silence}");
            let address = voter.address.as_ref().filter(|_| voter.is_unreachable);
            problems.push(Problem {
                detail: address.map(|address| format!("its peers cannot reach {address}")),
                ..Problem::new(ProblemKind::SilentVoter, Some(id), summary)
            });
        } else if let Some(lag) = voter.lag.filter(|lag| *lag > MAX_VOTER_LAG) {
            let summary = format!("Voter {id} is {lag} records behind the leader");
            problems.push(Problem::new(ProblemKind::LaggingController, Some(id), summary));
        }
    }
    problems
}

/// The problem of a controller whose lookups of these hosts are slow or fail.
pub(crate) fn lookup_problem(
    node: NodeId,
    hosts: &BTreeMap<String, LookupProblem>,
) -> Option<Problem> {
    if hosts.is_empty() {
        return None;
    }

    let is_slow = hosts.values().all(|problem| *problem == LookupProblem::Slow);
    let summary = if is_slow {
        format!("Controller {node} has a slow name server")
    } else {
        format!("Controller {node} cannot look up all voters")
    };
    let details: Vec<_> = hosts.iter().map(|(host, problem)| problem.describe(host)).collect();
    Some(Problem {
        detail: Some(details.join("; ")),
        ..Problem::new(ProblemKind::DnsLookup, Some(node), summary)
    })
}

/// The registered brokers that cannot lead partitions, and the ejected workers. At most
/// [`MAX_EXAMPLES`] of each are named. A detail is text from a worker, and can name topics.
pub fn broker_problems(image: &MetadataImage) -> Vec<Problem> {
    // A worker that leaves still serves its shards. If they do not move, they are reported.
    let mut inactive = image.brokers().filter(|broker| {
        broker.fenced || (broker.in_controlled_shutdown && broker.holds_replicas())
    });

    let mut problems = Vec::new();
    for broker in inactive.by_ref().take(MAX_EXAMPLES) {
        let id = broker.id;
        let (kind, summary) = if let Some(worker) = &broker.worker {
            let remedy = if worker.is_ephemeral {
                "Unless it returns, it is unregistered after a minute".to_owned()
            } else {
                format!("If it is gone for good, run `quorate brokers unregister {id}`")
            };
            (ProblemKind::FencedBroker, format!("Worker {id} is fenced: {FENCED_CAUSES}. {remedy}"))
        } else if broker.fenced {
            (ProblemKind::FencedBroker, format!("Broker {id} is fenced: {FENCED_CAUSES}"))
        } else {
            (ProblemKind::StoppingBroker, format!("Broker {id} is in controlled shutdown"))
        };
        problems.push(Problem::new(kind, Some(id), summary));
    }

    let others = inactive.count();
    if others > 0 {
        let others = format_count(others, "more broker is", "more brokers are");
        let summary = format!("{others} fenced or in controlled shutdown");
        problems.push(Problem::new(ProblemKind::FencedBroker, None, summary));
    }

    problems.extend(shards::ejection_problems(image));
    problems
}

/// The node's own certificates that have expired, or expire within `warning_period`, and stores
/// that it rejects.
///
/// Authorities are left out: an old authority stays in the trust store during a rotation, and peers
/// do not check its expiry.
pub fn certificate_problems(
    node: NodeId,
    certificates: &CertificateStatus,
    now: WallTime,
    warning_period: Duration,
) -> Vec<Problem> {
    // Several listeners and the outbound connections often share one certificate.
    let own =
        certificates.loaded.iter().filter(|certificate| certificate.store == CertificateStore::Key);
    let distinct: BTreeSet<_> = own
        .map(|certificate| (certificate.expires, &certificate.subject, &certificate.serial))
        .collect();

    let mut problems = Vec::new();
    for (expires, subject, serial) in distinct {
        let distance = Duration::from_millis(expires.0.abs_diff(now.0));
        let (kind, when) = if expires <= now {
            (ProblemKind::ExpiredCertificate, format!("expired {} ago", format_duration(distance)))
        } else if distance <= warning_period {
            (ProblemKind::ExpiringCertificate, format!("expires in {}", format_duration(distance)))
        } else {
            continue;
        };
        problems.push(Problem {
            detail: Some(format!("subject \"{subject}\", serial number {serial}")),
            ..Problem::new(kind, Some(node), format!("A certificate of controller {node} {when}"))
        });
    }

    if let Some(error) = &certificates.reload_error {
        let summary = format!(
            "Controller {node} rejects its changed key or trust stores, so a restart would fail or change its \
             certificate"
        );
        problems.push(Problem {
            detail: Some(error.clone()),
            ..Problem::new(ProblemKind::RejectedCertificates, Some(node), summary)
        });
    }
    problems
}
