//! The checks that expired and deleted entries leave the disks, and that no other entry does.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_broker::replicas::ReplicaLog;
use quorate_metadata::__private::store_settings::TRIMMING_PAUSED_CONFIG;
use quorate_metadata::{ConfigResource, PartitionId};
use quorate_protocol::messages::IncrementalAlterConfigsRequest;
use quorate_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig,
};
use quorate_types::{MonoTime, Offset, TopicId};

use super::Store;
use super::destruction::TimeRetention;
use crate::data::invariants::violation;
use crate::data::run::TOPIC;
use crate::data::simulation::DataSimulation;
use crate::kafka::driver::Workload;
use crate::kafka::faults::cut_power;
use crate::violation::CheckResult;

const NOT_EARLY: &str = "no entry expires before its time, although one clock is wrong";
const EXPIRED: &str = "expired entries leave all disks";
const DELETED: &str = "a deleted topic leaves all disks";

const RETENTION: Duration = Duration::from_secs(3);

/// One segment's span, the margin for the clocks, and the time for a restart.
const MAX_EXPIRY_DELAY: Duration = Duration::from_secs(15);

const STEP: Duration = Duration::from_millis(250);

/// For each partition: times, each with an offset from which all entries were appended later.
type Appends = BTreeMap<PartitionId, Vec<(MonoTime, Offset)>>;

impl DataSimulation<Store> {
    /// Sets a retention on a topic in use, while one clock is wrong and nodes lose power.
    pub(in crate::data) fn run_expiry(&mut self) -> CheckResult {
        self.pause_max = STEP;
        self.correct_clocks()?;

        let machines = Vec::from_iter(self.brokers().into_iter().chain(self.nodes.controllers()));
        let wrong = machines[self.nodes.rng.index(machines.len())];
        let error_ms = [-86_400_000, -20_000, 20_000, 86_400_000][self.nodes.rng.index(4)];
        self.nodes.note(Some(wrong), || format!("has a clock error of {error_ms} ms"));
        self.store.id_time = self.clock(wrong).wall;
        self.nodes.machines.entry(wrong).and_modify(|machine| machine.clock_offset_ms = error_ms);

        let mut appends = Appends::new();
        let setting_step = self.nodes.rng.below(16);
        if self.store.has_states() {
            // Until a node knows of the retention, it rightly trims up to its checkpoint.
            self.set_retention(TimeRetention::Of(RETENTION))?;
        }
        self.set_producers_paused(false);
        for step in 0..32 {
            if step == setting_step && !self.store.has_states() {
                self.set_retention(TimeRetention::Of(RETENTION))?;
            }
            if self.nodes.rng.one_in(16) {
                let broker = self.random_broker();
                cut_power(self, broker);
                self.react_to_nodes()?;
            }
            self.check_starts(&mut appends)?;
            self.run_for(STEP)?;
            self.nodes.start_all()?;
        }

        self.set_producers_paused(true);
        self.wait_until(EXPIRED, Self::is_in_sync)?;
        if self.store.has_states() {
            // No retention passes a checkpoint, so the last entries stay for a day.
            self.run_for(RETENTION + MAX_EXPIRY_DELAY)?;
            self.check_starts(&mut appends)?;
            return self.wait_for_states();
        }
        self.expect_within(EXPIRED, RETENTION + MAX_EXPIRY_DELAY, |this| {
            this.check_starts(&mut appends)?;
            Ok(this.have_all_entries_left())
        })
    }

    /// Returns when no node may trim by the earlier retention any more.
    pub(super) fn set_retention(&mut self, retention: TimeRetention) -> CheckResult {
        self.nodes.note(None, || format!("an operator changes the retention: {retention:?}"));
        let value = match retention {
            TimeRetention::Unset => None,
            TimeRetention::ForEver => Some("-1".to_owned()),
            TimeRetention::Of(time) => Some(time.as_millis().to_string()),
        };
        self.begin_retention(retention);
        self.configure(&ConfigResource::topic(TOPIC), "retention.ms", value.as_deref())?;

        // After a recovery, the runbook then ends the pause in trimming.
        if self.faults.disaster.is_some() {
            self.configure(&ConfigResource::cluster(), TRIMMING_PAUSED_CONFIG, None)?;
        }
        self.run_for(self.nodes.cluster.spec.heartbeat_interval * 4)?;
        self.end_earlier_retention();
        Ok(())
    }

    /// Sets or deletes a key.
    fn configure(
        &mut self,
        resource: &ConfigResource,
        name: &str,
        value: Option<&str>,
    ) -> CheckResult {
        let config = AlterableConfig {
            name: name.into(),
            config_operation: value.is_none().into(),
            value: value.map(Into::into),
            ..Default::default()
        };
        let resources = vec![AlterConfigsResource {
            resource_type: resource.kind.0,
            resource_name: resource.name.to_string(),
            configs: vec![config],
            ..Default::default()
        }];
        let request = IncrementalAlterConfigsRequest { resources, ..Default::default() };
        self.wait_until("a setting can be changed", |this| {
            this.nodes.send_to_controller(request.clone())?;
            Ok(this.image().configs().get(resource, name) == value)
        })
    }

    /// The start and the end of each open log of a partition.
    fn bounds(&self, id: PartitionId) -> Vec<(Offset, Offset)> {
        let replicas = self.store.processes.values().map(|process| &process.replicas);
        let bounds = replicas.filter_map(|replicas| {
            replicas.with_replica(id, |replica| (replica.log().start().offset, replica.log().end()))
        });
        bounds.collect()
    }

    fn check_starts(&mut self, appends: &mut Appends) -> CheckResult {
        let now = self.nodes.now;
        for &id in &self.partitions {
            let bounds = self.bounds(id);
            let known = appends.entry(id).or_default();
            if bounds.len() == self.brokers.len() {
                known.extend(bounds.iter().map(|(_, end)| (now, *end)).max());
            }

            let start = bounds.iter().map(|(start, _)| *start).max().unwrap_or_default();
            let young = known.iter().find(|(at, from)| *from < start && now.since(*at) < RETENTION);
            if let Some((at, from)) = young {
                let age = now.since(*at);
                return Err(violation(
                    NOT_EARLY,
                    id,
                    format!("offset {from} is at most {age:?} old"),
                ));
            }
        }
        Ok(())
    }

    /// Whether each log is empty and has a single segment, and no other file has entries.
    fn have_all_entries_left(&self) -> bool {
        self.partitions.iter().all(|id| {
            let has_entries = |name: &&String| {
                name.ends_with(".segment")
                    || (name.ends_with(".stray") && !name.ends_with(".lost.stray"))
            };
            let file_count = self.file_names(&format!("{id}.")).iter().filter(has_entries).count();
            let bounds = self.bounds(*id);
            file_count == self.brokers.len()
                && bounds.len() == file_count
                && bounds.iter().all(|(start, end)| start == end)
        })
    }

    /// The names on all disks that contain this text.
    fn file_names(&self, part: &str) -> Vec<String> {
        let files = self.brokers.values().flat_map(|broker| broker.files.files());
        let names = files.map(|(path, _)| path.display().to_string());
        names.filter(|name| name.contains(part)).collect()
    }

    pub(in crate::data) fn check_topic_has_left(&mut self, topic: TopicId) -> CheckResult {
        self.wait_until(DELETED, |this| Ok(this.file_names(&topic.to_string()).is_empty()))
    }
}
