//! The image, its deltas and its loader, with random histories and the logs of stock controllers.

mod common;
mod conformance;
mod cost;
mod directory;
mod edge_cases;
mod fixtures;
mod loader;
mod properties;
