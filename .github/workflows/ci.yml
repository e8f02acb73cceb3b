# Only calls scripts that also run on a developer's machine. Checked with actionlint; it has not run on a forge.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    name: ${{ matrix.script }}
    strategy:
      fail-fast: false
      matrix:
        # A change runs `.ci/run`. The weekly run, and one that is started by hand, add the slow checks.
        script: >-
          ${{ fromJSON((github.event_name == 'push' || github.event_name == 'pull_request') && '[".ci/run"]' ||
          '[".ci/run", "./test builds", "./test systems", "./test soak", "./test mutants", "./test sim 0 10000", ".ci/deny advisories", ".ci/oldest-rust", ".ci/newest-dependencies"]') }}
    runs-on: ubuntu-latest
    timeout-minutes: 240
    container:
      # The scripts need Debian 12. Some tests create namespaces, and need an init that reaps their orphans.
      image: rust:1-bookworm
      options: --privileged --init --shm-size 7g
    steps:
      - uses: actions/checkout@v4
        with:
          # The gate reads the last release's manual from git, and the soak builds that release.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get -qq update
          apt-get -qq install -y maven procps
          rustup component add clippy rustfmt
      - run: ${{ matrix.script }}

  # kvdb has never run on macOS, so the first run of this job may find faults.
  macos:
    name: cargo test on macOS
    runs-on: macos-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup update stable && rustup default stable
      - run: cargo test

  # kvdb has only run on Windows under Wine and with MinGW, so the first run of this job may find faults.
  windows:
    name: the library on Windows, without servers
    runs-on: windows-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup update stable && rustup default stable
      - run: cargo run --locked --package kvdb-tests-systems
