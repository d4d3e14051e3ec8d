//! Shared test code: builders of records, and random histories.

mod history;
mod records;

pub use history::{History, all_brokers, histories};
pub use records::*;
