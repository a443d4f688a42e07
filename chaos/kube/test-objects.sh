#!/usr/bin/env bash
# A database's life by HTTP, on a real Kubernetes of three nodes and a real S3 server that this starts and ends (root only):
#
#   POST ─► rows ─► new passwords while somebody logs in all the time, and the primary is lost ─► a backup and a snapshot by POST ─► the table is dropped ─► a new database in another namespace, as it was the second before
#        ─► the same in place ─► a switchover by POST ─► the primary's pod is deleted by force
#
#   chaos/kube/test-objects.sh [--engine mysql|mariadb|postgres] [--programs DIR] [--keep]
#
# The options are explained in life.sh.
set -euo pipefail
. "$(dirname "$0")/life.sh"
begin_life objects "$@"

host=regent-rest.regent-system.svc
# ask METHOD PATH [BODY]: by HTTP, as an account of the team.
ask() {
  curl -sS --noproxy '*' -m 20 --fail-with-body --cacert "$state/rest.crt" --resolve "$host:443:$address" -X "$1" -H "Authorization: Bearer $token" \
    ${3:+--data-binary "$3"} "https://$host/api/v1/databases$2"
}
# sql NAMESPACE NAME STATEMENT [ACCOUNT]: as the application, or as owner or reader, with what is told at this moment.
sql() {
  local told
  told=$(ask GET "/$1/$2/connection?account=${4:-application}")
  as "$1" "$2" "$(jq -r .user <<<"$told")" "$(jq -r .password <<<"$told")" "$3"
}
rows() { prints "$3" sql "$1" "$2" 'SELECT count(*) FROM orders'; }
is() { [ "$(ask GET "$1" | jq -r "$2")" = true ]; }
look() {
  { kubectl get databases,backups -A; kubectl get pods -A -o wide; kubectl get events -A --sort-by=.lastTimestamp | tail -n 15
    kubectl -n regent-system logs deployment/regent-databases --tail=10; kubectl -n regent-system logs deployment/regent-rest --tail=10; } 2>&1 | cut -c1-300 >&2 || true
}

play() {
  "$here/csi.sh" --name "$name"
  kubectl create namespace life >/dev/null
  "$helm" upgrade --install copy "$top/charts/regent-tenant" --set 'admin={account:life/team}' >/dev/null
  kubectl -n life create serviceaccount team >/dev/null
  kubectl -n life create rolebinding team --clusterrole regent-admin --serviceaccount life:team >/dev/null
  token=$(kubectl -n life create token team)
  address=$(kubectl -n regent-system get service regent-rest -o jsonpath='{.spec.clusterIP}')
  kubectl -n regent-system get secret regent-rest -o jsonpath='{.data.ca\.crt}' | base64 -d >"$state/rest.crt"
  kubectl -n life create secret generic keys --from-env-file=<(sed 's/ = /=/' "$REGENT_LIVE_STORE_OPTIONS") >/dev/null

  began=$SECONDS
  local wish
  wish=$(jq -n --arg engine "$engine" '{ namespace: "life", name: "shop", engine: $engine, storage: "1Gi", storageClass: "snapshots", cpu: "200m", memory: "1Gi",
    backup: { store: "s3://backups/objects", secret: "keys" },
    pod: { metadata: { annotations: { 
      "regent.dev/settings": ({ durability: "sync", lease_ms: 9000, rpc_timeout_ms: 900, stop_budget_ms: 2250, kill_budget_ms: 900, health_budget_ms: 4500 } | tojson) } } } }')
  within 30 'an answer to the POST' ask POST '' "$wish"
  within 120 'the first table' sql life shop 'CREATE TABLE orders (id int PRIMARY KEY)' owner
  took 'from POST to the first write'
  within 120 'three copies' is /life/shop '.status.copies == "3/3"'
  took 'three copies'
  sql life shop 'INSERT INTO orders VALUES (1), (2), (3)'
  refused 'the application changes a definition' sql life shop 'DROP TABLE orders'
  [ "$(sql life shop 'SELECT count(*) FROM orders' reader)" = 3 ] || fail 'who only reads does not see the rows'
  refused 'who only reads writes' sql life shop 'INSERT INTO orders VALUES (9)' reader
  new_passwords
  within 240 'that it is recoverable' is /life/shop '[.status.conditions[] | select(.type == "Recoverable")][0].status == "True"'
  took 'recoverable'
  within 30 'an answer to the POST' ask POST /life/shop/backups '{"name": "by-hand"}'
  within 180 'the backup' is /life/shop/backups '[.items[] | select(.name == "by-hand")][0].status.state | . == "Ready" or . == "Verified"'
  took 'a backup by request'
  within 30 'an answer to the POST' ask POST /life/shop/backups '{"name": "noon", "method": "snapshot"}'
  within 120 'the snapshot' is /life/shop/backups '[.items[] | select(.name == "noon")][0].status.state | . == "Taken" or . == "Verified"'
  took 'a snapshot by request'

  sql life shop 'INSERT INTO orders VALUES (4)'
  sleep 2
  local at
  at=$(date -u +%FT%TZ)
  sleep 2
  sql life shop 'DROP TABLE orders' owner
  sleep 8
  within 30 'an answer to the POST' ask POST /life/shop/restore "{\"namespace\": \"copy\", \"name\": \"shop\", \"at\": \"$at\", \"members\": 1}"
  within 180 'a new database as it was before the table was dropped' rows copy shop 4
  took 'a copy in another namespace, at an instant'

  kubectl -n life patch database shop --type merge -p "{\"spec\": {\"restoreTo\": \"$at\"}}" >/dev/null
  within 300 'the end of the restore in place' is /life/shop '.status.restore.over'
  within 90 'the table that was dropped, in its own database' rows life shop 4
  within 240 'three copies' is /life/shop '.status.copies == "3/3"'
  within 30 'an answer to the POST' ask POST /life/shop/bring-back '{"to": "done"}'
  within 60 'that nothing is kept' is /life/shop '.status.restore.says | startswith("what was kept")'
  took 'the same instant in place'

  local before
  before=$(ask GET /life/shop | jq -r .status.serving)
  within 30 'an answer to the POST' ask POST /life/shop/switchover '{}'
  within 90 'another primary' is /life/shop ".status.serving | . != \"$before\" and . != \"none\""
  took 'a switchover by request'
  before=$(ask GET /life/shop | jq -r .status.serving)
  kubectl -n life delete pod "$before" --force --grace-period=0 >/dev/null 2>&1
  within 90 'writes after the loss of the primary' sql life shop 'CREATE TABLE later (id int PRIMARY KEY)' owner
  took 'writes after the loss of the primary'
  kubectl get databases,backups -A
}

refused() { if "${@:2}" >"$state/log/$name.said" 2>&1; then fail "$1"; fi; }

# Somebody who has the old password logs in all the time, through a change of passwords and the loss of a primary.
new_passwords() {
  local before user password told logins
  sql life shop 'CREATE TABLE again (id int PRIMARY KEY)' owner
  told=$(ask GET /life/shop/connection)
  user=$(jq -r .user <<<"$told") password=$(jq -r .password <<<"$told")
  while :; do as life shop "$user" "$password" 'SELECT 1' || true; done >"$state/log/logins" 2>&1 &
  logins=$!
  within 30 'an answer to the POST' ask POST /life/shop/passwords '{"keep": "10m"}'
  within 60 'new passwords' is /life/shop '.status.passwords.says | startswith("the Secrets have new ones; the old ones are good until")'
  [ "$(ask GET /life/shop/connection | jq -r .password)" != "$password" ] || fail 'the application is told the old password'
  sql life shop 'SELECT 1' >/dev/null
  before=$(ask GET /life/shop | jq -r .status.serving)
  kubectl -n life delete pod "$before" --force --grace-period=0 >/dev/null 2>&1
  within 90 'the new password after a failover' sql life shop 'INSERT INTO again VALUES (99)'
  within 30 'the old password after a failover' as life shop "$user" "$password" 'SELECT 1'
  kill "$logins"; wait "$logins" 2>/dev/null || true
  if grep -iE 'access denied|authentication failed|no password' "$state/log/logins" >&2; then fail 'a login was refused'; fi
  printf '          %s logins with the old password, none refused\n' "$(grep -cx 1 "$state/log/logins")"
  within 30 'an answer to the POST' ask POST /life/shop/passwords '{"keep": "now"}'
  within 60 'the end of the old ones' is /life/shop '.status.passwords.says == "the Secrets have the only good ones"'
  refused 'the old password is good still' as life shop "$user" "$password" 'SELECT 1'
  took 'new passwords, twice, through a failover'
}

live 'life copy' --set databases.enabled=true --set rest.enabled=true --set rest.replicaCount=1
