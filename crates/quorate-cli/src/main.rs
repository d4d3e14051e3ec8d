//! The `quorate` binary, with Kafka's placer and without policies.

use std::process::ExitCode;

use quorate::controller::Plugins;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    quorate_cli::run(Plugins::default())
}
