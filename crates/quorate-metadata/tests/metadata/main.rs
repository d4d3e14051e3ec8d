//! The image, its deltas and its loader, with random histories and the logs of stock controllers.

mod balancing;
mod common;
mod conformance;
mod cost;
mod directory;
mod durability;
mod edge_cases;
mod fixtures;
mod levels;
mod loader;
mod permissions;
mod properties;
mod shards;
mod table_ranges;
