//! Tests of the example: its own scenario, random faults, and the lease of a worker.

mod faults;
mod leases;
mod network;
mod policies;

#[test]
fn every_partition_has_the_expected_leader_and_isr_after_each_step() -> anyhow::Result<()> {
    crate::run(1)
}

#[test]
#[ignore = "slow, so CI runs it"]
fn slow_every_step_has_the_expected_result_with_more_seeds() -> anyhow::Result<()> {
    (2..=5).try_for_each(crate::run)
}
