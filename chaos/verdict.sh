# Verdicts, waits and row checks for shell scenarios. Source this file.
# The exit statuses are those of chaos/src/verdict.rs: 0 passed, 75 timed out, 77 skipped, anything else failed.
# shellcheck shell=bash

# The status of a query that returned wrong data (EX_DATAERR).
wrong_answer=65

failed() { echo "FAILED: $*" >&2; exit 1; }
skip() { echo "SKIPPED: $*" >&2; exit 77; }

# A scenario with a writer defines check_after_timeout, so that a rerun cannot hide lost rows.
timed_out() {
  echo "TIMED OUT: $*" >&2
  if declare -F check_after_timeout >/dev/null; then check_after_timeout; fi
  exit 75
}

# prints EXPECTED COMMAND…: compares the command's output. Its status tells a wrong answer from no answer.
prints() {
  local answer
  answer=$("${@:2}") || return 1
  [ "$answer" = "$1" ] || { echo "expected '$1', got '$answer'" >&2; return "$wrong_answer"; }
}

# wait_for OUTPUT SECONDS WHAT COMMAND…: repeats the command until it succeeds, with its output in the file OUTPUT.
# At the deadline the scenario's `look` prints diagnostics. The verdict is a timeout only if no answer was wrong.
wait_for() {
  local output=$1 patience=$2 what=$3 deadline=$((SECONDS + $2)) was_wrong=''
  shift 3
  until "$@" >"$output" 2>&1; do
    [ $? != "$wrong_answer" ] || was_wrong=yes
    if [ "$SECONDS" -ge "$deadline" ]; then
      tail -n 5 "$output" >&2
      look
      [ -z "$was_wrong" ] || failed "$what: wrong answer, and no right one within $patience s"
      timed_out "waited $patience s for $what"
    fi
    sleep 1
  done
}

# check_acknowledged FILE COMMAND…: the command must print every id in the first column of FILE.
check_acknowledged() {
  local held lost
  [ -s "$1" ] || failed 'no write was acknowledged, so nothing can be checked'
  held=$("${@:2}") || failed 'cannot read the rows to compare them'
  lost=$(cut -d' ' -f1 "$1" | sort | comm -23 - <(sort <<<"$held") | wc -l)
  [ "$lost" = 0 ] || failed "$lost of $(wc -l <"$1") acknowledged rows are lost"
}
