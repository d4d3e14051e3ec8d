//! A breadth-first search over the short histories of one partition.
//!
//! Random histories rarely combine the three or four faults that break an election. This search
//! tries every sequence of [events](Event) up to a depth, after each of a few [openings]. It drives
//! the real controller without Raft, the real recovery of its metadata, and the real code of this
//! command. Only the brokers are [modelled](model).
//!
//! | Violation | What must hold instead |
//! |---|---|
//! | erasure | Without consent, no election erases an acknowledged entry that any disk still has, mounted or not. The [excuses](Excuse) are counted. |
//! | silence | A store's election that loses an entry raises its alarm. |
//! | understatement | The command never prints a smaller loss than it causes. |
//! | force | If all replicas return together, a forced election keeps what the automatic one keeps. |
//! | outage | When all replicas are back with their last disks intact, the partition has a leader, unless logs without watermarks have diverged or cannot be read. |
//! | hang | In a store, a node that hangs costs no more than a dead one. |
//! | removal | A move deletes a running, complete copy only if the minimum ISR of such copies remains. |
//!
//! Run the tests with `--nocapture` to see the numbers of states and of excuses.

mod checks;
mod cluster;
mod controller;
mod model;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use quorate::protocol::messages::DescribeOfflinePartitionsRequest;
use quorate::types::{DirectoryId, NodeId};

use self::checks::{Consent, Excuse, Findings};
use self::cluster::{Cluster, Event, Truth};
use self::controller::SavedController;
use self::model::{Disk, Fault, Kind, Node, Process};

/// The histories from whose ends the search begins.
fn openings() -> [Vec<Event>; 7] {
    use Event::{Append, CatchUp, Kill, Lag, MinIsr, Move, Start, Write};
    [
        vec![],
        // A follower lacks an acknowledged entry.
        vec![Lag(3), Write],
        // Then power has failed.
        vec![Lag(3), Write, Kill(vec![1, 2, 3])],
        // The leader has committed alone.
        vec![MinIsr(1), Lag(2), Lag(3), Write],
        // A dead leader has an entry that its successor has replaced.
        vec![Append, Kill(vec![1]), Write],
        // Only its snapshot still has that entry.
        vec![Append, Kill(vec![1]), Write, Start(vec![1]), CatchUp],
        // The partition has two replicas.
        vec![Move(Some(vec![1, 2])), Write],
    ]
}

#[derive(Clone)]
struct State {
    controller: Arc<SavedController>,
    truth: Truth,
    history: Vec<Event>,
}

impl State {
    fn events(&self) -> Vec<Event> {
        let truth = &self.truth;
        let [running, hung, down] =
            [Process::Running, Process::Hung, Process::Down].map(|process| truth.replicas(process));
        let mut events = Vec::new();

        // The controller elects the dead nodes in turn, so the order decides the last leader.
        let alive: Vec<i32> = running.iter().chain(&hung).copied().collect();
        events.extend(each_and_all(&alive).map(Event::Kill));
        events.extend(each_and_all(&running).map(Event::Stop));
        if alive.len() > 1 {
            events.push(Event::Kill(alive.iter().rev().copied().collect()));
        }

        events.extend(each_and_all(&down).map(Event::Start));
        events.extend(down.iter().copied().filter(|_| hung.is_empty()).map(Event::Hang));
        for fault in Fault::ALL {
            let mut hit = down.clone();
            hit.retain(|id| truth.node(*id).can_have(fault, truth.kind));
            events.extend(each_and_all(&hit).map(|nodes| Event::Fault(nodes, fault)));
        }

        events.extend((1..=3).filter(|count| *count != truth.min_isr).map(Event::MinIsr));
        if truth.partition.is_reassigning() {
            events.push(Event::Move(None));
        } else if !truth.has_moved {
            events.extend([vec![4, 2, 3], vec![1, 2, 4]].map(|target| Event::Move(Some(target))));
        }
        if !truth.has_recovered {
            events.extend([false, true].map(|loses_changes| Event::Recover { loses_changes }));
        }

        if let Some(leader) = truth.leader() {
            events.extend([Event::Append, Event::Write, Event::CatchUp]);
            let followers = truth.partition.isr.iter().map(|id| id.0).filter(|id| *id != leader);
            events.extend(followers.map(Event::Lag));
        } else if !running.is_empty() {
            events.extend([Event::Timeout, Event::Failover, Event::Request]);
            events.extend(running.iter().copied().map(Event::Elect));
            let is_registered = |id: &i32| self.controller.image.broker(NodeId(*id)).is_some();
            events.extend(down.iter().copied().filter(is_registered).map(Event::Unregister));
        }
        events
    }

    /// Whether the event can fail a check. Other events matter only if more events follow.
    fn is_checked(&self, event: &Event) -> bool {
        match event {
            Event::Kill(nodes) | Event::Stop(nodes) => {
                self.truth.replicas(Process::Running).iter().any(|id| !nodes.contains(id))
            }
            Event::Append | Event::Write | Event::Fault(..) | Event::Recover { .. } => false,
            _ => true,
        }
    }

    fn resume(&self) -> Cluster {
        Cluster::resume(&self.controller, self.truth.clone())
    }

    /// Equal for states that differ only in the numbers of their epochs and disks.
    fn fingerprint(&self) -> u64 {
        let Truth { nodes, partition, acknowledged, .. } = &self.truth;
        let logs =
            nodes.iter().flat_map(|node| [&node.disk.entries, &node.spare.entries, &node.snapshot]);
        let mut epochs: BTreeSet<i32> = logs.flatten().copied().collect();
        epochs
            .extend(acknowledged.iter().map(|(_, epoch)| epoch).chain([&partition.leader_epoch.0]));
        let rank = |epoch: &i32| epochs.range(..epoch).count();
        let ranks = |entries: &[i32]| Vec::from_iter(entries.iter().map(rank));

        let mut hasher = DefaultHasher::new();
        for (id, node) in (1..).map(NodeId).zip(nodes) {
            let broker = self.controller.image.broker(id);
            let is_current = |epoch: i64| broker.is_some_and(|broker| broker.epoch.0 == epoch);
            let named = partition.directory(id);
            let describe = |disk: &Disk| {
                let roles = [
                    named == Some(disk.id),
                    named == Some(disk.id.placeholder()),
                    broker.is_some_and(|broker| broker.directories.contains(&disk.id)),
                    node.started_on == disk.id,
                    node.last_disk == disk.id,
                    self.truth.forgotten_disks.contains(&disk.id),
                    disk.eligible_in == Some(partition.leader_epoch),
                    disk.is_damaged,
                    disk.has_fault,
                    disk.is_left_behind,
                ];
                let stop = disk.clean_stop.map(|(epoch, end)| (is_current(epoch), end));
                let trust = (self.truth.kind == Kind::Store).then_some(disk.trust as i8);
                (roles, ranks(&disk.entries), stop, trust)
            };

            let Node { process, disk, spare, snapshot, unnoticed, report, .. } = node;
            let report = report
                .as_ref()
                .map(|report| (ranks(&report.entries), is_current(report.broker_epoch)));
            let placeholder =
                named.map(|named| (named.is_placeholder(), named == DirectoryId::INCOMPLETE));
            (process, describe(disk), describe(spare), ranks(snapshot), report).hash(&mut hasher);
            (unnoticed.len(), placeholder, broker.is_some()).hash(&mut hasher);
            (partition.is_in_isr(id), partition.is_in_elr(id)).hash(&mut hasher);
        }

        let Truth { min_isr, has_timed_out, has_moved, has_recovered, has_failed_over, .. } =
            self.truth;
        (min_isr, has_timed_out, has_moved, has_recovered, has_failed_over).hash(&mut hasher);
        (&partition.replicas[..], &partition.adding[..], &partition.last_known_elr[..])
            .hash(&mut hasher);
        (partition.leader, partition.leader_recovery.to_wire(), rank(&partition.leader_epoch.0))
            .hash(&mut hasher);
        acknowledged.iter().for_each(|(offset, epoch)| (offset, rank(epoch)).hash(&mut hasher));
        hasher.finish()
    }
}

/// Each node alone, and then all of them together.
fn each_and_all(nodes: &[i32]) -> impl Iterator<Item = Vec<i32>> {
    nodes.iter().map(|id| vec![*id]).chain((nodes.len() > 1).then(|| nodes.to_vec()))
}

struct Search {
    first: SavedController,
    seen: BTreeSet<u64>,
    excuses: BTreeMap<Excuse, usize>,
    violations: Vec<String>,
}

impl Search {
    /// Returns the next state, unless it is known or violates a check.
    fn step(&mut self, from: &State, event: Event) -> Option<State> {
        let mut next = from.clone();
        next.history.push(event.clone());

        // The controller learns of a fault only at the next start.
        if let Event::Fault(nodes, fault) = &event {
            next.truth.apply_fault(nodes, *fault);
            return self.seen.insert(next.fingerprint()).then_some(next);
        }

        let mut cluster = from.resume();
        cluster.apply(&event, &self.first);
        next.controller = Arc::new(cluster.controller.save());
        next.truth = cluster.truth.clone();

        let mut findings = std::mem::take(&mut cluster.findings);
        self.compare_with_force(from, &event, &next, &mut findings);
        let is_new = findings.violations.is_empty() && self.seen.insert(next.fingerprint());
        if is_new && next.truth.leader().is_none() {
            self.check_offline_partition(cluster, &mut findings);
        }

        for excuse in BTreeSet::from_iter(findings.excuses) {
            *self.excuses.entry(excuse).or_default() += 1;
        }
        if let Some(violation) = findings.violations.first() {
            self.violations.push(format!("{:?}\n    {violation}", next.history));
            return None;
        }
        is_new.then_some(next)
    }

    fn check_offline_partition(&self, mut cluster: Cluster, findings: &mut Findings) {
        if cluster.truth.replicas(Process::Running).is_empty() {
            return;
        }
        cluster.truth.check_offline(findings);
        let page = cluster.controller.send(DescribeOfflinePartitionsRequest::default());
        cluster.truth.check_commands(page, findings);

        let hung = cluster.truth.replicas(Process::Hung);
        if cluster.truth.kind == Kind::Store && cluster.truth.has_timed_out && !hung.is_empty() {
            cluster.apply(&Event::Kill(hung), &self.first);
            cluster.apply(&Event::Timeout, &self.first);
            if cluster.truth.leader().is_some() {
                findings.violations.push("hang: the death of the node ends the wait".to_owned());
            }
        }
    }

    /// Repeats a start of all replicas with `unclean.leader.election.enable`. That election awaits
    /// the same reports as the automatic one, but no read of a stock broker.
    fn compare_with_force(
        &self,
        from: &State,
        event: &Event,
        next: &State,
        findings: &mut Findings,
    ) {
        let starts_all = *event == Event::Start(from.truth.replicas(Process::Down))
            && from.truth.replicas(Process::Running).is_empty();
        if !starts_all || next.truth.leader().is_none() || from.truth.kind.is_stock() {
            return;
        }

        let mut forced = from.resume();
        forced.consent = Consent::All;
        forced.set_config("unclean.leader.election.enable", "true");
        forced.apply(event, &self.first);
        if !forced.truth.acknowledged.is_superset(&next.truth.acknowledged) {
            let leaders = [&forced.truth, &next.truth].map(Truth::leader);
            findings
                .violations
                .push(format!("force: the forced and the automatic leader are {leaders:?}"));
        }
    }
}

fn search(kind: Kind, depth: usize) {
    let start = Cluster::new(kind);
    let first = start.controller.save();
    let open = |history: Vec<Event>| {
        let mut cluster = Cluster::resume(&first, start.truth.clone());
        history.iter().for_each(|event| cluster.apply(event, &first));
        State { controller: Arc::new(cluster.controller.save()), truth: cluster.truth, history }
    };
    let mut states = Vec::from(openings().map(open));

    let seen = states.iter().map(State::fingerprint).collect();
    let mut search = Search { first, seen, excuses: BTreeMap::new(), violations: Vec::new() };
    for level in 1..=depth {
        let mut next = Vec::new();
        for state in &states {
            let events = state.events().into_iter();
            let events = events.filter(|event| level < depth || state.is_checked(event));
            let found = events.filter_map(|event| search.step(state, event));
            next.extend(found.filter(|_| level < depth));
        }
        states = next;
    }

    let Search { seen, excuses, violations, .. } = search;
    println!("{kind:?}, depth {depth}: {} states, excused losses: {excuses:?}", seen.len());
    let shortest = violations[..violations.len().min(10)].join("\n");
    assert!(violations.is_empty(), "{} histories fail, first:\n{shortest}", violations.len());
}

/// The depth of each kind in CI, and in the long checks.
macro_rules! searches {
    ($($name:ident: $kind:ident, $depth:literal, $long_depth:literal;)*) => {$(
        mod $name {
            #[test]
            fn short_histories_lose_nothing_and_end_with_a_leader() {
                super::search(super::Kind::$kind, $depth);
            }

            #[test]
            #[ignore = "takes minutes, even with optimization"]
            fn longer_histories_lose_nothing_and_end_with_a_leader() {
                super::search(super::Kind::$kind, $long_depth);
            }
        }
    )*};
}

searches! {
    store: Store, 3, 4;
    synced_logs: Synced, 3, 4;
    cached_logs: Cached, 2, 4;
    stock_logs: Stock, 2, 4;
    unreadable_stock_logs: UnreadableStock, 2, 4;
}
