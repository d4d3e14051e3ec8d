//! The requests that create and delete topics and add partitions. They check permissions, quotas
//! and policies, and leave the rest to the replication manager.

mod create;
mod create_partitions;
mod delete;
pub(crate) mod protected_topics;

use std::collections::BTreeSet;

pub(crate) use create::{create_topics, create_topics_error_response, plan_topic};
pub(crate) use create_partitions::{create_partitions, create_partitions_error_response};
pub(crate) use delete::{delete_topics, delete_topics_error_response};

use super::Proposal;
use crate::partitions::placement_rules::PLACER_CALL_BUDGET;

const BROKERS_PER_BUDGET_UNIT: usize = 50;

/// The budget for placing one topic: the call of the placer, and the brokers that it looks at.
fn placement_budget(proposal: &Proposal<'_>) -> usize {
    PLACER_CALL_BUDGET + proposal.state().broker_count() / BROKERS_PER_BUDGET_UNIT
}

/// The items that occur once, and the items that occur more often.
struct UniqueAndDuplicates<T> {
    unique: BTreeSet<T>,
    duplicates: BTreeSet<T>,
}

impl<T: Ord + Clone> FromIterator<T> for UniqueAndDuplicates<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> UniqueAndDuplicates<T> {
        // Sorting once is much cheaper than inserting 100,000 items one by one.
        let mut items = Vec::from_iter(items);
        items.sort();
        let repeated = items.array_windows().filter(|[one, next]| one == next);
        let duplicates: BTreeSet<T> = repeated.map(|[one, _]| one.clone()).collect();
        let unique = items.into_iter().filter(|item| !duplicates.contains(item)).collect();
        UniqueAndDuplicates { unique, duplicates }
    }
}
