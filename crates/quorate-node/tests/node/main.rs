//! The parts of a node that do not depend on its state machine.

mod bootstrap;
mod connection_pool;
mod disk_worker;
