#!/bin/sh
# Restarts nothing. A package manager cannot know what the other members are doing, and a primary whose agent
# finds no majority within the lease is fenced.
set -e

systemd-sysusers regent.conf
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload || true

if systemctl is-active --quiet regent-agent.service; then
  echo 'Regent keeps running its previous version. To finish an upgrade, run this on each member, the primary last:'
  echo '  systemctl reload regent-agent && systemctl try-restart regent-archive'
  echo "Before the next member, check that 'regentctl list' shows all replicas in sync."
elif [ ! -e /etc/regent/regent.yaml ]; then
  echo "To create a cluster, run 'regent init'. To join one, run the 'regent join' line that it printed."
fi
