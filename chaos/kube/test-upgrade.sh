#!/usr/bin/env bash
# An object of kind Database comes from PostgreSQL 17 to 18 under a writer, its controller killed again and again, on a real Kubernetes of three nodes and a real S3 server that this
# starts and ends (root only):
#
#   version: "18" ─► rehearsed ─► a word ─► 18, and no acknowledged row is lost ─► taken back ─► another word ─► 18 ─► the old data go
#
#   chaos/kube/test-upgrade.sh [--programs DIR] [--keep]
#
# The options are explained in life.sh.
set -euo pipefail
. "$(dirname "$0")/life.sh"
. "$(dirname "$0")/writer.sh"
begin_life upgrade --engine postgres "$@"

object() { kubectl -n grows get database shop -o json | jq -er "$1"; }
says() { object .status.says | grep -F -- "$1"; }
# three MAJOR: what was told before the data were exchanged does not count, and no pod is still to be replaced.
three() {
  object ".status | .copies == \"3/3\" and (.dataVersion | startswith(\"$1\"))" &&
    kubectl -n grows get statefulset shop -o json | jq -e '.status | .updatedReplicas == 3 and .readyReplicas == 3'
}
annotate() { kubectl -n grows annotate database shop --overwrite "regent.dev/$1" >/dev/null; }
sql() {
  local told
  mapfile -t told < <(kubectl -n grows get secret shop-owner -o json | jq -r '.data | .user, .password | @base64d')
  as grows shop "${told[0]:-}" "${told[1]:-}" "$1"
}
serves() { [ "$(sql "SELECT current_setting('server_version_num')::int / 10000")" = "$1" ]; }
lets_go() { kubectl -n grows get statefulset shop -o json | jq -e '.spec.template.metadata.annotations["regent.dev/older-image"] == null'; }
look() {
  { kubectl -n grows get database shop -o yaml | sed -n '/^status:/,$p'; kubectl -n grows get pods -o wide
    kubectl -n grows get events --sort-by=.lastTimestamp | tail -n 15; kubectl -n regent-system logs deployment/regent-databases --tail=10
    kubectl -n grows logs shop-2 --all-containers --prefix --tail=25 --ignore-errors=true; } 2>&1 | cut -c1-400 >&2 || true
}

play() {
  trap 'rm -f "${goes_on:-}"' EXIT
  "$here/images.sh" pack postgres 18 "$state/postgres-18.tar"
  "$here/images.sh" load "$state/postgres-18.tar" --name "$name" >/dev/null 2>&1 || fail 'the image of PostgreSQL 18 could not be loaded'
  rm "$state/postgres-18.tar"
  kubectl create namespace grows >/dev/null
  kubectl -n grows create secret generic keys --from-env-file=<(sed 's/ = /=/' "$REGENT_LIVE_STORE_OPTIONS") >/dev/null
  took 'an image of PostgreSQL 18'
  jq -n '{ apiVersion: "regent.dev/v1alpha1", kind: "Database", metadata: { name: "shop", namespace: "grows" },
    spec: { engine: "postgres", version: "17", storage: "1Gi", cpu: "200m", memory: "1Gi", backup: { store: "s3://backups/upgrade", secret: "keys" },
      pod: { metadata: { annotations: {
        "regent.dev/settings": ({ durability: "sync", lease_ms: 9000, rpc_timeout_ms: 900, stop_budget_ms: 2250, kill_budget_ms: 900, health_budget_ms: 4500 } | tojson) } } } } }' |
    kubectl apply -f - >/dev/null
  within 180 'the first table' sql 'CREATE TABLE written (n int PRIMARY KEY)'
  within 180 'three copies' three 17
  took 'a database of PostgreSQL 17'
  begin_writes grows
  kubectl -n grows patch database shop --type merge -p '{"spec":{"version":"18"}}' >/dev/null
  within 420 'a rehearsal, and what it has told' says 'regent.dev/upgrade=18 '
  serves 17 || fail 'nobody has decided yet'
  gap "rehearsed, $(object .status.says | grep -o 'about [0-9]* s')"
  annotate upgrade=18
  within 420 'the new server' serves 18
  within 420 'three copies of the new data' three 18
  gap 'upgraded, and copied by the others'
  end_writes sql 'SELECT n FROM written'
  sql 'INSERT INTO written VALUES (0)'
  annotate restore=undo
  within 180 'the old server' serves 17
  [ "$(sql 'SELECT count(*) FROM written WHERE n = 0')" = 0 ] || fail 'these are not the data of before'
  within 240 'three copies of the old data' three 17
  took 'taken back'
  says 'regent.dev/restore=done' >/dev/null || fail 'nobody says that the newer data are kept'
  annotate restore=done
  within 60 'another word to say' says 'regent.dev/upgrade=18/2 '
  annotate upgrade=18/2
  within 420 'the new server' serves 18
  within 420 'three copies of the new data' three 18
  annotate restore=done/2
  within 120 'pods without the old programs' lets_go
  # Its volumes are folders on this machine's disk, which may be nearly full: nothing else may be said.
  within 420 'that all is as wanted' object '.status | (.says | . == "" or startswith("the volume of ")) and .copies == "3/3"
    and .upgrade == null and all(.conditions[]; .status == "True")'
  took 'upgraded again, and the old data let go'
}

live grows --set databases.enabled=true
