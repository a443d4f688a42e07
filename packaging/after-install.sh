#!/bin/sh
# Restarts nothing. A package manager cannot know what the other members are doing, and a primary whose agent
# finds no majority within the lease is fenced.
set -e

systemd-sysusers regent.conf
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload || true

if systemctl is-active --quiet regent-agent.service; then
  echo "Regent keeps running its previous version. When all members have this package, run 'regentctl restart' on one of them."
  echo "Agents older than 0.6 first need 'systemctl reload regent-agent', one member at a time."
elif [ ! -e /etc/regent/regent.yaml ]; then
  echo "To create a cluster, run 'regent init'. To join one, run the 'regent join' line that it printed."
fi
