//! Whole clusters in the simulator, and small quorums in the model checker.

mod faulty_logs;
mod fencing;
mod fetch_window;
mod healthy_cluster;
mod model_checker;
mod replay;
mod seeds;
#[cfg(feature = "shards")]
mod shards;
mod store;
#[cfg(feature = "shards")]
mod upgrades;
