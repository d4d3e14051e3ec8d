# The checks themselves are in `.ci/run`, so that they are the same here and on a developer's machine.
name: CI

on:
  pull_request:
  push:
    branches: [main]
  # New advisories appear without a change of ours.
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # A new release of Rust brings new lints, which must not fail an unrelated change.
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        group: [analysis, testing, interop]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # Several checks compare with the previous release.
          fetch-depth: 0
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - uses: actions/setup-java@v4
        if: matrix.group == 'interop'
        with:
          distribution: temurin
          java-version: "25"
      - uses: actions/setup-go@v5
        if: matrix.group == 'testing'
        with:
          go-version: stable
          cache-dependency-path: checks/interop/linearizability/checker/go.sum
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.group }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
      # The cache keeps only what cargo has built, so the tools that were installed here are incomplete.
      - run: rm -rf target/ci/venv
      - run: .ci/run --no-skip ${{ matrix.group }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: linearizability-${{ matrix.group }}
          path: target/linearizability
          if-no-files-found: ignore

  # `.ci/platforms` checks only the Rust code. This also compiles the C code of the dependencies, and links.
  platforms:
    strategy:
      fail-fast: false
      matrix:
        include:
          - os: macos-15
            targets: --workspace --exclude quorate-fuzz --all-targets
          - os: windows-2025
            targets: -p quorate -p quorate-service -p quorate-sim --lib --all-features
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: cargo build --locked ${{ matrix.targets }}

  mutants:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - run: checks/mutants/run
