//! A package needs a target. `Cargo.toml` explains the purpose of this package.
