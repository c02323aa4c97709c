name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    name: ${{ (github.event_name == 'push' || github.event_name == 'pull_request') && 'gate' || 'gate and long run' }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The tests create namespaces and mounts.
    container:
      image: debian:12
      options: --privileged --init
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates curl git
      - uses: actions/checkout@v4
        with:
          # The long run builds the earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            target/ci-tools
            target/debug
          # Each run saves its build, and the next begins with the newest one of the same settings.
          key: gate-${{ hashFiles('Cargo.*', '.ci/with-tools', 'xtask/*-wrapper') }}-${{ github.sha }}
          restore-keys: gate-${{ hashFiles('Cargo.*', '.ci/with-tools', 'xtask/*-wrapper') }}-
      - run: .ci/reuse-build
      - run: .ci/run
      - run: .ci/with-tools cargo xtask soak
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
