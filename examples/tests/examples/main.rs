//! The examples as processes, and the unit tests of the examples that `cargo test` builds as
//! programs.

#[cfg(feature = "blob-store")]
mod blob_store;
mod common;
mod composed;
#[cfg(feature = "cli")]
mod custom_authorizer;
#[cfg(feature = "cli")]
mod custom_controller;
mod diskless_broker;
mod kill;
#[cfg(feature = "blob-store")]
mod ledger;
#[cfg(feature = "service")]
mod lock_service;
#[cfg(feature = "simulator")]
mod managers;
mod released_formats;
mod request_steps;
#[cfg(feature = "simulator")]
mod rolling_upgrade;
#[cfg(feature = "cli")]
mod secure_manager;
#[cfg(feature = "simulator")]
mod sharded_store;
#[cfg(all(feature = "blob-store", feature = "simulator"))]
mod synced_log;
