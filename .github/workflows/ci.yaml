name: CI

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests need Debian, and create mounts, namespaces and cgroups. Overlay mounts need a volume under them.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
      volumes:
        - /mnt/regent-cache:/cache
        - /tmp:/tmp
    env:
      REGENT_CACHE: /cache
      REGENT_ADVISORIES: required
      CI_BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The compatibility checks read released commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - uses: actions/setup-go@v5
        with:
          go-version-file: chaos/kube/go/companions/go.mod
          cache-dependency-path: chaos/**/go.sum
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/cache@v4
        with:
          path: |
            /cache/crates-musl
            /cache/programs
          key: regent-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
          restore-keys: regent-
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          .ci/run
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs
          path: target/ci-logs
