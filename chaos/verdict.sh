# Exit statuses and waits of the provisioning scripts. Source this file.
# The statuses are those of chaos/src/verdict.rs: 0 passed, 75 timed out, 77 skipped, anything else failed.
# shellcheck shell=bash

failed() { echo "FAILED: $*" >&2; exit 1; }
skip() { echo "SKIPPED: $*" >&2; exit 77; }
timed_out() { echo "TIMED OUT: $*" >&2; exit 75; }

# wait_for SECONDS WHAT LOG COMMAND…: repeats the command until it succeeds, and shows the end of LOG if it never does.
wait_for() {
  local deadline=$((SECONDS + $1))
  until "${@:4}" >/dev/null 2>&1; do
    [ "$SECONDS" -lt "$deadline" ] || { tail -n 20 "$3" >&2; timed_out "waited $1 s for $2"; }
    sleep 1
  done
}
