name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # The checks need Debian, and root for mounts, loop devices and network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 22
      # .ci/run installs actionlint with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: Swatinem/rust-cache@v2
      - run: |
          git config --global --add safe.directory "$PWD"
          rustup component add clippy rustfmt
          bash .ci/run
        env:
          # Docker lets every user of a container bind every port.
          ALLOW_SKIP: privileged-ports

  # The process tests and most stages of .ci/run need Debian on x86-64.
  platforms:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 22
      - run: |
          rustup toolchain install 1.95 --profile minimal
          rustup default 1.95
      - uses: Swatinem/rust-cache@v2
      - run: |
          ulimit -Sn 10240
          cargo test --release --locked --no-fail-fast
        env:
          REQUIRE_DASHBOARD: 1

  # Not a stage of .ci/run, because it downloads the RustSec advisory database.
  advisories:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v7
      - uses: Swatinem/rust-cache@v2
      - run: |
          cargo install --locked cargo-deny@0.19.2
          cargo deny --locked check --config .ci/deny.toml advisories
