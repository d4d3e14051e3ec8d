//! The tests of the examples with a manager.

#[allow(dead_code, reason = "only its tests run")]
#[path = "../../job_scheduler.rs"]
mod job_scheduler;
