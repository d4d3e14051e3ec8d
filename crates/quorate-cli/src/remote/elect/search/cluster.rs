//! The events of a history, as the requests that brokers and operators send.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate::metadata::{Features, Partition, PartitionId};
use quorate::protocol::extensions::{
    DirectoryGeneration, EpochEndData, Extension, LogReport, LogReports, StoreReport,
};
use quorate::protocol::messages::*;
use quorate::types::{DirectoryId, ErrorCode, LeaderEpoch, NodeId, TopicId, Uuid};
use quorate_controller::ControllerTask;
use quorate_metadata::__private::watermarks::{self, LogTrust};

use super::checks::{Consent, Findings};
use super::controller::{CLUSTER_ID, Controller, SavedController};
use super::model::{Disk, Entry, Fault, Kind, Node, Process, Report, describe_log};

pub const TOPIC: &str = "t";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The leader appends an entry that no follower receives.
    Append,
    /// The leader appends an entry, and the ISR copies it.
    Write,
    /// A follower leaves the ISR, and receives nothing more.
    Lag(i32),
    /// The running followers copy the leader's log, and join the ISR.
    CatchUp,
    /// These nodes die together, and are fenced in this order.
    Kill(Vec<i32>),
    Stop(Vec<i32>),
    /// These nodes all register, and then finish their starts in this order.
    Start(Vec<i32>),
    Hang(i32),
    Fault(Vec<i32>, Fault),
    /// A reassignment, or with `None` its cancellation.
    Move(Option<Vec<i32>>),
    MinIsr(usize),
    Failover,
    /// Power fails, and the controllers are recovered from the logs of all brokers. Those may lack
    /// all changes of the history.
    Recover {
        loses_changes: bool,
    },
    Timeout,
    Unregister(i32),
    /// Kafka's request for an unclean election.
    Request,
    /// The request that `quorate topics elect --execute` sends.
    Elect(i32),
}

/// All that is true of a cluster, whether or not the controller knows it.
#[derive(Debug, Clone)]
pub struct Truth {
    pub kind: Kind,
    /// The nodes 1 to 4.
    pub nodes: Vec<Node>,
    pub acknowledged: BTreeSet<Entry>,
    pub min_isr: usize,
    /// The partition after the last request.
    pub partition: Partition,
    /// Whether the timeout has passed since the last start of a node.
    pub has_timed_out: bool,
    pub has_moved: bool,
    pub has_recovered: bool,
    /// The disks that only the lost changes of a recovery have named.
    pub forgotten_disks: Vec<DirectoryId>,
    /// Whether the controller has begun its work in this outage.
    pub has_failed_over: bool,
    disk_count: u8,
}

impl Truth {
    pub fn node(&self, id: i32) -> &Node {
        &self.nodes[id as usize - 1]
    }

    fn node_mut(&mut self, id: i32) -> &mut Node {
        &mut self.nodes[id as usize - 1]
    }

    /// The replicas whose processes are in this state.
    pub fn replicas(&self, process: Process) -> Vec<i32> {
        let is_replica = |id: &i32| self.partition.has_replica(NodeId(*id));
        (1..=4).filter(is_replica).filter(|id| self.node(*id).process == process).collect()
    }

    pub fn leader(&self) -> Option<i32> {
        self.partition.leader.map(|leader| leader.0)
    }
}

pub struct Cluster {
    pub controller: Controller,
    pub truth: Truth,
    pub findings: Findings,
    /// The losses that the current event accepts.
    pub consent: Consent,
}

impl Cluster {
    /// A partition on the nodes 1 to 3 with a minimum ISR of 2. Each replica has two acknowledged
    /// entries, and an earlier disk and a snapshot with the first of them.
    pub fn new(kind: Kind) -> Cluster {
        let node = |id: u8| {
            let count = if id < 4 { 2 } else { 0 };
            let disk = |number, count| Disk {
                entries: vec![0; count],
                trust: LogTrust::Crashed,
                ..Disk::new(number)
            };
            Node {
                process: Process::Down,
                disk: disk(id, count),
                spare: Disk { is_left_behind: true, ..disk(4 + id, count / 2) },
                snapshot: Vec::new(),
                started_on: Disk::new(id).id,
                last_disk: Disk::new(id).id,
                unnoticed: Vec::new(),
                report: None,
                is_unregistered: false,
            }
        };
        let truth = Truth {
            kind,
            nodes: (1..=4).map(node).collect(),
            acknowledged: BTreeSet::from([(0, 0), (1, 0)]),
            min_isr: 2,
            partition: Partition::default(),
            has_timed_out: false,
            has_moved: false,
            has_recovered: false,
            forgotten_disks: Vec::new(),
            has_failed_over: false,
            disk_count: 8,
        };
        let mut cluster = Cluster::resume(&SavedController::empty(), truth);
        cluster.start(&[1, 2, 3, 4]);
        cluster.truth.nodes.iter_mut().for_each(|node| node.snapshot.truncate(1));

        let assignment = create_topics::CreatableReplicaAssignment {
            broker_ids: vec![1, 2, 3],
            ..Default::default()
        };
        let topic = create_topics::CreatableTopic {
            name: TOPIC.into(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: vec![assignment],
            ..Default::default()
        };
        let _: CreateTopicsResponse =
            cluster.send(CreateTopicsRequest { topics: vec![topic], ..Default::default() });
        cluster.set_config("min.insync.replicas", "2");
        cluster
    }

    pub fn resume(controller: &SavedController, truth: Truth) -> Cluster {
        let controller = Controller::resume(controller);
        Cluster { controller, truth, findings: Findings::default(), consent: Consent::None }
    }

    /// `first` is the controller at the beginning of the history.
    pub fn apply(&mut self, event: &Event, first: &SavedController) {
        match event {
            Event::Append => self.append(),
            Event::Write => {
                self.append();
                self.replicate(&Vec::from_iter(self.truth.partition.isr.iter().map(|id| id.0)));
            }
            Event::Lag(follower) => {
                let isr = self.truth.partition.isr.iter().map(|id| id.0);
                self.alter_isr(&Vec::from_iter(isr.filter(|id| id != follower)));
            }
            Event::CatchUp => {
                let running = self.truth.replicas(Process::Running);
                self.replicate(&running);
                self.alter_isr(&running);
                self.commit();
            }
            Event::Kill(nodes) => self.end_processes(nodes, false),
            Event::Stop(nodes) => self.end_processes(nodes, true),
            Event::Start(nodes) => self.start(nodes),
            Event::Hang(id) => self.register(*id),
            Event::Fault(nodes, fault) => self.truth.apply_fault(nodes, *fault),
            Event::Move(target) => self.reassign(target.clone()),
            Event::MinIsr(count) => {
                self.truth.min_isr = *count;
                self.set_config("min.insync.replicas", &count.to_string());
            }
            Event::Failover => {
                let mut saved = self.controller.save();
                saved.managers = None;
                self.replace_controller(&saved);
            }
            Event::Recover { loses_changes } => self.recover(loses_changes.then_some(first)),
            Event::Timeout => self.wait_for_timeout(),
            Event::Unregister(id) => {
                self.truth.node_mut(*id).is_unregistered = true;
                let request = UnregisterBrokerRequest { broker_id: *id, ..Default::default() };
                let _: UnregisterBrokerResponse = self.send(request);
            }
            Event::Request => {
                self.consent = Consent::All;
                let request = ElectLeadersRequest {
                    election_type: 1,
                    topic_partitions: None,
                    ..Default::default()
                };
                let _: ElectLeadersResponse = self.send(request);
            }
            Event::Elect(id) => self.elect(*id),
        }
        self.settle();
    }

    pub fn set_config(&mut self, name: &str, value: &str) {
        let config = incremental_alter_configs::AlterableConfig {
            name: name.into(),
            value: Some(value.into()),
            ..Default::default()
        };
        let resource = incremental_alter_configs::AlterConfigsResource {
            resource_type: 2,
            resource_name: TOPIC.into(),
            configs: vec![config],
            ..Default::default()
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        let response: IncrementalAlterConfigsResponse = self.send(request);
        assert_eq!(response.responses[0].error_code, ErrorCode::None);
    }

    /// Lets the controller learn the logs of the running replicas, and hold its election.
    pub fn settle(&mut self) {
        if self.truth.kind == Kind::Store {
            self.truth.mend();
        }
        if self.truth.leader().is_some() {
            return;
        }

        if self.truth.kind.is_stock() {
            self.serve_reads();
        } else {
            for id in self.truth.replicas(Process::Running) {
                if self.truth.node(id).report != Some(self.report_of(id)) {
                    self.heartbeat(id, Process::Running);
                }
            }
        }
        self.controller.run_task(ControllerTask::ElectMissingLeaders);
        self.observe();
    }

    fn serve_reads(&mut self) {
        // The first read from each broker may only be a probe.
        for _ in 0..3 {
            for read in self.controller.run_task(ControllerTask::ReadLogs) {
                let id = read.broker.0;
                let log = describe_log(self.truth.node(id).disk.readable());
                let is_readable = self.truth.kind == Kind::Stock;
                if is_readable && !read.is_probe {
                    self.truth.node_mut(id).report = Some(self.report_of(id));
                }
                let logs = is_readable.then(|| vec![Ok(log); read.logs.len()]);
                read.result.set(logs.ok_or_else(|| "no login".to_owned().into())).unwrap();
            }
        }
    }

    fn send<R>(&mut self, request: impl Into<Request>) -> R
    where
        R: TryFrom<Response, Error = ApiKey>,
    {
        let response = self.controller.send(request);
        self.observe();
        response
    }

    /// Checks a change of the partition, and lets the nodes act on it.
    fn observe(&mut self) {
        let Some(partition) = self.controller.image().topics().partition(self.id()) else {
            return;
        };
        let before = std::mem::replace(&mut self.truth.partition, partition.clone());
        if before.leader_epoch != partition.leader_epoch {
            self.truth.nodes.iter_mut().for_each(|node| node.report = None);
            self.truth.has_failed_over = false;
        }

        // A leader that is dead already erases nothing.
        let leader = self.truth.leader();
        let leader = leader.filter(|id| self.truth.node(*id).process == Process::Running);
        if let Some(leader) = leader.filter(|_| before.leader != partition.leader) {
            self.truth.check_election(leader, &self.consent, &mut self.findings);
            self.truth.begin_leadership(leader);
        }

        // A removed replica deletes its log, at the latest when its node returns.
        let removed = before.replicas.iter().filter(|id| !partition.has_replica(**id));
        let removed: Vec<i32> = removed.map(|id| id.0).collect();
        if !removed.is_empty() && !partition.has_unknown_isr() {
            self.truth.check_removal(&removed, &mut self.findings);
            removed.iter().for_each(|id| self.truth.delete_replica(*id));
        }
        if leader.is_some() {
            self.truth.follow_leader();
        }
    }

    fn id(&self) -> PartitionId {
        let topic = self.controller.image().topics().by_name(TOPIC);
        PartitionId::new(topic.map_or(TopicId(Uuid::default()), |topic| topic.id()), 0)
    }

    fn broker_epoch(&self, id: i32) -> i64 {
        self.controller.image().broker(NodeId(id)).map_or(-1, |broker| broker.epoch.0)
    }

    fn append(&mut self) {
        let (leader, epoch) = (self.truth.leader().unwrap(), self.truth.partition.leader_epoch);
        self.truth.node_mut(leader).disk.entries.push(epoch.0);
    }

    fn replicate(&mut self, followers: &[i32]) {
        let entries = self.truth.node(self.truth.leader().unwrap()).disk.entries.clone();
        for id in followers {
            let disk = &mut self.truth.node_mut(*id).disk;
            (disk.entries, disk.is_damaged) = (entries.clone(), false);
        }
        self.commit();
    }

    fn commit(&mut self) {
        let Truth { partition, min_isr, kind, .. } = &self.truth;
        let entries = &self.truth.node(self.truth.leader().unwrap()).disk.entries;
        let is_copied =
            partition.isr.iter().all(|id| self.truth.node(id.0).disk.entries == *entries);

        // A store commits an entry only together with one of the current epoch.
        let may_commit = *kind != Kind::Store || entries.last() == Some(&partition.leader_epoch.0);
        if is_copied && may_commit && partition.isr.len() >= partition.replicas.len().min(*min_isr)
        {
            let entries = entries.clone();
            self.truth.acknowledged.extend(entries.into_iter().enumerate());
        }
    }

    fn alter_isr(&mut self, isr: &[i32]) {
        let member = |id: &i32| alter_partition::BrokerState {
            broker_id: *id,
            broker_epoch: self.broker_epoch(*id),
            ..Default::default()
        };
        let partition = alter_partition::RequestPartitionData {
            leader_epoch: self.truth.partition.leader_epoch.0,
            partition_epoch: self.truth.partition.partition_epoch.0,
            new_isr_with_epochs: isr.iter().map(member).collect(),
            ..Default::default()
        };
        let topic = alter_partition::RequestTopicData {
            topic_id: self.id().topic.0,
            partitions: vec![partition],
            ..Default::default()
        };
        let broker_id = self.truth.leader().unwrap();
        let response: AlterPartitionResponse = self.send(AlterPartitionRequest {
            broker_id,
            broker_epoch: self.broker_epoch(broker_id),
            topics: vec![topic],
            ..Default::default()
        });
        let error = response.topics[0].partitions[0].error_code;
        assert!([ErrorCode::None, ErrorCode::NewLeaderElected].contains(&error), "{error}");
    }

    fn end_processes(&mut self, nodes: &[i32], is_clean: bool) {
        for &id in nodes {
            let broker_epoch = self.broker_epoch(id);
            let Node { process, disk, .. } = self.truth.node_mut(id);
            if is_clean {
                disk.clean_stop = Some((broker_epoch, disk.entries.len()));
            } else if *process == Process::Running && disk.trust == LogTrust::Intact {
                disk.trust = LogTrust::Crashed;
            }
            *process = Process::Down;
        }
        nodes.iter().for_each(|id| self.report_death(*id));
    }

    /// Has the effect of a session that expires.
    fn report_death(&mut self, id: i32) {
        if let Some(broker) = self.controller.image().broker(NodeId(id)) {
            if !broker.fenced {
                self.heartbeat(id, Process::Hung);
            }
            self.heartbeat(id, Process::Down);
        }
    }

    fn start(&mut self, nodes: &[i32]) {
        self.truth.has_timed_out = false;
        nodes.iter().for_each(|id| self.register(*id));

        for &id in nodes {
            let node = self.truth.node_mut(id);
            node.process = Process::Running;
            node.snapshot = node.disk.readable().to_vec();
            node.started_on = node.disk.id;
            let closed_end = node.disk.clean_stop.take().map_or(0, |(_, end)| end);

            self.report_directory(id, closed_end);
            self.heartbeat(id, Process::Running);
        }
    }

    fn register(&mut self, id: i32) {
        let feature = |(name, levels): (&str, _)| broker_registration::Feature::new(name, levels);
        let supported = Features::supported();
        let supported = supported.iter().map(|(name, levels)| (&**name, *levels));
        let of_store =
            (self.truth.kind == Kind::Store).then_some((watermarks::FEATURE, watermarks::LEVELS));
        let listener = broker_registration::Listener {
            name: "PLAINTEXT".into(),
            host: "localhost".into(),
            port: 9092,
            ..Default::default()
        };

        let disk = &self.truth.node(id).disk;
        let incarnation = u128::MAX - self.controller.end().0 as u128;
        let request = BrokerRegistrationRequest {
            broker_id: id,
            cluster_id: CLUSTER_ID.into(),
            incarnation_id: Uuid::from_bytes(incarnation.to_be_bytes()),
            listeners: Vec::from_iter(self.truth.kind.is_stock().then_some(listener)),
            features: supported.chain(of_store).map(feature).collect(),
            log_dirs: vec![disk.id.0],
            previous_broker_epoch: disk.clean_stop.map_or(-1, |(epoch, _)| epoch),
            ..Default::default()
        };
        self.controller.end_session(NodeId(id));
        let response: BrokerRegistrationResponse = self.send(request);
        assert_eq!(response.error_code, ErrorCode::None);

        let node = self.truth.node_mut(id);
        (node.process, node.is_unregistered) = (Process::Hung, false);
        self.heartbeat(id, Process::Hung);
    }

    /// Tells the controller of a new disk, or of entries that an eligible replica has lost.
    fn report_directory(&mut self, id: i32, closed_end: usize) {
        let (partition, kind) = (self.truth.partition.clone(), self.truth.kind);
        let Some(named) = partition.directory(NodeId(id)) else { return };
        let is_in_elr = partition.is_in_elr(NodeId(id));

        let disk = &mut self.truth.node_mut(id).disk;
        if disk.is_damaged && is_in_elr && partition.leader.is_none() {
            disk.eligible_in = Some(partition.leader_epoch);
        }
        if disk.is_damaged && disk.trust == LogTrust::Intact {
            disk.trust = LogTrust::Crashed;
        }
        let has_lost_entries = match kind {
            Kind::Store => disk.is_damaged || disk.trust == LogTrust::Suspect,
            _ => disk.entries.len() < closed_end,
        };

        let actual = disk.id;
        if has_lost_entries && is_in_elr && named == actual {
            self.assign(id, DirectoryId::INCOMPLETE);
        }
        if self.truth.partition.directory(NodeId(id)) != Some(actual) {
            self.assign(id, actual);
        }
    }

    fn assign(&mut self, broker_id: i32, directory: DirectoryId) {
        let topic = assign_replicas_to_dirs::RequestTopicData {
            topic_id: self.id().topic.0,
            partitions: vec![Default::default()],
            ..Default::default()
        };
        let directory = assign_replicas_to_dirs::RequestDirectoryData {
            id: directory.0,
            topics: vec![topic],
            ..Default::default()
        };
        let response: AssignReplicasToDirsResponse = self.send(AssignReplicasToDirsRequest {
            broker_id,
            broker_epoch: self.broker_epoch(broker_id),
            directories: vec![directory],
            ..Default::default()
        });
        assert_eq!(response.error_code, ErrorCode::None);
    }

    fn report_of(&self, id: i32) -> Report {
        let disk = &self.truth.node(id).disk;
        Report {
            entries: disk.readable().to_vec(),
            trust: if disk.is_damaged { LogTrust::Mending } else { disk.trust },
            broker_epoch: self.broker_epoch(id),
        }
    }

    /// Sends the heartbeat of a process in this state.
    fn heartbeat(&mut self, id: i32, process: Process) {
        let mut request = BrokerHeartbeatRequest {
            broker_id: id,
            broker_epoch: self.broker_epoch(id),
            current_metadata_offset: self.controller.end().0 - 1,
            want_fence: process != Process::Running,
            want_shut_down: process == Process::Down,
            ..Default::default()
        };

        let Truth { kind, ref partition, .. } = self.truth;
        let is_needed = partition.leader.is_none() && partition.has_replica(NodeId(id));
        if !kind.is_stock() {
            let report = (is_needed && process == Process::Running).then(|| self.log_report(id));
            let reports = LogReports { reports: Vec::from_iter(report), ..Default::default() };
            reports.add_to(&mut request.unknown_tags);
        }
        if kind == Kind::Store && process == Process::Running {
            let directory_id = self.truth.node(id).disk.id.0;
            let stored = DirectoryGeneration { directory_id, generation: 1, ..Default::default() };
            let report = StoreReport { generations: vec![stored], ..Default::default() };
            report.add_to(&mut request.unknown_tags);
        }

        let response: BrokerHeartbeatResponse = self.send(request);
        assert_eq!(response.error_code, ErrorCode::None);
        assert_eq!(response.is_fenced, process != Process::Running);
    }

    fn log_report(&mut self, id: i32) -> LogReport {
        let report = self.report_of(id);
        self.truth.node_mut(id).report = Some(report.clone());

        let to_wire = |(epoch, end): (LeaderEpoch, quorate::types::Offset)| EpochEndData {
            epoch: epoch.0,
            end: end.0,
            ..Default::default()
        };
        let (kind, leader_epoch) = (self.truth.kind, self.truth.partition.leader_epoch);
        let is_store = kind == Kind::Store;
        LogReport {
            topic_id: self.id().topic.0,
            leader_epoch: leader_epoch.0,
            epochs: Some(describe_log(&report.entries).ends.into_iter().map(to_wire).collect()),
            is_durable: kind.syncs() && !(is_store && report.trust.is_suspect()),
            trust: if is_store { report.trust as i8 } else { 0 },
            committed_end: if report.trust == LogTrust::Mending { 2 } else { 0 },
            was_in_elr: self.truth.node(id).disk.eligible_in == Some(leader_epoch),
            ..Default::default()
        }
    }

    fn reassign(&mut self, replicas: Option<Vec<i32>>) {
        use alter_partition_reassignments::{ReassignablePartition, ReassignableTopic};

        self.truth.has_moved = true;
        let partitions = vec![ReassignablePartition { replicas, ..Default::default() }];
        let topic = ReassignableTopic { name: TOPIC.into(), partitions, ..Default::default() };
        let _: AlterPartitionReassignmentsResponse = self
            .send(AlterPartitionReassignmentsRequest { topics: vec![topic], ..Default::default() });
    }

    fn replace_controller(&mut self, saved: &SavedController) {
        self.controller = Controller::resume(saved);
        self.observe();
        self.truth.has_timed_out = false;
        self.truth.has_failed_over = true;
        for id in 1..=4 {
            self.truth.node_mut(id).report = None;
            match self.truth.node(id).process {
                Process::Down => self.report_death(id),
                process => self.heartbeat(id, process),
            }
        }
    }

    fn recover(&mut self, earlier: Option<&SavedController>) {
        let source = earlier.cloned().unwrap_or_else(|| self.controller.save());
        let recovered = source.recover(self.controller.now);

        let partition = recovered.image.topics().partition(self.id()).unwrap();
        for (id, node) in (1..).zip(&mut self.truth.nodes) {
            if node.process == Process::Running && node.disk.trust == LogTrust::Intact {
                node.disk.trust = LogTrust::Crashed;
            }
            node.process = Process::Down;

            let named = partition.directory(NodeId(id));
            if earlier.is_some() && named != Some(node.last_disk) {
                self.truth.forgotten_disks.push(node.last_disk);
                node.last_disk = named.unwrap_or(node.last_disk);
            }
        }
        if earlier.is_some() {
            self.truth.min_isr = 2;
        }

        self.truth.has_recovered = true;
        self.truth.partition = partition;
        self.replace_controller(&recovered);
    }

    /// A node that hangs is restarted every 21 seconds.
    pub fn wait_for_timeout(&mut self) {
        for _ in 0..3 {
            for id in self.truth.replicas(Process::Hung) {
                self.report_death(id);
                self.register(id);
            }
            self.controller.now = self.controller.now + Duration::from_secs(21);
        }
        self.truth.has_timed_out = true;
    }

    fn elect(&mut self, broker_id: i32) {
        self.consent = Consent::All;
        let election = elect_replicas::ReplicaElection {
            topic_id: self.id().topic.0,
            leader_epoch: self.truth.partition.leader_epoch.0,
            broker_id,
            broker_epoch: self.broker_epoch(broker_id),
            ..Default::default()
        };
        let response: ElectReplicasResponse =
            self.send(ElectReplicasRequest { elections: vec![election], ..Default::default() });
        assert_eq!(response.results[0].error_code, ErrorCode::None);
    }
}

impl Truth {
    pub fn apply_fault(&mut self, nodes: &[i32], fault: Fault) {
        for id in nodes {
            self.disk_count += 1;
            let (kind, number) = (self.kind, self.disk_count);
            self.node_mut(*id).apply(fault, kind, number);
        }
    }

    /// Running replicas copy a damaged entry from each other.
    fn mend(&mut self) {
        let running = self.replicas(Process::Running);
        for &id in &running {
            let Some(&epoch) = self.node(id).disk.entries.first() else { continue };
            let has_copy = running.iter().any(|other| self.node(*other).disk.has((0, epoch)));
            self.node_mut(id).disk.is_damaged &= !has_copy;
        }
    }

    /// What the new leader lacks is lost from now on.
    fn begin_leadership(&mut self, leader: i32) {
        let disk = &mut self.node_mut(leader).disk;
        disk.entries = disk.readable().to_vec();
        disk.is_damaged = false;

        let disk = disk.clone();
        self.acknowledged.retain(|entry| disk.has(*entry));
        self.has_timed_out = false;
    }

    fn follow_leader(&mut self) {
        for (id, node) in (1..).zip(&mut self.nodes) {
            node.last_disk = node.started_on;
            for disk in [&mut node.disk, &mut node.spare] {
                disk.is_left_behind = disk.id != node.started_on;
            }

            if self.partition.is_in_isr(NodeId(id)) && node.process == Process::Running {
                node.disk.trust = LogTrust::Intact;
                node.disk.has_fault = false;
                node.unnoticed.clear();
            }
        }
    }

    fn delete_replica(&mut self, id: i32) {
        let disk = &mut self.node_mut(id).disk;
        *disk = Disk { id: disk.id, has_fault: true, ..Disk::new(0) };
    }
}
