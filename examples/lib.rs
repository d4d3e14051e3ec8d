//! Examples of the quorate crates. Run one with `cargo run --release --example NAME`. The examples of this package build
//! faster with `-p quorate-examples`, because cargo then leaves out the features of the program `quorate`.

pub mod broker;
