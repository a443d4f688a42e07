#!/usr/bin/env bash
# Has the database server parse its parameters in a scratch directory, and prints its messages. The real data are only read.
#
# Arguments: the run directory, the data directory, the length of the server's command, that command, the engine, the
# server's options. PostgreSQL's client rules are in CLIENT_RULES and CLIENT_MAPS.
set -u
run_dir=$1 data_dir=$2 server=("${@:4:$3}")
shift $((3 + $3))
engine=$1
shift

command -v "${server[0]}" >/dev/null || { echo "${server[0]} is not installed"; exit 1; }
scratch=$(mktemp -d "$run_dir/check.XXXXXX" 2>/dev/null || mktemp -d) || exit 1
trap 'rm -rf "$scratch"' EXIT
cd "$scratch" || exit 1

check_postgres() {
  local file
  set -- -D "$scratch" "$@" -c log_line_prefix= -c lc_messages=C -c log_min_messages=warning
  echo "include_if_exists 'regent_tls.conf'" >postgresql.conf
  mkdir global pg_notify
  if ! cp "$data_dir/PG_VERSION" . 2>/dev/null || ! cp "$data_dir/global/pg_control" global; then
    # Without a control file, the server checks only names and values.
    "${server[@]}" -C port "$@"
    return
  fi
  # Certificates may be named relative to the data directory.
  for file in "$data_dir"/*; do
    case ${file##*/} in
      PG_VERSION | pg_* | base | global | log | postmaster.* | postgresql.* | backup_* | tablespace_map* | *.signal) ;;
      *) ln -s "$file" . ;;
    esac
  done
  # This run loads the libraries and compares the limits with each other, without allocating shared memory.
  shared_mb=$("${server[@]}" -C shared_memory_size "$@") || return
  # This run also checks extensions' parameters and the client rules. It ends by itself, because there is no WAL.
  printf '%s\n' "${CLIENT_RULES:-host all all all reject}" >pg_hba.conf
  printf '%s\n' "${CLIENT_MAPS:-}" >pg_ident.conf
  "${server[@]}" "$@" -c listen_addresses= -c unix_socket_directories=. -c huge_pages=off -c shared_buffers=1MB -c wal_buffers=-1 \
    -c max_connections=20 -c max_worker_processes=0 -c max_logical_replication_workers=0 -c max_prepared_transactions=0 \
    -c max_locks_per_transaction=10 -c max_pred_locks_per_transaction=10 -c min_dynamic_shared_memory=0 -c archive_mode=off \
    -c dynamic_shared_memory_type=sysv -c restart_after_crash=off
}

# MySQL and MariaDB open these files only during a real start.
check_files() {
  local option path
  for option; do
    path=${option#*=}
    case ${option%%=*}=$path in
      --*ssl*=/*) [ -r "$path" ] || echo "[ERROR] ${option%%=*}: the server's user cannot read $path" ;;
      --*log*file=/*)
        [ -w "$path" ] || { [ ! -e "$path" ] && [ -w "${path%/*}/" ]; } ||
          echo "[ERROR] ${option%%=*}: the server's user cannot write $path"
        ;;
    esac
  done
}

# MySQL loads no library while it validates, and starts without one that is missing.
check_libraries() {
  local option entry directory='' entries=()
  for option; do
    case ${option%%=*} in
      --*plugin[-_]dir) directory=${option#*=} ;;
      --*plugin[-_]load[-_]add | --loose-components) IFS=';, ' read -ra entry <<<"${option#*=}" && entries+=("${entry[@]}") ;;
    esac
  done
  [ ${#entries[@]} -gt 0 ] || return 0
  [ -n "$directory" ] ||
    directory=$("${server[@]}" --no-defaults --verbose --help --datadir="$scratch" 2>/dev/null | sed -n 's/^plugin-dir  *//p')
  for option in "${entries[@]}"; do
    option=${option##*[=/]}
    [ -z "$option" ] || [ -e "$directory/${option%.so}.so" ] || echo "[ERROR] $directory has no library ${option%.so}.so"
  done
}

# The host's memory, or the container's limit if that is lower.
memory_mb() {
  local kb bytes file
  read -r _ kb _ </proc/meminfo || return
  for file in /sys/fs/cgroup/{memory.max,memory/memory.limit_in_bytes}; do
    if read -r bytes <"$file" && [ "$bytes" -lt $((kb << 10)) ]; then kb=$((bytes >> 10)); fi
  done
  echo $((kb >> 10))
} 2>/dev/null

case $engine in
  postgres) check_postgres "$@" >/dev/null ;;
  mysql)
    check_files "$@"
    check_libraries "$@"
    "${server[@]}" --no-defaults --validate-config "$@" --datadir="$scratch" --log-error-verbosity=2
    ;;
  mariadb) check_files "$@"; "${server[@]}" --no-defaults --help --verbose "$@" --datadir="$scratch" --tmpdir="$scratch" >/dev/null ;;
esac
code=$?
echo "memory_mb=$(memory_mb) shared_mb=${shared_mb:-} server exit code $code"
