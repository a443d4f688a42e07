#!/usr/bin/env bash
# An old server in a pod is moved into a cluster in pods, on a real Kubernetes of three nodes that this starts and ends (root only):
#
#   one old server, whose id is 1 ─► three members follow it, the first of which is 101 ─► take-over ─► the Secret goes, and a pod is lost
#
#   chaos/kube/test-move-in.sh [--engine mysql|mariadb|postgres] [--programs DIR] [--keep]
#
# Every row must be there after each step. The options are explained in life.sh.
set -euo pipefail
. "$(dirname "$0")/life.sh"
begin_life movein "$@"
space=move
. "$here/old.sh"

ctl() { inside exec new-0 -c regent-agent -- /regentctl "$@"; }
# The old server counts as one while it has the writes.
members() { [ "$(ctl list -o json | jq '[.members[] | select(.role == "primary" or (.role == "replica" and .why_not == ""))] | length')" = "$1" ]; }
writes() { as_app new-0 6001 'INSERT INTO orders VALUES (5)'; }

# As `regent move-in` asks for it.
prepare() {
  case $engine in
    postgres)
      inside exec old-0 -c db -- sh -c "echo 'host replication all all scram-sha-256' >>$data/pg_hba.conf"
      as_owner old-0 "SELECT pg_reload_conf()"
      as_owner old-0 "CREATE ROLE mover SUPERUSER LOGIN PASSWORD 'mover-secret'"
      as_owner old-0 "CREATE ROLE app LOGIN PASSWORD 'app-secret'"
      as_owner old-0 'CREATE DATABASE shop OWNER app'
      return ;;
    mysql) with_gtids old-0 ;;
  esac
  as_owner old-0 "CREATE USER mover@'%' IDENTIFIED BY 'mover-secret'; GRANT ALL ON *.* TO mover@'%' WITH GRANT OPTION"
  as_owner old-0 "CREATE DATABASE shop; CREATE USER app@'%' IDENTIFIED BY 'app-secret'; GRANT ALL ON shop.* TO app@'%'"
}

play() {
  local usual=$args
  kubectl create namespace "$space" >/dev/null
  case $engine in
    postgres) args='["postgres", "-c", "wal_keep_size=1GB"]' ;;
    mariadb) args='["mariadbd", "--log-bin", "--binlog-format=ROW"]' ;;
  esac
  manifest old "$first" '' '' | inside apply -f - >/dev/null
  args=$usual
  within 60 'the old server' as_owner old-0 'SELECT 1'
  prepare
  as_app old-0 "$port" 'CREATE TABLE orders (id int PRIMARY KEY)'
  as_app old-0 "$port" 'INSERT INTO orders VALUES (1), (2), (3)'
  took 'one old server, with rows'

  manifest new true ', regent.dev/inject: enabled' $'regent.dev/move-in-secret: mover\n        regent.dev/first-id: "101"' | inside apply -f - >/dev/null
  within 120 'the first member to miss its Secret' misses_secret
  inside create secret generic mover --from-literal=from="old-0.old.$space.svc:$port" --from-literal=login=mover --from-literal=password=mover-secret >/dev/null
  # The kubelet brings a Secret within a minute or two.
  within 300 'the rows on the first member' rows new-0 "$port" 3
  took 'a first member follows it'
  inside scale statefulset new --replicas 3 >/dev/null
  within 240 'three members that follow' members 4
  took 'three members follow it'

  as_app old-0 "$port" 'INSERT INTO orders VALUES (4)'
  ctl take-over --yes || { look; fail 'the cluster did not take over'; }
  within 60 'a writer' writes
  rows new-0 6001 5 || { look; fail 'rows are missing'; }
  ! as_app old-0 "$port" 'INSERT INTO orders VALUES (9)' || fail 'the old server takes writes still'
  took 'taken over'
  inside delete secret mover >/dev/null
  inside delete pod new-0 >/dev/null
  within 240 'three members, without the Secret' members 3
  rows new-0 6001 5 || { look; fail 'rows are missing'; }
  took 'the Secret is gone, and a pod was lost'
}
misses_secret() { inside logs new-0 -c regent-agent --tail=50 | grep -q 'lacks the key `from`' || inside logs new-0 -c regent-agent --previous --tail=50 | grep -q 'lacks the key `from`'; }

live "$space"
