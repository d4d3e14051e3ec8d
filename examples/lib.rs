//! Examples of the quorate crates. Run one with `cargo run --example NAME`. Those without `required-features` in
//! `Cargo.toml` build faster with `-p quorate-examples --no-default-features`.

pub mod broker;
