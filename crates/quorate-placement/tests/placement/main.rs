//! The placers, the balancer and the plans of a rebalance.

mod balancer;
mod balancer_suite;
mod invalid_placements;
mod placers;
mod rebalance;
mod rebalance_rules;
mod strategies;
mod striped;
