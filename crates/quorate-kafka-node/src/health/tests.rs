//! Tests of the problems of images and certificates.

mod shards;

use quorate_controller::__private::{OwnerCandidates, SuccessorSearch, WorkerRank};
use quorate_engine::ReplicatedState;
use quorate_metadata::{ConfigKind, MetadataStateMachine, MetadataVersion};
use quorate_node::certificates::LoadedCertificate;
use quorate_protocol::records::{
    ConfigRecord, MetadataRecord, PartitionRecord, RegisterBrokerRecord, TopicRecord,
};
use quorate_types::{Offset, Uuid};

use super::*;

/// An image with the active brokers 1 to 3.
struct Image(MetadataImage);

impl Image {
    fn new() -> Image {
        let mut image = Image(MetadataImage::default());
        (1..=3).for_each(|id| image.register_broker(id, false));
        image
    }

    fn apply(&mut self, record: impl Into<MetadataRecord>) {
        let record = MetadataVersion::LATEST.versioned(record);
        MetadataStateMachine::apply(&mut self.0, &record, Offset(0)).unwrap();
    }

    fn register_broker(&mut self, broker_id: i32, fenced: bool) {
        self.apply(RegisterBrokerRecord { broker_id, fenced, ..Default::default() });
    }

    /// The first member of the ISR leads.
    fn add_topic(&mut self, name: &str, partitions: i32, replicas: &[i32], isr: &[i32]) {
        let topic_id = Uuid::from_bytes([self.0.topics().len() as u8 + 7; 16]);
        self.apply(TopicRecord { name: name.into(), topic_id, ..Default::default() });
        for partition_id in 0..partitions {
            self.apply(PartitionRecord {
                topic_id,
                partition_id,
                replicas: replicas.to_vec(),
                isr: isr.to_vec(),
                leader: isr.first().copied().unwrap_or(-1),
                leader_epoch: 0,
                partition_epoch: 0,
                ..Default::default()
            });
        }
    }

    fn set_min_isr(&mut self, kind: ConfigKind, name: &str, value: usize) {
        self.apply(ConfigRecord {
            resource_type: kind.0,
            resource_name: name.into(),
            name: MIN_INSYNC_REPLICAS.into(),
            value: Some(value.to_string()),
            ..Default::default()
        });
    }

    fn outage(&self, without: NodeId, live: &[NodeId], ignores_non_redundant: bool) -> Outage {
        let candidates =
            OwnerCandidates::new(&self.0, |id| live.contains(&id).then_some(WorkerRank::Trusted));
        Outage {
            live_brokers: live.iter().copied().collect(),
            stops_worker: self.0.is_worker(without),
            successors: SuccessorSearch::new(candidates.without(without), Default::default()),
            ignores_non_redundant,
        }
    }

    /// The kind of the problem of the partitions without broker 1.
    fn problem_without_first(&self, ignores_non_redundant: bool) -> Option<ProblemKind> {
        let outage = self.outage(NodeId(1), &[NodeId(2), NodeId(3)], ignores_non_redundant);
        let mut scan =
            PartitionScan::new(self.0.clone(), 1, OverdueShards::default(), Some(outage));
        assert!(scan.run_step(usize::MAX));
        scan.health.problems_without(NodeId(1)).first().map(|problem| problem.kind)
    }
}

const OFFLINE: Option<ProblemKind> = Some(ProblemKind::OfflinePartitions);
const UNDER: Option<ProblemKind> = Some(ProblemKind::UnderReplicatedPartitions);
const BELOW: Option<ProblemKind> = Some(ProblemKind::PartitionsBelowMinIsr);

#[test]
fn partitions_are_judged_as_they_are_and_without_a_broker() {
    // Replicas, ISR, min.insync.replicas; the problem now, without broker 1, and if non-redundant
    // ones are ignored.
    let table: [(&[i32], &[i32], usize, _); 12] = [
        (&[1, 2, 3], &[1, 2, 3], 2, [None, None, None]),
        (&[1, 2, 3], &[1, 2], 2, [UNDER, BELOW, BELOW]),
        (&[1, 2, 3], &[2, 3], 2, [UNDER, None, None]),
        (&[1, 2, 3], &[2], 2, [BELOW, BELOW, BELOW]),
        (&[1, 2, 3], &[1], 1, [UNDER, OFFLINE, OFFLINE]),
        (&[1, 2, 3], &[], 1, [OFFLINE, OFFLINE, OFFLINE]),
        (&[1, 2, 3], &[1, 2, 3], 3, [None, BELOW, None]),
        (&[1, 2], &[1], 2, [BELOW, OFFLINE, OFFLINE]),
        (&[1], &[1], 1, [None, OFFLINE, None]),
        // The minimum is at most the number of replicas.
        (&[1], &[1], 2, [None, OFFLINE, None]),
        (&[2], &[2], 2, [None, None, None]),
        (&[2, 3], &[2, 3], 3, [None, None, None]),
    ];
    for (replicas, isr, min_isr, expected) in table {
        let mut image = Image::new();
        image.add_topic("t", 1, replicas, isr);
        image.set_min_isr(ConfigKind::TOPIC, "t", min_isr);

        let now = PartitionHealth::scan(&image.0, 1, OverdueShards::default())
            .problems()
            .first()
            .map(|problem| problem.kind);
        let found = [now, image.problem_without_first(false), image.problem_without_first(true)];
        assert_eq!(found, expected, "replicas {replicas:?}, ISR {isr:?}, minimum {min_isr}");
    }
}

#[test]
fn the_minimum_isr_is_that_of_the_topic_the_leader_the_cluster_or_the_default() {
    let mut image = Image::new();
    image.add_topic("t", 1, &[1, 2, 3], &[1, 2]);
    let is_below = |image: &Image| {
        PartitionHealth::scan(&image.0, 3, OverdueShards::default()).below_min_isr.count == 1
    };
    assert!(is_below(&image));

    image.set_min_isr(ConfigKind::BROKER, "", 1);
    image.set_min_isr(ConfigKind::BROKER, "2", 3);
    assert!(!is_below(&image));
    assert_eq!(image.problem_without_first(false), BELOW, "broker 2 would lead");

    image.set_min_isr(ConfigKind::BROKER, "1", 3);
    assert!(is_below(&image));
    image.set_min_isr(ConfigKind::TOPIC, "t", 2);
    assert!(!is_below(&image));
}

#[test]
fn steps_of_any_size_count_each_partition_once_and_name_few() {
    let mut image = Image::new();
    image.add_topic("b", 30, &[1, 2, 3], &[1]);
    image.add_topic("a", 7, &[1, 2], &[]);
    image.add_topic("c", 5, &[1, 2, 3], &[1, 2]);

    let whole = PartitionHealth::scan(&image.0, 2, OverdueShards::default());
    let counts = [&whole.offline, &whole.below_min_isr, &whole.under_replicated].map(|it| it.count);
    assert_eq!(counts, [7, 30, 5]);
    assert_eq!(whole.below_min_isr.examples.len(), MAX_EXAMPLES);
    let first = whole.offline.examples[0].to_string();
    assert_eq!(first, "a-0: leader none, replicas 1,2, ISR none, minimum ISR 2");

    for limit in 1..=42 {
        let mut scan = PartitionScan::new(image.0.clone(), 2, OverdueShards::default(), None);
        let steps = (1..).find(|_| scan.run_step(limit));
        assert_eq!((steps, &scan.health), (Some(42usize.div_ceil(limit)), &whole));
    }
}

#[test]
fn many_fenced_brokers_are_counted() {
    let mut image = Image::new();
    (10..35).for_each(|id| image.register_broker(id, true));
    let problems = broker_problems(&image.0);
    assert_eq!(problems.len(), MAX_EXAMPLES + 1);
    assert!(problems[0].summary.starts_with("Broker 10 is fenced"));
    assert!(problems[MAX_EXAMPLES].summary.starts_with("5 more brokers"));
}

#[test]
fn an_own_certificate_is_reported_once_when_it_is_about_to_expire() {
    const DAY_MS: i64 = 24 * 3_600_000;
    let certificate = |listener: Option<&str>, store| LoadedCertificate {
        listener: listener.map(str::to_owned),
        store,
        subject: format!("CN={}", store.name()),
        alternative_names: Vec::new(),
        is_leaf: true,
        serial: "1f".into(),
        valid_from: WallTime(0),
        expires: WallTime(100 * DAY_MS),
    };
    let loaded = vec![
        certificate(Some("CONTROLLER"), CertificateStore::Key),
        certificate(None, CertificateStore::Key),
        certificate(None, CertificateStore::Trust),
    ];
    let certificates = CertificateStatus { loaded, reload_error: None };
    let sentences = |day: i64| -> Vec<String> {
        let now = WallTime(day * DAY_MS);
        let period = CERTIFICATE_WARNING_PERIOD;
        let problems = certificate_problems(NodeId(1), &certificates, now, period);
        problems.into_iter().map(|problem| problem.summary).collect()
    };

    assert!(sentences(85).is_empty());
    assert_eq!(sentences(86), ["A certificate of controller 1 expires in 14 days"]);
    assert_eq!(sentences(101), ["A certificate of controller 1 expired 24 hours ago"]);
}
