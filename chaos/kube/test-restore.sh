#!/usr/bin/env bash
# A cluster in pods is brought back in place to the instant before a table was dropped, on a real Kubernetes with a real S3 server that this
# starts and ends (root only):
#
#   three members with backups ─► a table is dropped ─► Regent's controller goes away ─► restore, its pod killed in the middle ─► every row of
#   that instant is there ─► taken back ─► removed
#
#   chaos/kube/test-restore.sh [--engine mysql|mariadb|postgres] [--programs DIR] [--keep]
#
# The options are explained in life.sh.
set -euo pipefail
. "$(dirname "$0")/life.sh"
begin_life restore "$@"
space=night

inside() { kubectl -n "$space" "$@"; }
ctl() { inside exec shop-0 -c regent-agent -- /regentctl "$@"; }
# sql STATEMENT: as the application, by the router of the first pod.
sql() {
  local secret
  secret=$(inside get secret shop-regent -o jsonpath='{.data.application}' | base64 -d)
  case $engine in
    postgres) inside exec shop-0 -c database -- env PGPASSWORD="$secret" psql -h 127.0.0.1 -p 6001 -U app -v ON_ERROR_STOP=1 -qtAc "$1" app ;;
    mysql) inside exec shop-0 -c database -- env MYSQL_PWD="$secret" mysql -h 127.0.0.1 -P 6001 -uapp -Nse "$1" app ;;
    mariadb) inside exec shop-0 -c database -- env MYSQL_PWD="$secret" mariadb --skip-ssl-verify-server-cert -h 127.0.0.1 -P 6001 -uapp -Nse "$1" app ;;
  esac
}
look() {
  { inside get pods -o wide; inside get events --sort-by=.lastTimestamp | tail -n 15; ctl list || true; ctl restore --status || true
    for pod in $(inside get pods -o name); do
      echo "== $pod"; inside logs "$pod" --all-containers --prefix --tail=25 --ignore-errors=true | cut -c1-400; done; } >&2 || true
}
rows() { prints "$1" sql 'SELECT count(*) FROM orders'; }
members() { [ "$(ctl list -o json | jq '[.members[] | select(.role == "primary" or (.role == "replica" and .why_not == ""))] | length')" = 3 ]; }
dropped() { ! sql 'SELECT count(*) FROM orders' && sql 'SELECT 1'; }
restarted() {
  inside get pod shop-2 -o json | jq -e '.status.initContainerStatuses[] | select(.name == "regent-archive") | .restartCount > 0'
}
# The exit status is 0 while the first base backup is still running.
restorable() { ctl backup status -o json | jq -e '.restorable_ms != null'; }
ended() { ctl restore --status -o json | jq -e .over; }

play() {
  kubectl create namespace "$space" >/dev/null
  inside create secret generic keys --from-env-file=<(sed 's/ = /=/' "$REGENT_LIVE_STORE_OPTIONS") >/dev/null
  "$helm" install shop "$top/charts/regent-database" -n "$space" -f "$here/patient.yaml" --set "engine=$engine" --set storage.size=1Gi \
    --set resources.requests.cpu=50m --set backup.store=s3://backups/kube --set backup.secret=keys --set backup.intervalSeconds=1 >/dev/null
  within 180 'three members' members
  sql 'CREATE TABLE orders (id int PRIMARY KEY)'
  sql 'INSERT INTO orders VALUES (1), (2), (3), (4)'
  took 'three members'
  within 240 'a first backup, and the log behind it' restorable
  took 'restorable'
  sleep 2
  local at asked
  at=$(date -u +%FT%TZ)
  sleep 2
  sql 'INSERT INTO orders VALUES (5)'
  sql 'DROP TABLE orders'
  sleep 3
  kubectl -n regent-system scale deployment regent --replicas 0 >/dev/null

  asked=$EPOCHREALTIME
  ctl restore --at "$at" --dry-run | grep 'dry run' >/dev/null || { look; fail 'there is no answer to a wish'; }
  awk -v a="$asked" -v b="$EPOCHREALTIME" 'BEGIN { printf "%6.1f s  answered what would be restored\n", b - a }'
  took 'a table is dropped, and the controller is away'
  ctl restore --at "$at" --member shop-2 --yes --no-wait >/dev/null || { look; fail 'the restore did not begin'; }
  # Without its controller no pod would be made anew: the containers end, as after a crash of the runtime.
  inside exec shop-2 -c regent-archive -- sh -c 'kill -KILL -1; kill -TERM 1' || true
  within 60 'the end of that container' restarted
  within 180 'the end of the restore' ended
  ctl restore --status -o json | jq -e '.error == ""' >/dev/null || { look; fail 'the restore failed'; }
  within 30 'the table in the cluster that it was dropped in' rows 4
  took 'restored in place, though its container was killed in the middle'
  within 120 'three members of the restored data' members
  took 'three members again'
  ctl restore --undo --yes || { look; fail 'the restore was not taken back'; }
  within 30 'the data of before the restore' dropped
  ctl restore --done --yes || { look; fail 'what was taken back is not removed'; }
  within 120 'three members again' members
  took 'taken back'
  kubectl -n regent-system scale deployment regent --replicas 1 >/dev/null
}

live "$space"
