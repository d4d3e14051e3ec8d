//! Tests of the engine with a lease service as its controller.

mod applied_state;
mod confirmations;
mod conformance;
mod driver_inputs;
mod leadership;
mod lease;
mod limits;
mod ordering;
mod panics;
mod raft;
mod random_histories;
mod responses;
mod steps;
mod tasks;
mod test_node;
mod transactions;
