#!/usr/bin/env bash
# What an object of kind Database does by itself or by a word, under a writer, while its controller is killed again and again; on a real
# Kubernetes of three nodes that this starts and ends (root only):
#
#   a volume is 85 % full ─► all are full to the last byte ─► new passwords ─► MySQL, MariaDB: another series, tried on a replica first
#
# Volumes are file systems in memory that have their size; this script is the storage that makes them larger when a claim asks for it.
#
#   chaos/kube/test-growth.sh [--engine mysql|mariadb|postgres] [--programs DIR] [--keep]
#
# The options are explained in life.sh.
set -euo pipefail
. "$(dirname "$0")/life.sh"
. "$(dirname "$0")/writer.sh"
begin_life growth "$@"

object() { kubectl -n grows get database shop -o json | jq -er "$1"; }
is_well() { object '.status | .says == "" and .copies == "3/3"'; }
annotate() { kubectl -n grows annotate database shop --overwrite "regent.dev/$1" >/dev/null; }
sql() {
  local told
  mapfile -t told < <(kubectl -n grows get secret shop-owner -o json | jq -r '.data | .user, .password | @base64d')
  as grows shop "${told[0]:-}" "${told[1]:-}" "$1"
}
on() { "$here/node.sh" exec "$@"; }
place() { echo "$state/$1/volumes/growing"; }
look() {
  { kubectl -n grows get databases,pods,pvc -o wide; kubectl -n grows get events --sort-by=.lastTimestamp | tail -n 10
    kubectl -n grows exec shop-0 -c regent-agent -- /regentctl list; tail -n 3 "$state/log/$name.writer"; } 2>&1 | cut -c1-400 >&2 || true
}

volumes() {
  local node
  kubectl delete persistentvolumes n{1,2,3}-growing --ignore-not-found >/dev/null
  for node in n1 n2 n3; do
    # shellcheck disable=SC2016 # of the shell in the node
    on "$node" sh -c 'mkdir -p "$1"; ! mountpoint -q "$1" || umount "$1"; mount -t tmpfs -o size=1G,mode=755 growing "$1"' sh "$(place "$node")"
    jq -n --arg node "$node" --arg path "$(place "$node")" '{ apiVersion: "v1", kind: "PersistentVolume", metadata: { name: "\($node)-growing" },
      spec: { capacity: { storage: "1Gi" }, accessModes: ["ReadWriteOnce"], storageClassName: "growing", local: { $path },
        nodeAffinity: { required: { nodeSelectorTerms: [{ matchExpressions: [{ key: "kubernetes.io/hostname", operator: "In", values: [$node] }] }] } } } }'
  done | kubectl apply -f - >/dev/null
  jq -n '{ apiVersion: "storage.k8s.io/v1", kind: "StorageClass", metadata: { name: "growing" }, provisioner: "kubernetes.io/no-provisioner",
    volumeBindingMode: "WaitForFirstConsumer", allowVolumeExpansion: true }' | kubectl apply -f - >/dev/null
}

# have SIZE: gives each volume what its claim asks for; succeeds when all have SIZE.
have() {
  local claim volume size
  while read -r claim volume size; do
    on "${volume%-growing}" mount -o "remount,size=${size%i}" "$(place "${volume%-growing}")" </dev/null
    kubectl patch persistentvolume "$volume" -p "{\"spec\":{\"capacity\":{\"storage\":\"$size\"}}}"
    kubectl -n grows patch pvc "$claim" --subresource status -p "{\"status\":{\"capacity\":{\"storage\":\"$size\"}}}"
  done < <(kubectl -n grows get pvc -o json | jq -r '.items[] | select(.spec.resources.requests.storage != .status.capacity.storage) |
    "\(.metadata.name) \(.spec.volumeName) \(.spec.resources.requests.storage)"')
  kubectl -n grows get pvc -o json | jq -e --arg size "$1" 'all(.items[]; .status.capacity.storage == $size)'
}

# fill NODE PERCENT: so that so much of its volume is taken.
fill() {
  # shellcheck disable=SC2016 # of the shell in the node
  on "$1" sh -c 'set -- "$1" "$2" $(df -B1 --output=size,used "$1" | tail -n 1)
    head -c $(($3 * $2 / 100 - $4)) /dev/zero >>"$1/ballast" 2>/dev/null || true' sh "$(place "$1")" "$2"
}

play() {
  local node version old='' new
  trap 'rm -f "${goes_on:-}"' EXIT
  new=$("$here/images.sh" list | sed -n "s|.*/$engine:||p")
  case $engine in mysql) old=8.4 ;; mariadb) old=10.11 ;; esac
  if [ -n "$old" ]; then
    "$here/images.sh" pack "$engine" "$old" "$state/older.tar"
    "$here/images.sh" load "$state/older.tar" --name "$name" >/dev/null 2>&1 || fail "the image of $engine $old could not be loaded"
    rm "$state/older.tar"
  fi
  version=${old:-$new}
  volumes
  kubectl create namespace grows >/dev/null
  jq -n --arg engine "$engine" --arg version "$version" '{ apiVersion: "regent.dev/v1alpha1", kind: "Database", metadata: { name: "shop", namespace: "grows" },
    spec: { $engine, $version, storage: "1Gi", storageLimit: "5Gi", storageClass: "growing", cpu: "200m", memory: "1Gi", protected: false,
      backup: { store: "none" }, pod: { metadata: { annotations: { "regent.dev/settings":
        ({ lease_ms: 9000, rpc_timeout_ms: 900, stop_budget_ms: 2250, kill_budget_ms: 900, health_budget_ms: 4500 } | tojson) } } } } }' |
    kubectl apply -f - >/dev/null
  within 180 'the first table' sql 'CREATE TABLE written (n int PRIMARY KEY)'
  within 180 'three copies' is_well
  begin_writes grows
  took "a database of $engine $version"

  fill n2 85
  within 240 'larger volumes' have 2Gi
  gap 'a volume was 85 % full, and all have grown'
  for node in n1 n2 n3; do fill "$node" 101; done
  within 240 'larger volumes' have 3Gi
  within 300 'that all is well again' is_well
  gap 'all were full to the last byte, and have grown'
  for node in n1 n2 n3; do on "$node" rm "$(place "$node")/ballast"; done

  annotate new-passwords=24h
  within 120 'new passwords' object '.status.passwords.says | startswith("the Secrets have new ones")'
  gap 'new passwords'

  if [ -n "$old" ]; then
    kubectl -n grows patch database shop --type merge -p "{\"spec\":{\"version\":\"$new\"}}" >/dev/null
    within 420 'a replica that has tried it' object ".status.says | contains(\"regent.dev/upgrade=$new\")"
    gap "one replica has tried $new"
    annotate "upgrade=$new"
    within 600 'the new series' object ".status | .says == \"\" and .copies == \"3/3\" and (.dataVersion | startswith(\"$new\"))"
    gap "all have $new"
  fi
  end_writes sql 'SELECT n FROM written'
  [ "$(kubectl -n grows get pvc data-shop-0 -o jsonpath='{.metadata.annotations.regent\.dev/data}')" = "$engine $new" ] || fail 'volumes do not say what they hold'
}

live grows --set databases.enabled=true
