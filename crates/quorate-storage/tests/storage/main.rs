//! Log directories on a simulated disk and on the real file system.

mod common;
mod conformance;
mod crash;
mod faults;
mod kafka_directories;
mod log;
mod os_file_system;
mod overflow;
mod recovery;
