#!/usr/bin/env bash
# Prints which Kubernetes a suite of API-level tests takes: newest or oldest.
#
#   chaos/kube/turn.sh 0|1      the oldest where SEED is even (0) or odd (1); without a SEED the newest; KUBERNETES alone decides if it is set
set -euo pipefail
if [ -n "${KUBERNETES:-}" ]; then
  echo "$KUBERNETES"
elif [ -z "${SEED:-}" ] || [ $((SEED % 2)) != "${1:?say 0 or 1}" ]; then
  echo newest
else
  echo oldest
fi
