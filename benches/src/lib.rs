//! Shared code of the benchmarks: their input data and statistics, and a client of real
//! controllers.
#![forbid(unsafe_code)]

use std::time::Duration;

use criterion::{BenchmarkGroup, Criterion, measurement::WallTime};

pub mod connection;
pub mod duration_stats;
pub mod metadata;
pub mod quorum;

/// The allocator of the quorate program.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Whether this run measures. `cargo test --benches` runs each benchmark once without `--bench`, to
/// test it. Then benchmarks with a slow setup use less data.
pub fn is_measuring() -> bool {
    std::env::args().any(|arg| arg == "--bench")
}

/// A group of benchmarks that take a second each.
pub fn group<'a>(criterion: &'a mut Criterion, name: &str) -> BenchmarkGroup<'a, WallTime> {
    let mut group = criterion.benchmark_group(name);
    group
        .sample_size(15)
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_millis(700));
    group
}
