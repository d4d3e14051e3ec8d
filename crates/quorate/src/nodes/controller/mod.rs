//! A controller in this process: its configuration, its start, and what runs beside its event loop.

mod audit_log;
pub(crate) mod dynamic_quotas;
mod event_log;
mod log_reader;
mod spec;
mod start;

pub use spec::{ControllerSpec, ListenerSecurity, ListenerSpec};

/// The kind of node in the status and in the empty directory of every controller. That of a service
/// is its name.
pub(crate) const NODE_KIND: &str = "controller";
