# Common setup of test.sh and scenario.sh. Source this file from the root of the checkout.
# shellcheck shell=bash

# Builds regent, regentctl and regent-chaos without optimization, and prints the path of regent-chaos.
# A test target brings the binaries of its package. `cargo build` would select other features and recompile the dependencies.
build_harness() {
  cargo test --quiet --workspace --locked --no-run --test cli --test regentctl --test checks >&2 || return
  realpath "${CARGO_TARGET_DIR:-target}/debug/regent-chaos"
}

# The outermost script lists the reruns and allowed skips of everything under it when it exits.
if [ -z "${REGENT_SUMMARY:-}" ]; then
  REGENT_SUMMARY=$(mktemp)
  export REGENT_SUMMARY
  trap 'cat "$REGENT_SUMMARY"; rm -f "$REGENT_SUMMARY"' EXIT
fi
