#!/usr/bin/env bash
# From nothing to an injected StatefulSet whose primary is lost again and again, on a real Kubernetes of this machine (root only).
#
#   chaos/kube/demo.sh [--engine postgres] [--name demo] [--manifest FILE] [--database] [--keep] [--elsewhere] [OPTION OF regent-chaos kube…]
#
# Starts a cluster of level nodes if none of that name is up, loads Regent's image, installs both charts and runs the demo.
# With --keep everything stays; otherwise a cluster that it started is ended. REGENT_CHAOS_BIN names the program to use,
# REGENT_IMAGE_ARCHIVE an image that is built already, REGENT_DEMO_VALUES more values of charts/regent-database (a file),
# REGENT_DEMO_SETTINGS the cluster's settings of a Database (JSON).
# With --manifest the objects of that file are made instead of the chart's; a StatefulSet 'demo' must be among them.
# With --database it is an object of kind Database, and Regent's controllers are killed at random instants all the while.
# With --elsewhere the faults are carried out as on anybody's Kubernetes: by the API and by given switches, not by this machine's processes.
# With --apps it runs stock connection pools through the primary Service, and other options go to `regent-chaos apps`.
set -euo pipefail
engine=postgres keep='' manifest='' database='' elsewhere='' apps='' rest=()
while [ $# -gt 0 ]; do
  case $1 in
    --engine) engine=${2:?--engine needs one of mysql, mariadb, postgres}; shift 2 ;;
    --name) name=${2:?--name needs a name}; shift 2 ;;
    --manifest) manifest=${2:?--manifest needs a file}; shift 2 ;;
    --database) database=yes; shift ;;
    --apps) apps=yes; shift ;;
    --keep) keep=yes; shift ;;
    --elsewhere) elsewhere=yes; shift ;;
    -h|--help) sed -n '2,/^set/{s/^# \{0,1\}//;/^set/d;p}' "$0"; exit 0 ;;
    *) rest+=("$1"); shift ;;
  esac
done
name=${name:-demo}
. "$(dirname "$0")/layout.sh"
. "$(dirname "$0")/process.sh"
top=$(cd "$here/../.." && pwd)
system=regent-system
space=regent-demo
chaos=${REGENT_CHAOS_BIN:-$("$top/chaos/cargo.sh" --built)/regent-chaos}
[ "$(id -u)" = 0 ] || fail "nodes need root (namespaces, mounts, cgroups)"
case $engine in mysql|mariadb|postgres) ;; *) fail "there is no engine '$engine': say mysql, mariadb or postgres" ;; esac
[ -x "$chaos" ] || fail "there is no program $chaos: make build-programs, or set REGENT_CHAOS_BIN"

if [ -n "${KUBECONFIG:-}" ]; then say "KUBECONFIG is not used: this makes a cluster of its own. For yours: $chaos kube --help"; fi
archive=${REGENT_IMAGE_ARCHIVE:-$("$here/image.sh")}
[ -e "$archive" ] || fail "there is no image $archive"
helm=$("$here/build.sh" helm)/helm
# What a failure leaves to look at goes with a cluster that is ended: the pods, the last events, the controller's last words.
end() {
  local status=$?
  if [ "$status" != 0 ] && [ -n "${bin:-}" ]; then
    { kubectl get pods -A -o wide; kubectl get events -A --sort-by=.lastTimestamp | tail -n 30
      kubectl -n "$system" logs deployment/regent --tail=40
    [ -z "$database" ] || { kubectl get databases -A; kubectl -n "$system" logs deployment/regent-databases --tail=40; }; } >&2 || true
  fi
  if [ -n "$mine" ] && [ -z "$keep" ]; then "$here/down.sh" --name "$name"; fi
}
mine=''
trap end EXIT
if ! is_up; then
  mine=yes
  "$here/up.sh" --level nodes --name "$name" >/dev/null
fi
load_settings
[ "$level" = nodes ] || fail "'$name' is a cluster of level $level: pods need nodes; end it with chaos/kube/down.sh --name $name"
export KUBECONFIG=$kubeconfig PATH=$bin:$PATH
say "loading Regent's image into the nodes"
"$here/images.sh" load "$archive" --name "$name" >/dev/null 2>&1 || fail "the image could not be loaded: $here/images.sh load $archive --name $name says why"
# The same images by another name, for upgrades of Regent and of the servers. Nodes keep them over a power cut.
server=$("$here/images.sh" list | grep "/$engine:")
# shellcheck disable=SC2154 # of the settings
for ((i = 1; i <= nodes; i++)); do
  for names in "docker.io/library/regent:dev docker.io/library/regent:next" "$server $server.99"; do
    # shellcheck disable=SC2086 # two
    REGENT_KUBE_NAME=$name "$here/node.sh" exec "n$i" ctr -n k8s.io images tag --force $names >/dev/null 2>&1 || fail "no second name on n$i: $names"
  done
done

# What an earlier run has left: its volumes too.
"$helm" uninstall demo -n "$space" --wait --timeout 600s >/dev/null 2>&1 || true
for left in $(kubectl -n "$space" get databases -o name 2>/dev/null); do
  kubectl -n "$space" patch "$left" --type merge -p '{"spec":{"protected":false}}' >/dev/null
  kubectl -n "$space" delete "$left" >/dev/null
done
kubectl delete namespace "$space" --ignore-not-found --timeout=600s >/dev/null
"$here/volumes.sh" reset --name "$name"

say "installing the controller"
before=$(kubectl -n "$system" get deployment regent -o name --ignore-not-found)
"$helm" upgrade --install regent "$top/charts/regent" -n "$system" --create-namespace --set image.tag=dev ${database:+--set databases.enabled=true} --wait --timeout 600s >/dev/null
if [ -n "$before" ]; then
  # The image of the same name may be another one now.
  kubectl -n "$system" rollout restart deployment >/dev/null
  for deployment in $(kubectl -n "$system" get deployment -o name); do
    kubectl -n "$system" rollout status "$deployment" --timeout=600s >/dev/null
  done
fi
say "installing three members of $engine"
if [ -n "$database" ]; then
  kubectl create namespace "$space" >/dev/null
  pod=$(jq -nc --arg settings "${REGENT_DEMO_SETTINGS:-}" 'if $settings == "" then {} else { metadata: { annotations: { "regent.dev/settings": $settings } } } end')
  cat >"$state/database.yaml" <<YAML
apiVersion: regent.dev/v1alpha1
kind: Database
metadata: { name: demo, namespace: $space }
spec: { engine: $engine, storage: 1Gi, cpu: 500m, memory: 1Gi, pod: $pod }
YAML
  rest+=(--apply "$state/database.yaml" --kill-controllers)
elif [ -n "$manifest" ]; then
  kubectl create namespace "$space" >/dev/null
  kubectl -n "$space" apply -f "$manifest" >/dev/null
else
  "$helm" install demo "$top/charts/regent-database" -n "$space" --create-namespace --set "engine=$engine" --set storage.size=1Gi \
    --set resources.requests.cpu=50m --set test.image=regent:dev --set topologySpread.whenUnsatisfiable=DoNotSchedule \
    ${REGENT_DEMO_VALUES:+--values "$REGENT_DEMO_VALUES"} >/dev/null
fi
# The controller makes what the members need, the Service among it.
made() { kubectl -n "$space" get service/demo-primary secret/demo-regent; }
[ -n "$database" ] || await 300 "the controller to make Service demo-primary (kubectl -n $system logs deployment/regent)" kube-apiserver made
if [ -n "$apps" ]; then
  "$chaos" apps --kubernetes --engine "$engine" "${rest[@]}"
  exit
fi
if [ -n "$elsewhere" ]; then
  # A kubeconfig that does not lie beside this cluster's settings.
  mkdir -p "$state/elsewhere"
  cp "$kubeconfig" "$state/elsewhere/kubeconfig"
  export KUBECONFIG=$state/elsewhere/kubeconfig REGENT_KUBE_NAME=$name
  rest+=(--yes --node-switch "$here/node.sh" --api-switch "$here/apiserver.sh" --next-image regent:next)
fi
"$chaos" kube --engine "$engine" --namespace "$space" --cluster demo --scripts "$here" "${rest[@]}"
[ -n "$database" ] || exit 0

# As people look at it from their own machines.
mkdir -p "$state/bin"
ln -sf "$(cd "$(dirname "$chaos")" && pwd)/regentctl" "$state/bin/kubectl-regent"
PATH=$state/bin:$PATH
say "kubectl regent: list, switchover, list"
command kubectl regent list -n "$space" demo
command kubectl regent switchover -n "$space" demo --yes
command kubectl regent list -n "$space" demo
kubectl -n "$space" get databases
