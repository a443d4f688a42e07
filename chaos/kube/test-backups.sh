#!/usr/bin/env bash
# A database's whole life in pods, on a real Kubernetes of three nodes and a real S3 server that this starts and ends (root only):
#
#   one old server ─► adopted by a roll-out ─► three members with backups ─► a table is dropped ─► brought back in place, and that taken back
#     ─► a new cluster as it was the second before ─► scaled to one ─► its data are given back
#
#   chaos/kube/test-backups.sh [--engine mysql|mariadb|postgres] [--programs DIR] [--keep]
#
# Every row and account must be there after each step. The options are explained in life.sh.
set -euo pipefail
. "$(dirname "$0")/life.sh"
begin_life backups "$@"
space=life

. "$here/old.sh"
with_server=0
[ "$engine" != mysql ] || with_server=01 # a replica, too

# The old server reads a file that is mounted, as the pages of the official images show it.
case $engine in
  postgres) with_file=${args/, /, \"-c\", \"config_file=/etc/settings/postgresql.conf\", } setting="SELECT setting FROM pg_settings WHERE name = 'lock_timeout'" ;;
  *) with_file=${args/, /, \"--defaults-extra-file=/etc/settings/my.cnf\", } setting='SELECT @@GLOBAL.wait_timeout' ;;
esac

ctl() { inside exec old-0 -c regent-agent -- /regentctl "$@"; }
members() { [ "$(ctl list -o json | jq '[.members[] | select(.role == "primary" or (.role == "replica" and .why_not == ""))] | length')" = "$1" ]; }

play() {
  kubectl create namespace "$space" >/dev/null
  args=$with_file manifest old "$first" '' '' | inside apply -f - >/dev/null
  within 60 'the old server' as_owner old-0 'SELECT 1'
  [ "$engine" != mysql ] || with_gtids old-0
  if [ "$engine" = postgres ]; then
    as_owner old-0 "CREATE ROLE app LOGIN PASSWORD 'app-secret'"
    as_owner old-0 'CREATE DATABASE shop OWNER app'
  else
    as_owner old-0 "CREATE DATABASE shop; CREATE USER app@'%' IDENTIFIED BY 'app-secret'; GRANT ALL ON shop.* TO app@'%'"
  fi
  as_app old-0 "$port" 'CREATE TABLE orders (id int PRIMARY KEY)'
  as_app old-0 "$port" 'INSERT INTO orders VALUES (1), (2), (3)'
  took 'one old server, with rows'

  if [ "$engine" = mysql ]; then
    as_owner old-0 'CREATE TABLE shop.log (id int) ENGINE=MyISAM'
    template old '{"labels":{"regent.dev/inject":"enabled"},"annotations":{"regent.dev/existing-data":"adopt"}}'
    within 120 'a refusal that names the table, in the status' refused 'shop.log'
    inside get events | grep -q AdoptionFailed || { look; fail 'there is no Event of the refusal'; }
    template old '{"labels":{"regent.dev/inject":null},"annotations":{"regent.dev/existing-data":null}}'
    inside delete pod old-0 --wait=false >/dev/null
    within 120 'the old server after a rollback' rows old-0 "$port" 3
    as_owner old-0 'DROP TABLE shop.log'
    took 'refused for a table that no copy would have; rolled back'
  fi

  if [ "$engine" = mysql ]; then
    inside scale statefulset old --replicas 2 >/dev/null
    within 90 'a second old server' as_owner old-1 'SELECT 1'
    with_gtids old-1
    as_owner old-0 "GRANT REPLICATION SLAVE ON *.* TO app@'%'"
    as_owner old-1 "SET GLOBAL server_id = 2; CHANGE REPLICATION SOURCE TO SOURCE_HOST='$(inside get pod old-0 -o jsonpath='{.status.podIP}')',
      SOURCE_USER='app', SOURCE_PASSWORD='app-secret', SOURCE_AUTO_POSITION=1, GET_SOURCE_PUBLIC_KEY=1; START REPLICA"
    within 60 'the rows on its replica' rows old-1 "$port" 3
    inside scale statefulset old --replicas 1 >/dev/null
    inside wait --for=delete pod/old-1 --timeout=60s >/dev/null
    took 'it had a replica, whose volume stays'
  fi

  template old '{"labels":{"regent.dev/inject":"enabled"},"annotations":{"regent.dev/existing-data":"adopt","regent.dev/backup-store":"s3://backups/kube","regent.dev/backup-secret":"keys","regent.dev/backup-interval":"1"}}'
  within 120 'the adopted database' rows old-0 6001 3
  took 'adopted by a roll-out'
  within 60 'that the Secret of the store is missing' says_secret
  inside create secret generic keys --from-env-file=<(sed 's/ = /=/' "$REGENT_LIVE_STORE_OPTIONS") >/dev/null
  inside scale statefulset old --replicas 3 >/dev/null
  within 120 'three members' members 3
  [ "$engine" != mysql ] || inside logs old-1 -c regent-adopt | grep -q 'before-regent' || { look; fail 'the old replica was not set aside'; }
  [ "$(as_app old-2 "$port" "$setting")" = 7777 ] || fail 'a new member lacks what the mounted file says'
  took 'three members'
  # The kubelet brings a Secret within a minute or two.
  within 240 'a first backup, and the log behind it' ctl backup status
  within 120 'a first base' bases 1
  took 'restorable'
  # One that is being made is refused another.
  within 120 'a backup by request' ctl backup now
  within 120 'a second backup' bases 2
  took 'a second backup, by request'

  as_app old-0 6001 'INSERT INTO orders VALUES (4)'
  sleep 2
  local at
  at=$(date -u +%FT%TZ)
  sleep 2
  as_app old-0 6001 'INSERT INTO orders VALUES (5)'
  as_app old-0 6001 'DROP TABLE orders'
  sleep 5
  local asked=$EPOCHREALTIME
  ctl restore --at "$at" --dry-run | grep -q 'dry run' || { look; fail 'there is no answer to a wish'; }
  awk -v a="$asked" -v b="$EPOCHREALTIME" 'BEGIN { printf "%6.1f s  answered what would be restored\n", b - a }'
  ctl restore --at "$at" --yes || { look; fail 'the cluster was not restored in place'; }
  within 60 'the table in the cluster that it was dropped in' rows old-0 6001 4
  within 120 'three members of the restored data' members 3
  took 'restored in place, while it ran'
  ctl restore --undo --yes || { look; fail 'the restore was not taken back'; }
  within 60 'the data of before the restore' dropped
  within 120 'three members again' members 3
  ctl restore --done --yes || { look; fail 'what was taken back is not removed'; }
  took 'taken back'
  manifest new true ', regent.dev/inject: enabled' "regent.dev/from: s3://backups/kube/$space/old?at=$at
        regent.dev/from-secret: keys" |
    inside apply -f - >/dev/null
  within 120 'a new cluster as it was before the table was dropped' rows new-0 6001 4
  took 'a new cluster upon a backup, at an instant'

  inside delete statefulset new >/dev/null
  as_app old-0 6001 'CREATE TABLE orders (id int PRIMARY KEY)'
  as_app old-0 6001 'INSERT INTO orders VALUES (7)'
  [ "$(ctl list -o json | jq -r '.members[] | select(.role == "primary") | .name')" = old-0 ] || ctl switchover --to old-0 --yes
  inside scale statefulset old --replicas 1 >/dev/null
  within 120 'one member' members 1
  template old '{"annotations":{"regent.dev/existing-data":"return"}}'
  within 180 'the old server with its data' given_back
  template old '{"labels":{"regent.dev/inject":null},"annotations":null}'
  within 120 'the old server without a trace of Regent' without_regent
  took 'given back to its own server'
}
dropped() { ! as_app old-0 6001 'SELECT count(*) FROM orders' && as_app old-0 6001 'SELECT 1'; }
without_regent() { [ "$(inside get pod old-0 -o jsonpath='{.spec.initContainers[*].name}')" = first ] && rows old-0 "$port" 1; }
refused() { inside get pod old-0 -o json | jq -r '.status.initContainerStatuses[]? | .state.terminated.message?, .lastState.terminated.message?' | grep -q "$1"; }
given_back() { inside get pod old-0 -o jsonpath='{.spec.initContainers[*].name} {.status.phase}' | grep -q 'regent-return.* Running' && rows old-0 "$port" 1; }
says_secret() { ! ctl backup status && grep -q 'is the Secret there' "$state/log/$name.said"; }
bases() { [ "$(ctl backup list -o json | jq '.bases | length')" -ge "$1" ]; }

live "$space"
