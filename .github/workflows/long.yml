# The checks that take too long for every change. `.ci/run --list` shows them.
name: Long checks

on:
  schedule:
    - cron: "43 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  long:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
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
        with:
          distribution: temurin
          java-version: "25"
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache-dependency-path: checks/interop/linearizability/checker/go.sum
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          workspaces: |
            .
            examples/tenant_service
          save-if: ${{ github.ref == 'refs/heads/main' }}
      # The cache keeps only what cargo has built, so the tools that were installed here are incomplete.
      - run: rm -rf target/ci/venv
      - run: .ci/run --no-skip long
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: linearizability
          path: target/linearizability
          if-no-files-found: ignore
