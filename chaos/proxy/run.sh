#!/usr/bin/env bash
# Tests `regent proxy` on real clusters, with the harness and the variables of chaos/data/run.sh (root only).
#
#   chaos/proxy/run.sh ENGINE [PYTEST-ARGUMENT…]         chaos/proxy/run.sh postgres test_maintenance.py -s
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
case ${1:-} in
  mysql | mariadb | postgres) ;;
  *) sed -n '2,/^set/{s/^# \{0,1\}//;/^set/d;p}' "$0" >&2; exit 2 ;;
esac

# The tests import the same psycopg and PyMySQL as the stock clients.
apps=$("$here/../apps/install.sh" python)
drivers=("$apps"/python/venv/lib/python*/site-packages)
[ -z "${REPORT:-}" ] || REPORT=$(realpath "$REPORT")
PYTHONPATH=$here/../data:${drivers[0]} REGENT_SUITE=$here exec "$here/../data/run.sh" "$@"
