//! Two versions of a program under faults: the simulator finds a new form that is written before
//! its level.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_broker::shards::ShardError;
use quorate_controller::{ControllerConfig, Plugins};
use quorate_sim::RunOptions;
use quorate_sim::kafka::shards::{ShardWorkload, SimulatedWorker, WorkerContext, run};

/// Workers that share one value. Version 2 writes it in a form that version 1 cannot read.
struct TwoVersions {
    ignores_level: bool,
    has_new_form: Arc<AtomicBool>,
}

impl ShardWorkload for TwoVersions {
    type Owner = ();

    fn new_owner(&self, _: WorkerContext) {}

    async fn request(
        &self,
        worker: &SimulatedWorker<()>,
        _: &str,
        _: i32,
    ) -> Result<(), ShardError> {
        let context = worker.context();
        let is_old = context.program_levels().range().max == 1;
        if is_old && self.has_new_form.load(Ordering::Relaxed) {
            return Err("version 1 cannot read the value".into());
        }

        if !is_old && (self.ignores_level || context.image().program_level() >= 2) {
            self.has_new_form.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    fn next_version(&self) -> Option<ControllerConfig> {
        Some(ControllerConfig::new(Plugins::default().with_program_levels(1..=2)))
    }
}

fn options() -> RunOptions {
    let mut options = RunOptions::default();
    options.steps = 4;
    options
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_a_program_that_waits_for_its_level_is_upgraded_and_rolled_back() {
    let has_new_form = [1, 2, 3].map(|seed| {
        let has_new_form = Arc::new(AtomicBool::new(false));
        let workload = TwoVersions { ignores_level: false, has_new_form: has_new_form.clone() };
        let report = run(seed, options(), workload);
        assert!(report.violation.is_none(), "{report}");
        has_new_form.load(Ordering::Relaxed)
    });

    // A run can end before its next request.
    assert!(has_new_form.contains(&true));
}

#[test]
fn a_new_form_that_is_written_too_early_is_caught() {
    let workload = || TwoVersions { ignores_level: true, has_new_form: Arc::default() };
    let violation = (1..10).find_map(|seed| run(seed, options(), workload()).violation);
    assert_eq!(violation.unwrap().invariant, "requests succeed");
}
