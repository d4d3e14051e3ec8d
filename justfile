# The commands of this project, for https://just.systems. Each is one line, so they also work without `just`.

set positional-arguments

# List the recipes.
default:
    @just --list --unsorted

# Format, lints and the fast tests. Run it before each commit.
quick:
    .ci/run quick

# What CI runs for every change, also against stock Kafka. It takes about 35 minutes on two cores.
ci:
    .ci/run

# The long checks, which run every night. They take up to two hours on two cores, with their builds.
long:
    .ci/run long

# Both.
full:
    .ci/run rust interop long

# Single groups or phases of the full check, such as `just check lints documentation`; `--list` shows them.
check +names:
    .ci/run "$@"

# Format the Rust and the Python code.
fmt:
    .ci/format && .ci/scripts --format

# Check the Python code with ruff and mypy, and the shell scripts with ShellCheck.
scripts:
    .ci/scripts

# Update the lists of public APIs.
public-api:
    checks/public-api/check --update

# Show that the simulator finds typical mistakes: all of them, or those with these names.
mutants *names:
    checks/mutants/run "$@"

# List the lines of a crate that its own tests never run. It needs cargo-llvm-cov.
coverage crate:
    cargo llvm-cov --package "$1" --show-missing-lines

# The same for the lines that have changed since a commit. It also needs diff-cover.
coverage-of-change crate base="main":
    cargo llvm-cov --package "$1" --lcov --output-path target/lcov.info && diff-cover target/lcov.info --compare-branch "$2"

# Run a crate's own tests on every hundredth generated mutant; `sample` is from 0 to 99. It needs cargo-mutants.
mutation-sample crate sample="0":
    cargo mutants --package "$1" --sharding round-robin --shard "$2/100"

# The same on all mutants of the lines that have changed since a commit.
mutation-of-change crate base="main":
    mkdir -p target && git diff --merge-base "$2" >target/change.diff && cargo mutants --package "$1" --in-diff target/change.diff

# Fuzz a target in checks/fuzz/targets. It needs cargo-fuzz and a nightly toolchain.
fuzz target seconds="60":
    checks/fuzz/run "$1" "$2"

# Simulate random histories of Kafka clusters.
simulate seconds="60":
    cargo run --profile simulation -p quorate-sim -F cli -- run --seconds "$1"
