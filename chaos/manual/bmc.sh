#!/bin/sh
# The power switch of a test machine. ipmi_sim calls it for each chassis command.
#
#   bmc.sh NUMBER get power        bmc.sh NUMBER set power 0        bmc.sh NUMBER unplug
set -eu
machine=${group:?}/m$1

unplug() {
  # The link goes first, because a machine without power resets no connection.
  ip link delete "v$1" 2>/dev/null || true
  echo 1 >"$machine/cgroup.kill"
}

case "$2 ${3:-} ${4:-}" in
  # Like a hypervisor, it reports a suspended machine as off.
  'get power ') if [ -e "${work:?}/suspended-db$1" ]; then echo power:0; else sed -n 's/^populated /power:/p' "$machine/cgroup.events"; fi ;;
  'set power 0') echo "db$1" >>"${work:?}/power-offs"; unplug "$1" ;;
  'unplug  ') unplug "$1" ;;
  *) exit 1 ;;
esac
