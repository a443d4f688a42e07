#!/usr/bin/env bash
# Measures the archiver and restore planning on a synthetic archive with a piece every 5 seconds (root only).
#
#   benches/retention/run.sh ENGINE
#
#   DAYS         length of the archive (default 90)
#   STORE        s3 (simulated; the default) or directory
#   LATENCY_MS   of each S3 request (default 20)
#   REPORT       file for the figures as JSON
#   REGENT_BIN   the agent; regentctl lies beside it
set -euo pipefail
bench=$(cd "$(dirname "$0")" && pwd)
chaos=$bench/../../chaos
[ $# -gt 0 ] || { sed -n '2,/^set/{s/^# \{0,1\}//;/^set/d;p}' "$0" >&2; exit 2; }

"$chaos/prepare.sh" "$bench/packages.txt"
[ -z "${REPORT:-}" ] || REPORT=$(realpath "$REPORT")
PYTHONPATH=$chaos/data:$chaos/blackbox REGENT_SUITE=$bench exec "$chaos/data/run.sh" "$@" -c "$chaos/pytest.ini" -s .
