//! Controllers, brokers and observers on real threads, sockets and files.
#![allow(clippy::disallowed_methods)] // They wait and measure.

mod active_controller;
mod admin;
mod broker;
mod client;
mod common;
mod connection_limits;
mod extreme_settings;
mod faults;
mod feature_pairs;
mod fetch;
mod foreign_clusters;
mod forged_requests;
#[cfg(unix)]
mod forks;
mod frames;
mod large_transfers;
mod leaders;
mod lifecycle;
mod manager;
mod observer;
#[cfg(target_os = "linux")]
mod open_access;
mod operations;
mod recovery;
mod released_stores;
mod router_permission;
mod routes;
mod shard_status;
mod shards;
mod silent_servers;
mod slow_plugins;
mod specs;
mod states;
mod stock_logs;
mod store;
mod tls;
mod tls_stream;
mod topic_backups;
