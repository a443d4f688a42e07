#!/usr/bin/env bash
# Starts a Kubernetes cluster of three nodes and an S3 server, and runs the scenarios of this directory on them (root only).
#
#   chaos/pods/run.sh [--engine ENGINE] [--programs DIRECTORY] [--keep] [PYTEST-ARGUMENT…]
#   chaos/pods/run.sh --engine mysql test_restore.py
#
#   --programs   directory with Regent's binaries (default: built by chaos/cargo.sh)
#   --keep       leave Kubernetes running for the next run; `chaos/kube/down.sh --name pods` removes it
# shellcheck source=/dev/null disable=SC2154 # layout.sh sets the cluster's paths and addresses
set -euo pipefail
chaos=$(cd "$(dirname "$0")/.." && pwd)
export ENGINE=${ENGINE:-postgres} REGENT_KUBE_NAME=${REGENT_KUBE_NAME:-pods}
programs='' keep='' tests=()
while [ $# -gt 0 ]; do
  case $1 in
    --engine) ENGINE=${2:?--engine needs mysql, mariadb or postgres}; shift ;;
    --programs) programs=${2:?--programs needs a directory}; shift ;;
    --name) REGENT_KUBE_NAME=${2:?--name needs a name}; shift ;;
    --keep) keep=yes ;;
    -h | --help) sed -n '2,8s/^# \{0,1\}//p' "$0"; exit ;;
    *) tests+=("$1") ;;
  esac
  shift
done
. "$chaos/verdict.sh"
. "$chaos/kube/layout.sh"
. "$chaos/kube/process.sh"
case $ENGINE in mysql | mariadb | postgres) ;; *) failed "unknown engine '$ENGINE': use mysql, mariadb or postgres" ;; esac
[ "$(id -u)" = 0 ] || skip 'nodes need root (namespaces, mounts, cgroups)'

if [ -n "$programs" ]; then
  REGENT_IMAGE_ARCHIVE=$("$chaos/kube/image.sh" --programs "$programs")
elif [ -z "${REGENT_IMAGE_ARCHIVE:-}" ]; then
  . "$chaos/kube/debug-image.sh"
  use_debug_image "$chaos/.."
fi
tools=$("$chaos/apps/install.sh" lint)/lint
[ -n "$keep" ] || trap '"$chaos/kube/down.sh" --name "$name"' EXIT
is_up || "$chaos/kube/up.sh" --level nodes --name "$name" >/dev/null
load_settings
"$chaos/kube/build.sh" helm >/dev/null
"$chaos/kube/images.sh" load "$REGENT_IMAGE_ARCHIVE" --name "$name" >/dev/null

export KUBECONFIG=$kubeconfig PATH=$bin:$PATH REGENT_S3_HOST=$gateway
"$chaos/archive-s3.sh" env --chdir "$chaos/pods" "$tools/venv/bin/python" -Bm pytest --capture=no "${tests[@]}"
