#!/usr/bin/env bash
# Takes generated schemas through every data path, and judges them with the engine's own tools (root only).
#
#   chaos/data/run.sh ENGINE [PYTEST-ARGUMENT…]         chaos/data/run.sh mariadb test_migration.py -k adoption
#
#   SEED             of the generator (default 1)
#   SERVERS          oldest or newest version of the engine (default: by SEED)
#   REGENT_VERSIONS  names a version instead, such as mysql=8.4
#   REGENT_BIN       the agent; regentctl lies beside it (default: the last build of `make scenario`)
#   REGENT_PREVIOUS  directory with the binaries of the last release (default: built by chaos/programs.sh)
#   REGENT_RELEASED  the same for 2485ba03, and REGENT_RELEASE_<commit> for any line of chaos/compat/releases.txt
#   REGENT_SUITE     directory of the tests (default: this one)
#   SAMPLE           absolute paths of the SQL files of a sample database such as pagila or sakila
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=/dev/null
. "$here/../verdict.sh"
case ${1:-} in
  mysql | mariadb | postgres) export ENGINE=$1 SEED=${SEED:-1}; shift ;;
  *) sed -n '2,/^set/{s/^# \{0,1\}//;/^set/d;p}' "$0" >&2; exit 2 ;;
esac
[ "$(id -u)" = 0 ] || skip 'the servers run in root file systems of their own, which needs root'

REGENT_BIN=$(realpath "${REGENT_BIN:-$("$here/../cargo.sh" --built)/regent}")
export REGENT_BIN PYTHONDONTWRITEBYTECODE=1
tools=$("$here/../apps/install.sh" lint)/lint
cd "${REGENT_SUITE:-$here}"
# Mounts and servers end with these namespaces. The shell is their first process, and reaps orphans.
exec unshare --mount --pid --fork --kill-child --mount-proc bash -c '"$@"; exit' - \
  "$tools/venv/bin/python" -m pytest -p reporting "$@"
