#!/usr/bin/env bash
# Stalls the hosts, links, volumes and agents of a real cluster with default settings. Needs root and cgroup v1.
# It takes the variables of chaos/data/run.sh.
#
#   chaos/transient/run.sh ENGINE [PYTEST-ARGUMENT…]         chaos/transient/run.sh mysql -s -k disk
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=/dev/null
. "$here/../verdict.sh"
[ -d /sys/fs/cgroup/freezer ] || skip 'the hosts are paused and throttled through cgroup v1'
"$here/../prepare.sh" "$here/packages.txt"
PYTHONPATH=$here/../data REGENT_SUITE=$here exec "$here/../data/run.sh" "$@"
