//! A failover controller for databases. Each database is a topic with one partition, whose leader
//! is the primary.

pub mod broker;
pub mod cluster;
pub mod controller;
mod data_directory;
pub mod databases;
pub mod elect;
