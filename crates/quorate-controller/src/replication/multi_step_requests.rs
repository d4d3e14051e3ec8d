//! Handles requests with many items in several steps.

use std::sync::Arc;

use quorate_engine::{CommandHandler, EarlyReturn, Proposal};

/// The results of earlier steps, one list per step. A pause copies only the pointers.
type StepResults<R> = Vec<Arc<Vec<R>>>;

/// The results of the earlier steps of [`handle_each_in_steps`].
pub(super) fn results_of_earlier_steps<'a, C: CommandHandler, R: Send + Sync + 'static>(
    proposal: &Proposal<'a, C>,
) -> impl Iterator<Item = &'a R> + use<'a, C, R> {
    let steps = proposal.progress::<StepResults<R>>();
    steps.into_iter().flatten().flat_map(|step| step.iter())
}

/// Handles the items in order, as many as this step allows, and returns all results in the same
/// order. This function uses the command's progress value, so call it only from the handler of a
/// whole command, and only once.
///
/// `items` must be the same in every step. `handle` sees the current state.
///
/// # Errors
/// Returns an error while items remain for later steps.
pub(super) fn handle_each_in_steps<C: CommandHandler, I, R>(
    proposal: &mut Proposal<'_, C>,
    items: impl IntoIterator<Item = I>,
    mut handle: impl FnMut(&mut Proposal<'_, C>, I) -> Result<R, EarlyReturn>,
) -> Result<Vec<R>, EarlyReturn>
where
    R: Clone + Send + Sync + 'static,
{
    let done = results_of_earlier_steps::<C, R>(proposal).count();

    let mut results = Vec::new();
    for item in items.into_iter().skip(done) {
        if proposal.is_budget_spent() {
            let mut steps = proposal.progress::<StepResults<R>>().cloned().unwrap_or_default();
            steps.push(Arc::new(results));
            return Err(proposal.pause(steps));
        }

        // An item without a record spends budget too, or a single step could process all items.
        let records = proposal.records().len();
        results.push(handle(proposal, item)?);
        if proposal.records().len() == records {
            proposal.spend_budget(1);
        }
    }

    if done == 0 {
        return Ok(results);
    }
    Ok(results_of_earlier_steps(proposal).cloned().chain(results).collect())
}
