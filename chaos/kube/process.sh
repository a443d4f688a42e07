# Starts and ends the processes of a cluster; read by the scripts beside it (not a program of its own).
# Each process has a file with its PID and the instant that it started, so that a PID that was given to another is never ended.
# shellcheck shell=bash disable=SC2154

. "$(dirname "${BASH_SOURCE[0]}")/../verdict.sh"

mark=REGENT_KUBE_STATE # in the environment of every process of a cluster: finds those whose file was never written

# The start of a process in ticks since boot; empty if there is none, or only its entry is left that nobody has collected.
started_at() {
  local stat
  { stat=$(<"/proc/$1/stat"); } 2>/dev/null || return 0
  read -ra stat <<<"${stat##*) }"
  [ "${stat[0]}" = Z ] || echo "${stat[19]}"
}

# start NAME PROGRAM ARGUMENT…: runs it in the background, in the network namespace $inside if that is set.
start() {
  local process=$1 enter=()
  shift
  [ -z "${inside:-}" ] || enter=(nsenter "--net=/run/netns/$inside" --)
  env "$mark=$state" setsid "${enter[@]}" "$@" </dev/null >>"$state/log/$process.log" 2>&1 9>&- &
  printf '%s %s\n' "$!" "$(started_at "$!")" >"$state/run/$process.pid"
}

# Prints the PID of a process that runs, else nothing.
pid_of() {
  local pid since
  [ -e "$state/run/$1.pid" ] || return 0
  read -r pid since <"$state/run/$1.pid" || return 0
  [ -z "$since" ] || [ "$(started_at "$pid")" != "$since" ] || echo "$pid"
}

# Whether the cluster can be reused. Its files alone do not tell: they outlive a reboot and an aborted start.
is_up() { [ -e "$state/started" ] && [ -n "$(pid_of kube-apiserver)" ]; }

# stop NAME [SIGNAL]: ends it and waits until it is gone; after 10 s by force.
stop() {
  local pid i
  pid=$(pid_of "$1")
  if [ -n "$pid" ]; then
    kill "-${2:-TERM}" "$pid" 2>/dev/null || true
    for ((i = 0; i < 200; i++)); do
      [ -n "$(pid_of "$1")" ] || break
      [ "$i" != 100 ] || kill -KILL "$pid" 2>/dev/null || true
      sleep 0.1
    done
    [ -z "$(pid_of "$1")" ] || fail "process $pid ($1) does not end"
  fi
  rm -f "$state/run/$1.pid"
}

# The end of a process's log, for an error message.
log_tail() { tail -n 15 "$state/log/$1.log" 2>/dev/null | cut -c 1-300 | sed 's/^/    /' >&2 || true; }

# await SECONDS WHAT LOG COMMAND…: repeats the command until it succeeds; says what was awaited, with the end of the log, if it never does.
await() {
  local limit=$1 what=$2 log=$3 deadline=$((SECONDS + $1))
  shift 3
  until "$@" >/dev/null 2>&1; do
    if [ -e "$state/run/$log.pid" ] && [ -z "$(pid_of "$log")" ]; then
      log_tail "$log"
      fail "$log has ended; its log is $state/log/$log.log"
    fi
    if [ "$SECONDS" -ge "$deadline" ]; then
      log_tail "$log"
      timed_out "waited ${limit} s for $what; see $state/log"
    fi
    sleep 0.1
  done
}

# PIDs of all processes that carry the mark of this cluster.
marked() {
  { grep -lzxF "$mark=$state" /proc/[0-9]*/environ 2>/dev/null || true; } | sed 's|/proc/||; s|/environ||'
}
