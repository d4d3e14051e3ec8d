//! Runs a request with many items in steps, so that thousands of placements or validations do not
//! keep Raft waiting. An item is a topic, or a resource with configurations.
//!
//! 1. **Each item is written in one step,** and each step is one batch.
//! 2. **Counted work ends a step:** the records, and the budget that the handler of an item spends.
//! 3. **A request with more records than one batch fails as a whole, as in Kafka.** Only valid
//!    items count. So if the request might be too large, a dry run first counts its records.

use std::cell::Cell;

use quorate_engine::EarlyReturn;

use super::Proposal;

/// The progress of a request, whose results have the type `R`. `S` is what the handler of the items
/// keeps during one pass.
pub(crate) struct RequestSteps<R, S> {
    /// The positions in the request of the items to handle.
    pub wanted: Vec<usize>,
    /// The results of the other items.
    pub rejected: Vec<R>,
    /// The dry run of rule 3, until it has ended.
    counting_pass: Option<Pass<R, S>>,
    pub final_pass: Pass<R, S>,
}

/// One pass over the wanted items.
pub(crate) struct Pass<R, S> {
    pub results: Vec<R>,
    pub state: S,
    record_count: usize,
}

impl<R, S> Pass<R, S> {
    fn new(state: S) -> Pass<R, S> {
        Pass { results: Vec::new(), state, record_count: 0 }
    }
}

impl<R: Send + 'static, S: Send + 'static> RequestSteps<R, S> {
    /// `max_records` is at least the number of records if all wanted items are valid. The counting
    /// pass starts with the state that `to_dry_run` makes of `state`.
    pub fn new(
        proposal: &Proposal<'_>,
        wanted: Vec<usize>,
        rejected: Vec<R>,
        max_records: usize,
        state: S,
        to_dry_run: impl FnOnce(&S) -> S,
    ) -> RequestSteps<R, S> {
        let may_be_too_large = wanted.len() > 1 && max_records > proposal.remaining_batch_records();
        let counting_pass = may_be_too_large.then(|| Pass::new(to_dry_run(&state)));
        RequestSteps { wanted, rejected, counting_pass, final_pass: Pass::new(state) }
    }

    /// Takes the progress of the previous step; `None` in the first step.
    pub fn resume(proposal: &Proposal<'_>) -> Option<RequestSteps<R, S>> {
        proposal.progress::<Cell<Option<RequestSteps<R, S>>>>()?.take()
    }

    /// Runs one step: calls `handle` with the positions of as many items as the step allows, and
    /// then `end_batch`, which can add records to those of the items.
    ///
    /// # Errors
    /// While items remain for later steps, or if the request is too large.
    pub fn run(
        mut self,
        proposal: &mut Proposal<'_>,
        mut handle: impl FnMut(&mut Proposal<'_>, &mut S, usize) -> Result<R, EarlyReturn>,
        end_batch: impl FnOnce(&mut Proposal<'_>, &S) -> Result<(), EarlyReturn>,
    ) -> Result<RequestSteps<R, S>, EarlyReturn> {
        let max_records = proposal.remaining_batch_records();

        let pass = self.counting_pass.as_mut().unwrap_or(&mut self.final_pass);
        while let Some(position) = self.wanted.get(pass.results.len())
            && !proposal.is_budget_spent()
        {
            pass.results.push(handle(proposal, &mut pass.state, *position)?);
        }
        end_batch(proposal, &pass.state)?;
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
