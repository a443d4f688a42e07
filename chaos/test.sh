#!/usr/bin/env bash
# Runs `cargo test` with the policy of chaos/src/rerun.rs. A test that ends with a typed timeout must then pass three times
# in a row, with the same seed, and is listed at the end. Any other failure is final. A skip is a failure.
#
#   chaos/test.sh [ARGUMENT OF cargo test…] [-- ARGUMENT OF THE TESTS…]
set -euo pipefail
cd "$(dirname "$0")/.."
. chaos/harness.sh

chaos=$(build_harness)
REGENT_BIN=$(chaos/cargo.sh --programs)/regent chaos/cargo.sh test --workspace --no-fail-fast \
  --config "target.'cfg(all())'.runner = ['$chaos', 'test-runner']" "$@"
