//! Tests of whole controllers and brokers. Most run a cluster of them in the simulator, step by step.

mod audit;
mod authorization;
mod broker_requests;
mod controller_requests;
mod disk_faults;
mod events;
mod extreme_values;
mod fixtures;
mod health;
mod histories;
mod malformed_requests;
mod manager;
mod membership;
mod metrics;
mod node_permissions;
mod peer_contacts;
mod recordings;
mod recovery;
mod request_limits;
mod shutdown;
mod silent_controllers;
mod single_controller;
mod snapshots;
mod startup;
mod tables_feature;
