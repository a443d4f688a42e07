#!/usr/bin/env bash
# Bad days of an object of kind Database, on a real Kubernetes of three nodes that this starts and ends (root only):
#
#   its first schema is not there ─► its image does not exist ─► a quota is full ─► it is deleted while it is being made
#        ─► a volume of its name is somebody else's ─► a node is lost in the middle of a roll-out, and before one
#
# Each is told with the remedy by `kubectl get databases`, and passes when that is done.
#
#   chaos/kube/test-days.sh [--engine mysql|mariadb|postgres] [--programs DIR] [--keep]
#
# The options are explained in life.sh.
set -euo pipefail
. "$(dirname "$0")/life.sh"
begin_life days "$@"

says() { kubectl -n days get database "$1" -o jsonpath='{.status.says}' | grep -E -- "$2"; }
is_so() { [ "$(kubectl -n days get database "$1" -o jsonpath="{.status.conditions[?(@.type=='$2')].status}")" = True ]; }
changed() { kubectl -n days patch database "$1" --type merge -p "$2" >/dev/null; }
look() {
  { kubectl -n days get databases,pods,resourcequotas -o wide; kubectl -n days get events --sort-by=.lastTimestamp | tail -n 15
    kubectl -n regent-system logs deployment/regent-databases --tail=10; } 2>&1 | cut -c1-300 >&2 || true
}
database() {
  jq -n --arg name "$1" --arg engine "$engine" --argjson more "$2" '{ apiVersion: "regent.dev/v1alpha1", kind: "Database", metadata: { name: $name, namespace: "days" },
    spec: ({ engine: $engine, storage: "1Gi", cpu: "200m", memory: "1Gi", backup: { store: "none" } } + $more) }' | kubectl apply -f - "${@:3}" >/dev/null
}
password() { kubectl -n days get secret shop-owner -o jsonpath='{.data.password}' | base64 -d; }
gone() { [ -z "$(kubectl -n days get pods -l "regent.dev/cluster=$1" -o name)" ]; }
is_one_too_many() { { database more '{}' --dry-run=server 2>&1 || true; } | grep 'exceeded quota: one'; }
rows() { prints "$1" as days shop app_owner "$(password)" 'SELECT count(*) FROM goods'; }

play() {
  local version
  # A cluster that is kept has all its nodes, however this ends.
  trap '[ -z "${node:-}" ] || "$here/node.sh" start "$node" --name "$name" >/dev/null 2>&1 || true' EXIT
  version=$("$here/images.sh" list | sed -n "s|.*/$engine:||p")
  kubectl create namespace days >/dev/null
  database shop "{\"version\": \"$version.1\", \"firstSchema\": \"tables\"}"
  within 90 'a word about the schema' says shop 'no ConfigMap tables'
  kubectl -n days create configmap tables --from-literal=goods.sql='CREATE TABLE goods (id int PRIMARY KEY); INSERT INTO goods VALUES (1), (2);' >/dev/null
  within 240 'a word about the image' says shop 'ErrImagePull|ImagePullBackOff|ErrImageNeverPull'
  changed shop "{\"spec\": {\"version\": \"$version\"}}"
  within 300 'the database with its first schema' rows 2
  within 180 'that all is as wanted' is_so shop Settled
  took 'a schema that was missing, and an image that does not exist'

  kubectl -n days create quota full --hard=pods=3 >/dev/null
  changed shop '{"spec": {"members": 4}}'
  within 60 'a word about the quota' says shop 'exceeded quota: full.*larger quota'
  rows 2 || fail 'a full quota stops the database'
  changed shop '{"spec": {"members": 3}}'
  within 60 'that all is as wanted' is_so shop Settled
  kubectl -n days delete quota full >/dev/null
  kubectl -n days create quota one --hard=count/databases.regent.dev=1 >/dev/null
  within 90 'that a second database is refused' is_one_too_many
  kubectl -n days delete quota one >/dev/null
  took 'a quota that is full'

  database late '{"protected": false}'
  within 30 'its StatefulSet' kubectl -n days get statefulset late
  kubectl -n days delete database late --timeout=60s >/dev/null
  within 180 'the end of its pods' gone late
  took 'a deletion while it is being made'

  jq -n '{ apiVersion: "v1", kind: "PersistentVolumeClaim", metadata: { name: "data-theirs-0", namespace: "days" },
    spec: { accessModes: ["ReadWriteOnce"], resources: { requests: { storage: "1Gi" } } } }' | kubectl apply -f - >/dev/null
  database theirs '{"protected": false}'
  within 60 'a word about the volume' says theirs 'PersistentVolumeClaim data-theirs-0.*somebody else'
  gone theirs || fail "a pod has got somebody else's volume"
  took "a volume of its name that is somebody else's"

  changed shop '{"spec": {"settings": {"max_connections": "150"}}}'
  within 120 'a pod that is replaced' says shop 'changed first|started or replaced'
  # The last pod is replaced first, and the primary is the first one by then.
  node=$(kubectl -n days get pod shop-1 -o jsonpath='{.spec.nodeName}')
  "$here/node.sh" stop "$node" --name "$name"
  within 240 'writes without that node' as days shop app_owner "$(password)" 'DELETE FROM goods WHERE id = 3; INSERT INTO goods VALUES (3)'
  "$here/node.sh" start "$node" --name "$name"
  within 600 'the end of the roll-out' is_so shop Settled
  within 240 'all copies' is_so shop Redundant
  rows 3 || fail 'rows are missing'
  took 'a node that is lost in a roll-out'

  node=$(kubectl -n days get pod shop-0 -o jsonpath='{.spec.nodeName}')
  "$here/node.sh" stop "$node" --name "$name"
  within 240 'that a copy is missing' kubectl -n days wait database shop --for=jsonpath='{.status.copies}=2/3' --timeout=5s
  changed shop '{"spec": {"settings": {"max_connections": "160"}}}'
  within 120 'that the change waits' says shop 'is replaced when shop-0 has all data'
  within 60 'writes without that node' as days shop app_owner "$(password)" 'DELETE FROM goods WHERE id = 4; INSERT INTO goods VALUES (4)'
  "$here/node.sh" start "$node" --name "$name"
  within 600 'the end of the roll-out' is_so shop Settled
  within 60 'all rows' rows 4
  took 'a change while a node is lost'
  kubectl get databases -A
}

live days --set databases.enabled=true
