#!/usr/bin/env bash
# Runs faults of `regent-chaos kube` on a Kubernetes cluster of three nodes, which it starts and removes. Needs root.
#
#   chaos/kube/test-nodes.sh faults|statefulset|database|apps ENGINE [OPTION OF demo.sh…]
#
#   faults        the example chart, under every fault or those in FAULTS
#   statefulset   a plain PostgreSQL StatefulSet, with faults injected through the Kubernetes API
#   database      a Database resource
#   apps          stock connection pools through the primary Service
#
# It tests the binaries of chaos/cargo.sh, unless REGENT_IMAGE_ARCHIVE and REGENT_CHAOS_BIN name another build.
set -euo pipefail
cd "$(dirname "$0")/../.."
. chaos/verdict.sh
. chaos/kube/debug-image.sh
usage='usage: test-nodes.sh faults|statefulset|database|apps ENGINE'
part=${1:?$usage} engine=${2:?$usage} name=nodes$$
shift 2
chaos=(--outage 60 ${SEED:+--seed "$SEED"})
case $part in
  faults) options=(--faults "${FAULTS:-all}") ;;
  statefulset) options=(--manifest chaos/kube/plain.yaml --elsewhere --faults 'kill-server,kill-container,kill-agent,power-cut') ;;
  database) options=(--database --faults 'change-settings,kill-server') ;;
  apps) options=(--apps --no-time-limits) chaos=() ;;
  *) failed "$usage" ;;
esac
[ "$(id -u)" = 0 ] || skip 'nodes need root (namespaces, mounts, cgroups)'

chaos/kube/build.sh >/dev/null
[ -n "${REGENT_IMAGE_ARCHIVE:-}" ] || use_debug_image "$PWD"
trap 'chaos/kube/down.sh --name "$name"' EXIT
chaos/kube/demo.sh --name "$name" --engine "$engine" --keep --rounds 1 "${chaos[@]}" "${options[@]}" "$@"
[ "$part" != statefulset ] || chaos/kube/apart.sh --name "$name"
