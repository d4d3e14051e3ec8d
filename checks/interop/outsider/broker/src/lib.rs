//! `run` copies the modules of the example broker here.

pub mod broker;
