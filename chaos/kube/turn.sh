#!/usr/bin/env bash
# Prints which Kubernetes a suite of API-level tests takes: newest or oldest.
#
#   chaos/kube/turn.sh 0|1      the oldest where SEED is even (0) or odd (1); without a SEED the newest; KUBERNETES alone decides if it is set
set -euo pipefail
cd "$(dirname "$0")"
if [ -n "${KUBERNETES:-}" ]; then
  if [ "$KUBERNETES" != oldest ]; then echo "$KUBERNETES"; exit; fi
elif [ -z "${SEED:-}" ] || [ $((SEED % 2)) != "${1:?say 0 or 1}" ]; then
  echo newest
  exit
fi
if ./build.sh kube-apiserver-oldest >/dev/null; then echo oldest; exit; fi
# Its modules are older than today's Go, which is no fault of what is tested.
echo 'UNSTABLE: the API server of the oldest Kubernetes could not be built: both suites take the newest' | tee -a ${REGENT_LOG_DIR:+"$REGENT_LOG_DIR/unstable"} >&2
echo newest
