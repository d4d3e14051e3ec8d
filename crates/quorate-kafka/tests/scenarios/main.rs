//! Scenarios for the controller, in a cluster in memory whose records commit at once.

mod acknowledged_records;
mod acls;
mod alter_partition;
mod authorization;
mod bootstrap;
mod brokers;
mod cluster;
mod configs;
mod conformance;
mod elections;
mod features;
mod kafka_4_3;
mod large_requests;
mod loggers;
mod manager;
mod multi_step_operations;
mod mutation_quota;
mod placement;
mod plugins;
mod properties;
mod quotas_and_scram;
mod reassignment;
mod recorded_logs;
mod shutdown;
mod tokens;
mod topics;
