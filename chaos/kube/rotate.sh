#!/usr/bin/env bash
# The keys of a cluster that runs in pods are changed by the commands of docs/security/rotation.md, on a real Kubernetes that this starts and ends (root
# only; ten minutes, most of it for the kubelets to bring the Secret):
#
#   three members ─► new passwords: the old one is good no more ─► a new CA, in two steps ─► the same primary serves
#
#   chaos/kube/rotate.sh [--engine mysql|mariadb|postgres] [--name NAME] [--keep]
set -euo pipefail
engine=postgres keep=''
while [ $# -gt 0 ]; do
  case $1 in
    --engine) engine=${2:?--engine needs one of mysql, mariadb, postgres}; shift 2 ;;
    --name) name=${2:?--name needs a name}; shift 2 ;;
    --keep) keep=yes; shift ;;
    *) sed -n '2,/^set/{s/^# \{0,1\}//;/^set/d;p}' "$0" >&2; exit 2 ;;
  esac
done
name=${name:-keys}
. "$(dirname "$0")/layout.sh"
. "$(dirname "$0")/process.sh"
. "$here/debug-image.sh"
[ -n "${REGENT_IMAGE_ARCHIVE:-}" ] || use_debug_image "$here/../.."
[ -n "$keep" ] || trap '"$here/down.sh" --name "$name"' EXIT
"$here/demo.sh" --engine "$engine" --name "$name" --keep --rounds 1 --faults kill-server
load_settings
inside() { kubectl -n regent-demo "$@"; }
ctl() { inside exec demo-0 -c regent-agent -- /regentctl "$@"; }
value() { inside get secret demo-regent -o json | jq -r --arg key "$1" '.data[$key] | @base64d'; }
# As the page says it, with another name.
rotate() {
  inside get secret demo-regent -o json | inside exec -i demo-0 -c regent-agent -- /regentctl "$1" rotate --secret --yes | inside replace -f - >/dev/null
}
# The server's own account of that password, from the database's container.
logs_in() {
  local by=(inside exec demo-0 -c database -- env "PGPASSWORD=$1" "MYSQL_PWD=$1")
  case $engine in
    postgres) "${by[@]}" psql -h 127.0.0.1 -U regent -d postgres -qtAc 'SELECT 1' ;;
    mysql) "${by[@]}" mysql -h 127.0.0.1 -P 33062 -uregent -e 'SELECT 1' ;;
    mariadb) "${by[@]}" mariadb --skip-ssl-verify-server-cert -h 127.0.0.1 -P 33062 -uregent -e 'SELECT 1' ;;
  esac
}
changed() { logs_in "$2" && ! logs_in "$1"; }
members() { ctl list -o json | jq -e '[.members[] | select(.role == "primary" or (.role == "replica" and .why_not == ""))] | length == 3'; }
believed() { ctl certs -o json | jq -e --argjson cas "$1" '[.[].believes | length] == [$cas, $cas, $cas]'; }
epoch() { ctl list -o json | jq -e .epoch; }

before=$(epoch) old=$(value admin | sed -n 1p) ca=$(value ca.crt)
logs_in "$old" >/dev/null || fail 'the password in the Secret is not good before'
rotate passwords || fail 'the passwords were not changed'
new=$(value admin | sed -n 1p)
[ "$new" != "$old" ] || fail 'there is no new password in the Secret'
await 300 'the server to take the new password alone' kube-apiserver changed "$old" "$new"
say 'the accounts have new passwords'

rotate certs || fail 'a new CA was not made'
await 300 'members that believe both CAs' kube-apiserver believed 2
# Refused until every member has the new files.
await 300 'the second step' kube-apiserver rotate certs
[ "$(value ca.crt | grep -c 'BEGIN CERTIFICATE')" = 1 ] && [ "$(value ca.crt)" != "$ca" ] || fail 'the new CA does not stand alone'
await 300 'members that believe it alone' kube-apiserver believed 1
await 300 'three members that know each other by it' kube-apiserver members
[ "$(epoch)" = "$before" ] || fail 'somebody took over meanwhile'
say 'a new CA alone is believed, and the same primary serves'
