//! Finds the topics that have three replicas, but acknowledge a record that only one of them has.
//!
//! Such a topic loses records with one disk, although its owner pays for three copies. Clusters
//! that were created with Kafka's defaults have this minimum ISR without anybody's decision.
//!
//! With eligible leader replicas (ELR), the cluster's stored minimum overrides all properties
//! files. Changing the minimum clears the ELRs, so the note asks the operator to wait until all
//! brokers are up.

use std::sync::Arc;

use quorate_metadata::__private::Durability;
use quorate_metadata::MetadataImage;

use super::MAX_EXAMPLES;
use super::partitions::MIN_INSYNC_REPLICAS;

/// A search of the topics of an image, in steps.
#[derive(Debug)]
pub(crate) struct LowMinIsrScan {
    image: MetadataImage,
    cluster_min_isr: usize,
    found: Vec<Arc<str>>,
    /// The topic at which the next step begins; `None` at the end.
    next: Option<Arc<str>>,
}

impl LowMinIsrScan {
    pub(crate) fn new(image: MetadataImage, default_min_isr: usize) -> LowMinIsrScan {
        let cluster_min_isr = Durability::new(&image).min_isr(None).unwrap_or(default_min_isr);
        LowMinIsrScan { image, cluster_min_isr, found: Vec::new(), next: Some("".into()) }
    }

    /// Checks at most `limit` more topics. Returns whether the search is complete.
    pub(crate) fn run_step(&mut self, limit: usize) -> bool {
        let Some(first) = self.next.take() else {
            return true;
        };

        for (checked, topic) in self.image.topics().iter_from(&first).enumerate() {
            if self.found.len() > MAX_EXAMPLES {
                break;
            }
            if checked == limit {
                self.next = Some(topic.name().clone());
                return false;
            }

            let own = Durability::new(&self.image).own_min_isr(topic.name());
            if own.unwrap_or(self.cluster_min_isr) == 1
                && !topic.is_single_owner()
                && topic.partition(0).is_some_and(|it| it.replicas.len() >= it.adding.len() + 3)
            {
                self.found.push(topic.name().clone());
            }
        }
        true
    }

    /// The note for the operator, with the names that `is_visible` allows.
    pub(crate) fn note(&self, is_visible: impl Fn(&str) -> bool) -> Option<String> {
        if self.found.is_empty() {
            return None;
        }

        let mut names: Vec<&str> = self.found.iter().map(|name| &**name).collect();
        names.retain(|name| is_visible(name));
        if let Some(last) = names.get_mut(MAX_EXAMPLES) {
            *last = "…";
        }
        let names =
            if names.is_empty() { String::new() } else { format!(" ({})", names.join(", ")) };

        let is_known = self.image.features().is_elr_enabled();
        let condition = if is_known { "" } else { ", unless the brokers' files raise it" };
        let target = if self.cluster_min_isr == 1 { "--cluster" } else { "--topic NAME" };
        Some(format!(
            "Some topics{names} have three replicas but a minimum ISR of 1{condition}, so one lost \
             disk can lose acknowledged records. Run `quorate configs {target} --set \
             {MIN_INSYNC_REPLICAS}=2` while all brokers are up, because the change clears the ELRs."
        ))
    }
}
