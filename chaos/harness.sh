# Common setup of test.sh and scenario.sh. Source this file from the root of the checkout.
# shellcheck shell=bash

# Builds regent-chaos, regent, regentctl and the binary in ALSO_BUILD, and prints the path of regent-chaos. With REGENT_BIN it builds
# no product. The whole workspace is selected, because a part of it would have other features and recompile the dependencies.
build_harness() {
  local programs=(regent-chaos)
  [ -n "${REGENT_BIN:-}" ] || programs+=(regent regentctl ${ALSO_BUILD:+"$ALSO_BUILD"})
  chaos/cargo.sh build --quiet --workspace "${programs[@]/#/--bin=}" >&2 || return
  echo "$(chaos/cargo.sh --built)/regent-chaos"
}

# The scripts below this one may run in other directories.
[ -z "${REGENT_BIN:-}" ] || REGENT_BIN=$(realpath "$REGENT_BIN")

# The outermost script lists the reruns and allowed skips of everything under it when it exits.
if [ -z "${REGENT_SUMMARY:-}" ]; then
  REGENT_SUMMARY=$(mktemp)
  export REGENT_SUMMARY
  trap 'cat "$REGENT_SUMMARY"; rm -f "$REGENT_SUMMARY"' EXIT
fi
