#!/bin/sh
set -e

# On removal, dpkg passes "remove" and rpm passes 0. Anything else is an upgrade.
[ "$1" = remove ] || [ "$1" = 0 ] || exit 0

# This transient unit exists only while a join token is valid.
systemctl stop regent-join.service 2>/dev/null || true

# The agent stops before the supervisor, so that a primary can switch over.
for unit in regent-virtual-ip regent-proxy regent-agent regent-archive regent-supervisor; do
  [ ! -d /run/systemd/system ] || systemctl stop "$unit.service"
  systemctl disable --quiet --no-reload "$unit.service" || true
done
