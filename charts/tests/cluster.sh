#!/usr/bin/env bash
# The charts on a real API server: server-side dry run, install, upgrade, rollback, uninstall, the admission policy, rights.
#
#   charts/tests/cluster.sh      on the cluster that KUBECONFIG names, else on one that it starts itself (etcd and API server only)
#
# It makes and removes the namespaces regent-test-*, and cluster-wide objects of the release "regent-test".
set -euo pipefail
. "$(dirname "$0")/library.sh"
find_helm
release=regent-test
system=regent-test-system
databases=regent-test-databases
# shellcheck disable=SC2034 # used by the parts
controller=system:serviceaccount:$system:$release
# shellcheck disable=SC2034
agent=system:serviceaccount:$databases:c
mine=''
proxy=''

end() {
  [ -z "$proxy" ] || kill "$proxy" 2>/dev/null || true
  if [ -n "$mine" ]; then
    "$root/chaos/kube/down.sh" --name "$mine" >/dev/null 2>&1 || true
  else
    "$helm" uninstall "$release" -n "$system" >/dev/null 2>&1 || true
    kubectl -n "$databases" get databases -o name 2>/dev/null |
      xargs -r kubectl -n "$databases" patch --type merge -p '{"spec":{"protected":false}}' >/dev/null 2>&1 || true
    kubectl delete namespace "$system" "$databases" regent-test-restricted --wait=false --ignore-not-found >/dev/null 2>&1 || true
  fi
  rm -rf "$workspace"
}
trap end EXIT

if [ -z "${KUBECONFIG:-}" ]; then
  mine=chart$$
  # With a SEED the other one than chaos/kube/test.sh takes.
  kubernetes=$("$root/chaos/kube/turn.sh" 0)
  printf -- '-- on the %s Kubernetes that is supported\n' "$kubernetes"
  settings=$("$root/chaos/kube/up.sh" --level api --name "$mine" --kubernetes "$kubernetes") || fail "no API server: see above"
  eval "$settings"
fi
command -v kubectl >/dev/null || PATH=$("$root/chaos/kube/build.sh" kubectl | tail -n 1):$PATH
# HTTP without kubectl's own look-ups before and after: one request, one verdict.
kubectl proxy --port=0 >"$workspace/proxy" 2>&1 &
proxy=$!
for _ in $(seq 600); do
  address=$(sed -n 's/.*Starting to serve on //p' "$workspace/proxy")
  [ -z "$address" ] || break
  sleep 0.1
done
[ -n "$address" ] || fail "kubectl proxy does not start: $(cat "$workspace/proxy")"

# as USER METHOD PATH [BODY [CONTENT-TYPE]]: prints the answer; fails if it is no success.
as() {
  local user=$1 method=$2 path=$3 body=${4:-} type=${5:-application/json} code
  local arguments=(-sS --noproxy '*' -m 60 -o "$workspace/answer" -w '%{http_code}' -X "$method" -H "Content-Type: $type")
  [ "$user" = admin ] || arguments+=(-H "Impersonate-User: $user")
  [ -z "$body" ] || arguments+=(--data-binary "$body")
  code=$(curl "${arguments[@]}" "http://$address$path")
  case $code in 2??) cat "$workspace/answer" ;; *) jq -r '.message // .' "$workspace/answer"; return 1 ;; esac
}

# Tries until it is as wanted, at most 30 s: informers of the API server need a moment, and pods to end.
eventually() { local _; for _ in $(seq 300); do if "$@" >/dev/null 2>&1; then return 0; fi; sleep 0.1; done; "$@"; }
not() { ! "$@"; }

for namespace in "$system" "$databases" regent-test-restricted; do kubectl create namespace "$namespace" >/dev/null; done
kubectl label namespace regent-test-restricted pod-security.kubernetes.io/enforce=restricted >/dev/null

for part in rendered release policy rights reach objects console backups platform; do
  printf -- '-- %s\n' "$part"
  # shellcheck source=/dev/null
  . "$tests/cluster/$part.sh"
done
summary
