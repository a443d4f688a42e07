#!/usr/bin/env bash
# Measures the throughput by second around a switchover and a crash, with cache warming on and off (root only).
# PostgreSQL also runs under Patroni.
#
#   benches/warming/run.sh ENGINE [PYTEST-ARGUMENT…]
#
#   SCALE        multiplies 64 MB of cache, 320 MB of rows and 32 MB of hot rows (default 1); 10 needs 30 GB of free space
#   READ_IOPS    the limit of each volume (default 300); keep it well below the 2,800 queries a second
#   REBUILD      0 skips the rebuild of the table
#   REPORT       file for the figures as JSON; benches/warming/plot.py draws such files
#   REGENT_BIN   the agent; regentctl lies beside it
set -euo pipefail
bench=$(cd "$(dirname "$0")" && pwd)
chaos=$bench/../../chaos
[ $# -gt 0 ] || { sed -n '2,/^set/{s/^# \{0,1\}//;/^set/d;p}' "$0" >&2; exit 2; }

"$chaos/prepare.sh" "$bench/packages.txt"
[ -z "${REPORT:-}" ] || REPORT=$(realpath "$REPORT")
PYTHONPATH=$chaos/data:$chaos/blackbox:$chaos/transient REGENT_SUITE=$bench exec "$chaos/data/run.sh" "$@" -c "$chaos/pytest.ini" -s .
