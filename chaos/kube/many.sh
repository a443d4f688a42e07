#!/usr/bin/env bash
# Many objects of kind Database on a real API server, and what one process that sees to them costs: memory, processor, requests a second.
#
#   chaos/kube/many.sh [--count 200] [--seconds 60] [--controller FILE]
#
# There are no nodes, so no server ever starts: nothing is quiet, and each database is looked at more often than one that is well.
set -euo pipefail
count=200 seconds=60 controller=''
while [ $# -gt 0 ]; do
  case $1 in
    --count) count=${2:?--count needs a number}; shift 2 ;;
    --seconds) seconds=${2:?--seconds needs a number}; shift 2 ;;
    --controller) controller=${2:?--controller needs a program}; shift 2 ;;
    *) sed -n '2,/^set/{s/^# \{0,1\}//;/^set/d;p}' "$0" >&2; exit 2 ;;
  esac
done
name=many$$
. "$(dirname "$0")/layout.sh"
top=$(cd "$here/../.." && pwd)
controller=${controller:-$("$top/chaos/cargo.sh" --built)/regent-controller}
[ -x "$controller" ] || fail "there is no program $controller: chaos/cargo.sh build --workspace --bin regent-controller"
process=''
end() {
  [ -z "$process" ] || kill "$process" 2>/dev/null || true
  "$here/down.sh" --name "$name" >/dev/null 2>&1 || true
}
trap end EXIT
"$here/up.sh" --level api --name "$name" >/dev/null
load_settings
export KUBECONFIG=$kubeconfig PATH=$bin:$PATH
"$controller" kinds | kubectl apply --server-side -f - >/dev/null
kubectl wait --for=condition=Established customresourcedefinitions --all --timeout=60s >/dev/null
spaces=$(((count + 19) / 20))
{
  for ((i = 0; i < spaces; i++)); do printf 'apiVersion: v1\nkind: Namespace\nmetadata: { name: team-%s }\n---\n' "$i"; done
} | kubectl create -f - >/dev/null
began=$SECONDS
engines=(mysql mariadb postgres)
for ((i = 0; i < count; i++)); do
  printf 'apiVersion: regent.dev/v1alpha1\nkind: Database\nmetadata: { name: db-%s, namespace: team-%s }\nspec: { engine: %s }\n---\n' \
    "$i" "$((i / 20))" "${engines[i % 3]}"
done | kubectl create -f - >/dev/null
printf '%s databases were asked for in %s s\n' "$count" "$((SECONDS - began))"
began=$SECONDS
"$controller" databases --namespace team-0 --http-port 0 >"$state/log/databases" 2>&1 &
process=$!
told() { kubectl get databases -A -o json | jq '[.items[] | select((.status.version // "") != "")] | length'; }
for ((i = 0; i < 600; i++)); do
  [ "$(told)" -lt "$count" ] || break
  kill -0 "$process" || { tail -n 5 "$state/log/databases" >&2; fail "the controller has ended"; }
  sleep 1
done
[ "$(told)" = "$count" ] || fail "not all databases have their objects after 600 s"
printf 'All had their objects after %s s\n' "$((SECONDS - began))"
requests() { kubectl get --raw /metrics | awk '/^apiserver_request_total/ && !/endpointslices|leases|metrics/ { sum += $NF } END { printf "%d", sum }'; }
ticks() { awk '{ print $14 + $15 }' "/proc/$process/stat"; }
# Looks get rarer while nothing changes.
sleep 60
first=$(requests) spent=$(ticks)
sleep "$seconds"
printf 'Then: %s requests a second, %s %% of a processor, %s MiB of memory\n' "$((($(requests) - first) / seconds))" \
  "$((($(ticks) - spent) * 100 / $(getconf CLK_TCK) / seconds))" "$(awk '/VmRSS/ { print int($2 / 1024) }' "/proc/$process/status")"
