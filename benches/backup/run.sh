#!/usr/bin/env bash
# Measures full backups, incremental backups and restores beside the engine's usual tool (root only).
#
#   benches/backup/run.sh ENGINE
#
#   SIZES_MB     database sizes (default "1000 10000"); the largest needs four times its size in free space
#   THREADS      for both tools (default: all CPUs)
#   REPORT       file for the figures as JSON
#   REGENT_BIN   the agent; regentctl lies beside it
set -euo pipefail
bench=$(cd "$(dirname "$0")" && pwd)
chaos=$bench/../../chaos
[ $# -gt 0 ] || { sed -n '2,/^set/{s/^# \{0,1\}//;/^set/d;p}' "$0" >&2; exit 2; }

"$chaos/prepare.sh" "$bench/packages.txt"
if [ "$1" = postgres ]; then
  # shellcheck source=/dev/null
  PGBACKREST_ROOT=$(. "$chaos/rootfs/debian.sh" && debian_root pgbackrest trixie pgbackrest,base-files "$(cache_dir)/tools/pgbackrest-trixie")
  export PGBACKREST_ROOT
fi
[ -z "${REPORT:-}" ] || REPORT=$(realpath "$REPORT")
PYTHONPATH=$chaos/data:$chaos/blackbox REGENT_SUITE=$bench exec "$chaos/data/run.sh" "$@" -c "$chaos/pytest.ini" -s .
