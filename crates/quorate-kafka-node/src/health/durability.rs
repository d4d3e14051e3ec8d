//! Finds the topics that lose records with one disk, although there are three brokers.
//!
//! Such a topic has one replica, or it has three and acknowledges a record that only one of them
//! has. Kafka's defaults cause both without anybody's decision. The first partition stands for the
//! whole topic, so that the check of a healthy cluster does not read all partitions.
//!
//! With eligible leader replicas (ELR), the cluster's stored minimum overrides all properties
//! files. Changing the minimum clears the ELRs, so the note asks the operator to wait until all
//! brokers are up.

use std::sync::Arc;

use quorate_metadata::__private::Durability;
use quorate_metadata::__private::store_settings::is_being_restored;
use quorate_metadata::{ConfigResource, MetadataImage};

use super::MAX_EXAMPLES;
use super::partitions::MIN_INSYNC_REPLICAS;
use super::store_settings::IgnoredSettings;

/// A search of the topics of an image, in steps.
#[derive(Debug)]
pub(crate) struct DurabilityScan {
    image: MetadataImage,
    cluster_min_isr: usize,
    has_three_brokers: bool,
    single_copies: Vec<Arc<str>>,
    low_min_isr: Vec<Arc<str>>,
    ignored_settings: IgnoredSettings,
    /// The topic at which the next step begins; `None` at the end.
    next: Option<Arc<str>>,
}

impl DurabilityScan {
    pub(crate) fn new(image: MetadataImage, default_min_isr: usize) -> DurabilityScan {
        let cluster_min_isr = Durability::new(&image).min_isr(None).unwrap_or(default_min_isr);
        let has_three_brokers = image.data_brokers().nth(2).is_some();
        DurabilityScan {
            ignored_settings: IgnoredSettings::new(&image),
            image,
            cluster_min_isr,
            has_three_brokers,
            single_copies: Vec::new(),
            low_min_isr: Vec::new(),
            next: Some("".into()),
        }
    }

    /// Checks at most `limit` more topics. Returns whether the search is complete.
    pub(crate) fn run_step(&mut self, limit: usize) -> bool {
        let Some(first) = self.next.take() else {
            return true;
        };

        for (checked, topic) in self.image.topics().iter_from(&first).enumerate() {
            if checked == limit {
                self.next = Some(topic.name().clone());
                return false;
            }

            let has_own_replicas =
                !topic.is_single_owner() && !is_being_restored(&self.image, topic.name());
            let Some(first) = topic.partition(0).filter(|_| has_own_replicas) else {
                continue;
            };
            self.ignored_settings.check(&self.image, ConfigResource::topic(topic.name().clone()));
            let own = Durability::new(&self.image).own_min_isr(topic.name());
            let found = if self.has_three_brokers && first.target_replicas().len() == 1 {
                &mut self.single_copies
            } else if own.unwrap_or(self.cluster_min_isr) == 1
                && first.replicas.len() >= first.adding.len() + 3
            {
                &mut self.low_min_isr
            } else {
                continue;
            };
            if found.len() <= MAX_EXAMPLES {
                found.push(topic.name().clone());
            }
        }
        true
    }

    /// The notes for the operator, with the names that `is_visible` allows.
    pub(crate) fn notes(&self, is_visible: impl Fn(&str) -> bool) -> Vec<String> {
        let mut notes = self.ignored_settings.notes(&is_visible);
        if let Some(names) = format_names(&self.single_copies, &is_visible) {
            notes.push(format!(
                "Some topics{names} have only one replica, so one lost disk loses their records. \
                 Add replicas with a reassignment, for example with `kafka-reassign-partitions`."
            ));
        }

        if let Some(names) = format_names(&self.low_min_isr, &is_visible) {
            let is_known = self.image.features().is_elr_enabled();
            let condition = if is_known { "" } else { ", unless the brokers' files raise it" };
            let target = if self.cluster_min_isr == 1 { "--cluster" } else { "--topic NAME" };
            notes.push(format!(
                "Some topics{names} have three replicas but a minimum ISR of 1{condition}, so one lost \
                 disk can lose acknowledged records. Run `quorate configs {target} --set \
                 {MIN_INSYNC_REPLICAS}=2` while all brokers are up, because the change clears the ELRs."
            ));
        }
        notes
    }
}

/// The visible names in parentheses; `None` if no topic was found.
fn format_names(found: &[Arc<str>], is_visible: impl Fn(&str) -> bool) -> Option<String> {
    if found.is_empty() {
        return None;
    }

    let mut names: Vec<&str> = found.iter().map(|name| &**name).collect();
    names.retain(|name| is_visible(name));
    if let Some(last) = names.get_mut(MAX_EXAMPLES) {
        *last = "…";
    }
    Some(if names.is_empty() { String::new() } else { format!(" ({})", names.join(", ")) })
}
