#!/usr/bin/env bash
# A cluster of PostgreSQL 17 whose data are upgraded to 18: rehearsed, done, taken back (root only).
#
#   chaos/upgrade-data.sh [--running] [--programs DIR]     DIR: where `regent` and `regentctl` are, if not in target/debug. MEMBERS=1 does less
#
# Two members on this machine. By `regent upgrade`, all stopped: their servers are in a root file system that has the programs of both
# versions. With --running by `regentctl upgrade`, under a writer, as in pods: the root file system is that of the new version, and has the old
# programs as `regent carry` brings them. Every row, account and setting must be there after each step.
set -euo pipefail
top=$(cd "$(dirname "$0")/.." && pwd)
programs=${CARGO_TARGET_DIR:-$top/target}/debug running=${REGENT_UPGRADE_RUNNING:-}
while [ $# -gt 0 ]; do
  case $1 in
    --running) running=yes; shift ;;
    --programs) programs=${2:?--programs needs a folder}; shift 2 ;;
    *) sed -n '2,/^set/{s/^# \{0,1\}//;/^set/d;p}' "$0" >&2; exit 2 ;;
  esac
done
. "$top/chaos/verdict.sh"
[ "$(id -u)" = 0 ] || skip 'servers of two versions need root (mounts)'
look() { tail -n 8 "$base"/*.log >&2 2>/dev/null || true; }
fail() { look; failed "$*"; }
if [ -z "${REGENT_UPGRADE_BASE:-}" ]; then
  # Mounts of its own, which go with it.
  base=$(mktemp -d /tmp/regent-upgrade.XXXXXX)
  trap 'rm -rf "$base"' EXIT
  REGENT_UPGRADE_RUNNING=$running REGENT_UPGRADE_BASE=$base REGENT_NEW=$(REGENT_VERSIONS=postgres=18 "$top/chaos/rootfs/versions.sh" postgres) REGENT_OLD=$("$top/chaos/rootfs/build.sh" postgres) \
    unshare --mount --pid --fork --kill-child --mount-proc "$0" --programs "$programs"
  exit
fi
base=$REGENT_UPGRADE_BASE root=$base/root
mapfile -t all < <(seq "${MEMBERS:-2}")
mkdir -p "$base/layer"
mount -t tmpfs none "$base/layer"
# root_of FOLDER LOWER: a root file system of one's own, made of others.
root_of() {
  mkdir -p "$1" "$base/layer/up-${1##*/}" "$base/layer/work-${1##*/}"
  mount -t overlay overlay -o "lowerdir=$2,upperdir=$base/layer/up-${1##*/},workdir=$base/layer/work-${1##*/}" "$1"
  mkdir -p "$1/dev" "$1/proc" "$1$base"
  mount --bind /dev "$1/dev"
  mount -t proc proc "$1/proc"
}
if [ -n "$running" ]; then root_of "$root" "$REGENT_NEW"; else root_of "$root" "$REGENT_NEW:$REGENT_OLD"; fi
old=/usr/lib/postgresql/17/bin new=/usr/lib/postgresql/18/bin
for name in admin replication app; do printf 'a-%s-password\n' "$name" >"$base/$name"; done
printf '0123456789abcdef0123\n' >"$base/token"
backup=''
if [ -n "$running" ]; then
  # The process that makes backups has the programs, too.
  mkdir "$base/store"
  backup="backup: { store: \"file://$base/store\", interval_s: 1 }"
fi

# settings NUMBER FOLDER-OF-PROGRAMS [ROOT]
settings() {
  local members='' i root=${3:-$root}
  for i in "${all[@]}"; do members+="{ id: $i, name: m$i, peer: \"127.0.0.1:1${i}001\", api: \"127.0.0.1:1${i}002\", database: \"127.0.0.1:1${i}005\" }, "; done
  mkdir -p "$base/m$1/db" "$root$base/m$1"
  mountpoint -q "$root$base/m$1" || mount --rbind "$base/m$1" "$root$base/m$1"
  cat >"$base/m$1.yaml" <<YAML
cluster: shop
engine: postgres
member: { id: $1, name: m$1 }
directory: $base/m$1/agent
listen: { host: 127.0.0.1, peer: 1${1}001, api: 1${1}002, read_write: 1${1}003 }
members: [ ${members%, } ]
database:
  { data_dir: $base/m$1/db/data, run_dir: $base/m$1/run, port: 1${1}005, admin_password_file: $base/admin, replication_password_file: $base/replication,
    application: { user: app, password_file: $base/app, database: app }, server_settings: { work_mem: 7MB } }
supervisor: { socket: $base/m$1/s, command: [$2/postgres], user: "999", root: $root }
$backup
tls: { development: $base/tls }
token_file: $base/token
settings: { durability: sync, lease_ms: 9000, rpc_timeout_ms: 900, stop_budget_ms: 2250, kill_budget_ms: 900, health_budget_ms: 4500 }
YAML
}
declare -A pids
start() { "$programs/regent" run --config "$base/m$1.yaml" >>"$base/m$1.log" 2>&1 & pids[$1]=$!; }
stop() { kill "${pids[$1]}"; wait "${pids[$1]}" || true; }
ctl() { "$programs/regentctl" --address 127.0.0.1:11002,127.0.0.1:12002 --token-file "$base/token" "$@"; }
upgrade() { local member=$1; shift; "$programs/regent" upgrade --config "$base/m$member.yaml" "$@"; }
sql() { chroot "$root" env PGPASSWORD=a-app-password PGCONNECT_TIMEOUT=5 "$new/psql" -h 127.0.0.1 -p 11003 -U app -qtAc "$1" app; }
within() { wait_for "$base/said" "$@"; }
both() { [ "$(ctl list -o json | jq '[.members[] | select(.why_not == "" and .server == "running")] | length')" = "${#all[@]}" ]; }
is() { prints "$2" sql "$1"; }
refused() { if "${@:2}" >"$base/said" 2>&1 || ! grep -q "$1" "$base/said"; then cat "$base/said" >&2; fail "not refused: $1"; fi; }
began=$SECONDS
took() { printf '%6s s  %s\n' "$((SECONDS - began))" "$1"; began=$SECONDS; }

# Each row that this writer was told of must be there, whatever the cluster goes through.
writes() { # (in the background; it ends when the file goes)
  local n=0
  while [ -e "$base/writes" ]; do
    n=$((n + 1))
    if sql "INSERT INTO written VALUES ($n)" >/dev/null 2>&1; then echo "$n" >>"$base/acknowledged"; fi
  done
}
check_after_timeout() { [ ! -e "$base/writes" ] || all_written; }
all_written() {
  # After a timeout the writer is still running.
  cp "$base/acknowledged" "$base/acknowledged.copy"
  check_acknowledged "$base/acknowledged.copy" sql 'SELECT n FROM written'
  printf '          %s rows acknowledged, none lost\n' "$(wc -l <"$base/acknowledged")"
}

# As in pods: the old programs come along, one member after the other, and the cluster is upgraded while it runs.
play_running() {
  local former=$base/former i last=m${all[-1]} writer
  root_of "$former" "$REGENT_OLD"
  for i in "$root" "$former"; do mkdir -p "$i/regent-older"; done
  mkdir "$base/older"
  for i in "$root" "$former"; do mount --bind "$base/older" "$i/regent-older"; done
  cp "$programs/regent" "$former/carry"
  chroot "$former" env PATH="$PATH:$old" /carry carry /regent-older
  for i in "${all[@]}"; do settings "$i" "$old" "$former"; start "$i"; done
  within 120 'a cluster' sql 'CREATE TABLE written (n int PRIMARY KEY, what text DEFAULT md5(random()::text)); CREATE INDEX ON written (what)'
  within 120 'two members' both
  took 'a cluster of PostgreSQL 17'
  for ((i = ${#all[@]}; i > 0; i--)); do
    stop "$i"
    settings "$i" "$new"
    start "$i"
    within 120 "member $i again" both
  done
  within 30 'the old server' is "SELECT current_setting('server_version_num')::int / 10000" 17
  took 'the old programs run beside the new ones'
  touch "$base/writes"
  writes &
  writer=$!
  within 60 'somebody who makes backups' ctl backup list
  refused 'was not rehearsed' ctl upgrade --member "$last" --yes
  ctl upgrade --member "$last" --rehearse | tee "$base/told"
  grep -q 'can be upgraded' "$base/told" || fail 'the rehearsal tells no time'
  took 'rehearsed'
  ctl upgrade --member "$last" --yes
  took 'upgraded'
  within 60 'the new server' is "SELECT current_setting('server_version_num')::int / 10000 || ' ' || current_setting('work_mem')" '18 7MB'
  within 180 'two members' both
  took 'copied by the other'
  rm "$base/writes"
  wait "$writer"
  all_written
  sql 'INSERT INTO written VALUES (0)'
  mv "$base/older/version" "$base/hidden"
  refused 'whose programs this pod does not have' ctl restore --undo --yes
  mv "$base/hidden" "$base/older/version"
  ctl restore --undo --yes
  within 60 'the old server' is "SELECT current_setting('server_version_num')::int / 10000 || ' ' || count(*) FROM written WHERE n = 0" '17 0'
  within 180 'two members' both
  took 'taken back'
  ctl restore --done --yes
  ctl upgrade --member "$last" --yes
  within 180 'two members' both
  ctl restore --done --yes
  is "SELECT current_setting('server_version_num')::int / 10000" 18 || fail 'it is not the new version'
  [ -z "$(find "$base"/m*/db -maxdepth 1 -name 'data.*' \( -name '*life*' -o -name '*older*' -o -name '*newer*' \))" ] || fail 'something is left over'
  took 'upgraded again, and the old data let go'
  for ((i = ${#all[@]}; i > 0; i--)); do stop "$i"; done
}
if [ -n "$running" ]; then play_running; echo 'Everything was there after each step.'; exit; fi

for i in "${all[@]}"; do settings "$i" "$old"; start "$i"; done
within 120 'a cluster' sql 'CREATE TABLE orders (id serial PRIMARY KEY, what text); CREATE INDEX ON orders (what)'
sql "INSERT INTO orders (what) SELECT 'thing ' || n FROM generate_series(1, 20000) n"
within 120 'two members' both
took 'a cluster of PostgreSQL 17'
upgrade "${all[-1]}" --rehearse --to "$new"
took 'a rehearsal beside a replica that serves on'
refused 'still runs on\|stop Regent' upgrade 1 --to "$new"
[ "$(ctl list -o json | jq .primary)" = 1 ] || { ctl switchover --to m1 --yes >/dev/null; within 60 'two members' both; }
for ((i = ${#all[@]}; i > 0; i--)); do stop "$i"; done
[ "${#all[@]}" = 1 ] || refused 'another member was primary last' upgrade 2 --to "$new"
upgrade 1 --to "$new" | tee "$base/told"
epoch=$(sed -n 's/.*--follow \([0-9]*\)$/\1/p' "$base/told")
if [ "${#all[@]}" -gt 1 ]; then
  refused 'somebody was primary after' upgrade 2 --follow $((epoch - 1))
  upgrade 2 --follow "$epoch"
fi
for i in "${all[@]}"; do settings "$i" "$new"; start "$i"; done
within 120 'the upgraded database' is "SELECT count(*) || ' ' || current_setting('server_version_num')::int / 10000 || ' ' || current_setting('work_mem') FROM orders" '20000 18 7MB'
sql "INSERT INTO orders (what) VALUES ('new')"
within 120 'two members' both
took 'upgraded, and copied by the other'
for ((i = ${#all[@]}; i > 0; i--)); do stop "$i"; done
for i in "${all[@]}"; do upgrade "$i" --undo; settings "$i" "$old"; start "$i"; done
within 120 'the old database' is "SELECT count(*) || ' ' || current_setting('server_version_num')::int / 10000 FROM orders" '20000 17'
within 120 'two members' both
took 'taken back'
for ((i = ${#all[@]}; i > 0; i--)); do stop "$i"; done
echo 'Everything was there after each step.'
