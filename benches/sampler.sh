#!/usr/bin/env bash
# Measures what `performance: true` costs, in about a minute (root only). MySQL and MariaDB need sysbench.
#
#   [REGENT_BIN=target/release/regent] [CLIENTS=16] [ROUNDS=5] benches/sampler.sh ENGINE
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
export REGENT_BIN=${REGENT_BIN:-$root/target/release/regent}
exec "$root/chaos/data/run.sh" "${1:?name mysql, mariadb or postgres}" -c "$root/chaos/pytest.ini" -s "$root/benches/test_sampler.py"
