//! Runs CreateTopics and CreatePartitions in steps, so that thousands of placements do not keep
//! Raft waiting.
//!
//! 1. **Each topic is written in one step,** and each step is one batch.
//! 2. **Counted work ends a step:** the records, the calls of the placer, and the brokers that each
//!    call looks at.
//! 3. **A request with more records than one batch fails as a whole, as in Kafka.** Only valid
//!    topics count. So if the request might be too large, a dry run first counts its records.

use std::cell::Cell;
use std::collections::BTreeSet;

use quorate_engine::EarlyReturn;

use crate::client_quotas::ControllerMutationQuota;
use crate::partitions::placement_rules::PLACER_CALL_BUDGET;
use crate::quorum_controller::Proposal;
use crate::replication::PlacementCache;

const BROKERS_PER_BUDGET_UNIT: usize = 50;

/// The progress of a request, whose results have the type `R`.
pub(super) struct TopicSteps<R> {
    /// The positions in the request of the topics to handle.
    wanted: Vec<usize>,
    /// The results of the other topics.
    pub rejected: Vec<R>,
    /// The dry run of rule 3, until it has ended.
    counting_pass: Option<Pass<R>>,
    pub final_pass: Pass<R>,
}

/// One pass over the wanted topics.
pub(super) struct Pass<R> {
    pub results: Vec<R>,
    pub quota: ControllerMutationQuota,
    /// The topics that this pass has created.
    pub created: BTreeSet<String>,
    record_count: usize,
}

impl<R> Pass<R> {
    fn new(quota: ControllerMutationQuota) -> Pass<R> {
        Pass { results: Vec::new(), quota, created: BTreeSet::new(), record_count: 0 }
    }
}

impl<R: Send + 'static> TopicSteps<R> {
    /// `max_records` is at least the number of records if all wanted topics are valid.
    pub fn new(
        proposal: &Proposal<'_>,
        wanted: Vec<usize>,
        rejected: Vec<R>,
        max_records: usize,
        quota: ControllerMutationQuota,
    ) -> TopicSteps<R> {
        let may_be_too_large = wanted.len() > 1 && max_records > proposal.remaining_batch_records();
        let counting_pass = may_be_too_large.then(|| Pass::new(quota.to_dry_run()));
        TopicSteps { wanted, rejected, counting_pass, final_pass: Pass::new(quota) }
    }

    /// Takes the progress of the previous step; `None` in the first step.
    pub fn resume(proposal: &Proposal<'_>) -> Option<TopicSteps<R>> {
        proposal.progress::<Cell<Option<TopicSteps<R>>>>()?.take()
    }

    /// Calls `handle` with the positions of as many topics as this step allows.
    ///
    /// # Errors
    /// While topics remain for later steps, or if the request is too large.
    pub fn run(
        mut self,
        proposal: &mut Proposal<'_>,
        mut handle: impl FnMut(
            &mut Proposal<'_>,
            &mut PlacementCache,
            &mut Pass<R>,
            usize,
        ) -> Result<R, EarlyReturn>,
    ) -> Result<TopicSteps<R>, EarlyReturn> {
        let max_records = proposal.remaining_batch_records();
        let topic_budget =
            PLACER_CALL_BUDGET + proposal.state().brokers().count() / BROKERS_PER_BUDGET_UNIT;

        let mut cache = PlacementCache::default();
        let pass = self.counting_pass.as_mut().unwrap_or(&mut self.final_pass);
        while let Some(position) = self.wanted.get(pass.results.len())
            && !proposal.is_budget_spent()
        {
            let result = handle(proposal, &mut cache, pass, *position)?;
            pass.results.push(result);
            proposal.spend_budget(topic_budget);
        }
        pass.record_count += proposal.records().len();
        let is_complete = pass.results.len() == self.wanted.len();

        match &self.counting_pass {
            None if is_complete => return Ok(self),
            None => {}
            Some(pass) if pass.record_count > max_records => {
                return Err(proposal.reject_as_too_large());
            }
            Some(_) => {
                proposal.set_dry_run();
                self.counting_pass.take_if(|_| is_complete);
            }
        }
        Err(proposal.pause(Cell::new(Some(self))))
    }
}
