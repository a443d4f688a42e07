#!/usr/bin/env bash
# Compares Regent, with backups and all defaults, to plain synchronous replication: saturated, and at 80 % of the rate that the
# plain replicas can apply. Every member has the same CPU quota, and is 2 ms from the others (root only).
#
#   benches/cost/run.sh ENGINE [PYTEST-ARGUMENT…]
#
#   CPU_PERCENT    each member's quota, of one core (default 40); the machine needs half a core beside three quotas
#   ROUNDS         pairs of runs at the fixed rate (default 5)
#   ROUND_SECONDS  the length of a run after its warm-up (default 20)
#   REPORT         file for the figures as JSON
#   REGENT_BIN     the agent; regentctl lies beside it
set -euo pipefail
bench=$(cd "$(dirname "$0")" && pwd)
chaos=$bench/../../chaos
[ $# -gt 0 ] || { sed -n '2,/^set/{s/^# \{0,1\}//;/^set/d;p}' "$0" >&2; exit 2; }

"$chaos/prepare.sh" "$bench/../packages.txt"
[ -z "${REPORT:-}" ] || REPORT=$(realpath "$REPORT")
PYTHONPATH=$chaos/data:$chaos/blackbox:$chaos/transient REGENT_SUITE=$bench exec "$chaos/data/run.sh" "$@" -c "$chaos/pytest.ini" -s .
