#!/bin/sh
# Restarts nothing. A package manager cannot know what the other members are doing, and a primary whose agent
# finds no majority within the lease is fenced.
set -e

systemd-sysusers regent.conf
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload || true

if systemctl is-active --quiet regent-agent.service; then
  echo 'Regent keeps running its previous version. To finish an upgrade:'
  echo '  1. regentctl pause'
  echo '  2. On each member in turn, the primary last: systemctl kill -s KILL regent-agent && systemctl try-restart regent-archive'
  echo '  3. regentctl resume'
elif [ ! -e /etc/regent/regent.yaml ]; then
  echo "To create a cluster, run 'regent init'. To join one, run the 'regent join' line that it printed."
fi
