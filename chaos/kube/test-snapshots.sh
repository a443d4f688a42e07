#!/usr/bin/env bash
# Snapshots of volumes on a real Kubernetes of three nodes, with a CSI driver whose snapshots are atomic, the real snapshot-controller, and a
# real S3 server, all of which this starts and ends (root only). Somebody writes and changes definitions all the time:
#
#   a snapshot can be used after 10 s ─► a new database from it serves after 30 s, here and in another namespace ─► one with the log behind it
#        ─► a storage that copies file by file is found out ─► the controller is killed while one is cut, pods while they begin with it
#        ─► the snapshot goes with its object
#
#   chaos/kube/test-snapshots.sh [--engine mysql|mariadb|postgres] [--programs DIR] [--keep]
#
# The options are explained in life.sh.
set -euo pipefail
. "$(dirname "$0")/life.sh"
begin_life snapshots "$@"

look() {
  { kubectl get databases,backups,volumesnapshots,jobs,pvc,pods -A -o wide; kubectl get events -A --sort-by=.lastTimestamp | tail -n 20
    kubectl -n regent-system logs deployment/regent-databases --tail=10; tail -n 5 "$state"/log/csi-*.log; } 2>&1 | cut -c1-300 >&2 || true
}

# client NAMESPACE NAME ACCOUNT: a client of a pod's router that reads statements.
client() {
  local pod password user
  pod=$(kubectl -n "$1" get pods -l "regent.dev/cluster=$2" --field-selector status.phase=Running -o name | sed -n 1p)
  user=$(kubectl -n "$1" get secret "$2-$3" -o jsonpath='{.data.user}' | base64 -d)
  password=$(kubectl -n "$1" get secret "$2-$3" -o jsonpath='{.data.password}' | base64 -d)
  if [ "$engine" = postgres ]; then
    kubectl -n "$1" exec -i "$pod" -c database -- env PGPASSWORD="$password" PGCONNECT_TIMEOUT=5 psql -h 127.0.0.1 -p 6001 -U "$user" -v ON_ERROR_STOP=1 -qtA app
  else
    local more=()
    [ "$engine" = mysql ] || more=(--skip-ssl-verify-server-cert)
    kubectl -n "$1" exec -i "$pod" -c database -- env MYSQL_PWD="$password" "$engine" "${more[@]}" --connect-timeout=5 -h 127.0.0.1 -P 6001 "-u$user" -N app
  fi
}
# sql NAMESPACE NAME STATEMENT [ACCOUNT]
sql() { client "$1" "$2" "${4:-app}" <<<"$3"; }
# paced SECONDS: a line each. Writers without a pause would take the whole machine, and their log as long to apply as it took to write.
paced() { while read -r line; do echo "$line" && sleep "$1" || break; done; }
newest() { sql shots shop 'SELECT coalesce(max(id), 0) FROM orders'; }
# is KIND NAME FIELD PATTERN, in the namespace shots
is() { [[ $(kubectl -n shots get "$1" "$2" -o jsonpath="{$3}" 2>/dev/null) =~ ^($4)$ ]]; }

is_gone() { [ -z "$(kubectl -n shots get "$1" "$2" --ignore-not-found -o name)" ]; }

# apply KIND NAMESPACE NAME SPEC
apply() { jq -n --arg kind "$1" --arg namespace "$2" --arg name "$3" --argjson spec "$4" '{ apiVersion: "regent.dev/v1alpha1", kind: $kind, metadata: { $namespace, $name }, $spec }' | kubectl apply -f - >/dev/null; }
backup() { apply Backup shots "$1" "{\"database\": \"shop\", \"method\": \"snapshot\"${2:+, \"snapshotClass\": \"$2\"}}"; }
# database NAMESPACE NAME MEMBERS MORE
database() {
  apply Database "$1" "$2" "$(jq -n --arg engine "$engine" --argjson members "$3" --argjson more "$4" '{ $engine, $members, storage: "1Gi", storageClass: "snapshots",
    cpu: "200m", memory: "1Gi", protected: false, pod: { metadata: { annotations: { "regent.dev/settings":
      ({ durability: "sync", lease_ms: 9000, rpc_timeout_ms: 900, stop_budget_ms: 2250, kill_budget_ms: 900, health_budget_ms: 4500 } | tojson) } } } } + $more')"
}
# whole NAMESPACE NAME LEAST MOST: a database that has each order from the first to one between these, and can tell its definitions.
whole() {
  prints whole sql "$1" "$2" "SELECT CASE WHEN count(*) = max(id) AND max(id) BETWEEN $3 AND $4 THEN 'whole' ELSE concat(count(*), ' up to ', max(id)) END FROM orders" &&
    sql "$1" "$2" 'SELECT count(*) FROM information_schema.routines' >/dev/null
}
# swift SECONDS WORDS COMMAND…: tells how long it took beside this aim. A busy machine may take four times as long.
swift() {
  within $(($1 * 4)) "${@:2}"
  took "$2 (the aim: $1 s)"
}

# Waits for the beginning of the database in the volume of a pod.
begins() {
  local i container='.status.initContainerStatuses[?(@.name=="regent-restore")].state'
  for ((i = 0; i < 1200; i++)); do
    [ -z "$(kubectl -n shots get pod "$1" -o jsonpath="{$container.running}{$container.terminated}" 2>/dev/null)" ] || return 0
    sleep 0.1
  done
  look
  timed_out "pod $1 does not begin"
}

play() {
  local before at since pause routine='CREATE PROCEDURE p() SELECT 1; DROP PROCEDURE p;' writers=()
  trap 'kill $(jobs -p) 2>/dev/null || true' EXIT
  "$here/csi.sh" --name "$name"
  took 'volumes with snapshots, whose driver keeps the rules'
  kubectl create namespace shots >/dev/null
  kubectl create namespace copy >/dev/null
  kubectl -n shots create secret generic keys --from-env-file=<(sed 's/ = /=/' "$REGENT_LIVE_STORE_OPTIONS") >/dev/null
  database shots shop 3 '{ "backup": { "store": "s3://backups/snapshots", "secret": "keys" } }'
  within 180 'the first table' sql shots shop 'CREATE TABLE orders (id bigint PRIMARY KEY)' owner
  within 180 'three copies' is database shop .status.copies 3/3
  took 'three members'
  within 240 'that it is recoverable' is database shop '.status.conditions[?(@.type=="Recoverable")].status' True

  # One after the other, so that a missing one is seen.
  seq 1 99999999 | sed 's/.*/INSERT INTO orders VALUES (&);/' | paced 0.02 | client shots shop app >"$state/log/writer" 2>&1 &
  writers+=($!)
  [ "$engine" != postgres ] || routine="CREATE FUNCTION p() RETURNS int LANGUAGE sql AS 'SELECT 1'; DROP FUNCTION p;"
  yes "CREATE TABLE later (id int); DROP TABLE later; $routine" | paced 0.5 | client shots shop owner >"$state/log/definitions" 2>&1 &
  writers+=($!)
  sleep 5
  kill -0 "${writers[@]}" || fail "somebody has stopped: $(tail -n 1 "$state/log/writer" "$state/log/definitions")"

  before=$(newest)
  [ "$before" -gt 0 ] || fail 'nobody writes'
  began=$SECONDS
  backup noon
  swift 10 'a snapshot that can be used' is backup noon .status.state 'Taken|Verified'
  since=$(newest)
  database shots here 1 '{ "from": { "backup": "noon" } }'
  swift 30 'a new database from it' whole shots here "$before" "$since"
  database copy shop 1 '{ "from": { "backup": "noon", "namespace": "shots" } }'
  swift 30 'one in another namespace' whole copy shop "$before" "$since"
  kubectl -n copy delete database shop >/dev/null
  within 180 'that a copy has been tried out' is backup noon .status.state Verified
  took 'tried out'

  before=$(newest)
  sleep 1
  at=$(date -u +%FT%TZ)
  sleep 1
  since=$(newest)
  sleep 8
  database shots later 1 "{ \"from\": { \"backup\": \"noon\", \"at\": \"$at\" } }"
  # In the middle of the log, if it takes so long.
  begins later-0
  sleep 3
  kubectl -n shots delete pod later-0 --force --grace-period=0 >/dev/null 2>&1
  within 180 'a database as it was later' whole shots later "$before" "$since"
  took 'one with the log behind the snapshot'
  kubectl -n shots delete database here later >/dev/null

  backup torn torn
  within 300 'that a torn copy is refused' is backup torn .status.state Failed
  is backup torn .status.says '.*not at one instant.*' || fail "a torn copy is refused for another reason: $(kubectl -n shots get backup torn -o jsonpath='{.status.says}')"
  took 'a torn copy is found out'

  before=$(newest)
  backup killed
  within 20 'the VolumeSnapshot' kubectl -n shots get volumesnapshot killed
  kubectl -n regent-system delete pod -l app.kubernetes.io/component=databases --force --grace-period=0 >/dev/null 2>&1
  within 120 'a snapshot although the controller was killed' is backup killed .status.state 'Taken|Verified'
  took 'a snapshot although the controller was killed'
  since=$(newest)
  database shots again 1 '{ "from": { "backup": "killed" } }'
  for pause in 0.2 2; do
    begins again-0
    sleep "$pause"
    kubectl -n shots delete pod again-0 --force --grace-period=0 >/dev/null 2>&1
  done
  within 180 'a database although its pod was killed' whole shots again "$before" "$since"
  took 'a database although its pod was killed twice while it began'

  kubectl -n shots delete backup noon >/dev/null
  within 60 'the end of the snapshot' is_gone volumesnapshot noon
  took 'the snapshot went with its object'
  whole shots again "$before" "$since" || fail 'a database depends on a snapshot that is gone'
  kubectl get databases,backups -A
}

live 'shots copy' --set databases.enabled=true --set databases.snapshotsAcrossNamespaces=true
