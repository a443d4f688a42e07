#!/usr/bin/env bash
# Runs the tests that need no database server: those of every library and binary, the integration tests that are named, the
# simulation and the model.
#
#   chaos/test-quick.sh INTEGRATION_TEST…
set -euo pipefail
cd "$(dirname "$0")/.."
output=$(mktemp)
trap 'rm -f "$output"' EXIT

# These two only compute, so they use the time in which the others wait. musl's allocator has one lock, which makes them slower on
# several threads than on one: the model eightfold.
RUST_TEST_THREADS=1 nice -n 19 chaos/test.sh --test model --test sim >"$output" 2>&1 &
simulation=$!
status=0
REGENT_LIVE=0 chaos/test.sh --lib --bins "${@/#/--test=}" || status=$?
wait "$simulation" || status=$?
cat "$output"
exit "$status"
