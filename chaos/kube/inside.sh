#!/usr/bin/env bash
# `regent-chaos kube` in a pod of the Kubernetes that KUBECONFIG names: for one whose Services and pods this machine does not reach.
#
#   chaos/kube/inside.sh --namespace shop --cluster shop --engine mysql [--report FILE] [--place NAMESPACE] [OPTION OF regent-chaos kube…]
#
# The pod has the rights of cluster-admin while it runs, and the image of the database, which is on the nodes already; it runs in
# --place (default: default), on a node without a member if there is one. It goes at the end, and its rights with it.
# REGENT_CHAOS_BIN names the program to use, which must run in that image: it is linked to the C library.
set -euo pipefail
say() { printf '%s\n' "kube inside: $*" >&2; }
fail() { say "$*"; exit 1; }
top=$(cd "$(dirname "$0")/../.." && pwd)
namespace=regent-demo cluster=demo place=default report='' rest=()
while [ $# -gt 0 ]; do
  case $1 in
    --namespace) namespace=${2:?--namespace needs a name}; shift 2 ;;
    --cluster) cluster=${2:?--cluster needs a name}; shift 2 ;;
    --place) place=${2:?--place needs a namespace}; shift 2 ;;
    --report) report=${2:?--report needs a file}; shift 2 ;;
    --password-file|--scripts|--node-switch|--api-switch) fail "$1 names a file of this machine, and a pod has none: use regent-chaos itself" ;;
    -h|--help) sed -n '2,/^set/{s/^# \{0,1\}//;/^set/d;p}' "$0"; exit 0 ;;
    *) rest+=("$1"); shift ;;
  esac
done
chaos=${REGENT_CHAOS_BIN:-$("$top/chaos/cargo.sh" --built)/regent-chaos}
[ -x "$chaos" ] || fail "there is no program $chaos: make build, or set REGENT_CHAOS_BIN"
[ -n "${KUBECONFIG:-}" ] || fail "KUBECONFIG is not set"
kubectl=$(command -v kubectl) || fail "no kubectl on PATH"
image=$(kubectl -n "$namespace" get statefulset "$cluster" -o jsonpath='{.spec.template.spec.containers[0].image}') ||
  fail "there is no StatefulSet $namespace/$cluster"

name=regent-chaos-$$
end() {
  kubectl -n "$place" delete "pod/$name" "serviceaccount/$name" --ignore-not-found --wait=false --grace-period=1 >/dev/null 2>&1 || true
  kubectl delete "clusterrolebinding/$name" --ignore-not-found >/dev/null 2>&1 || say "delete ClusterRoleBinding $name yourself: it could not be reached"
}
trap end EXIT
kubectl -n "$place" apply -f - >/dev/null <<YAML
apiVersion: v1
kind: ServiceAccount
metadata: { name: $name }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: $name }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin }
subjects: [{ kind: ServiceAccount, name: $name, namespace: $place }]
---
apiVersion: v1
kind: Pod
metadata: { name: $name }
spec:
  serviceAccountName: $name
  restartPolicy: Never
  securityContext: { runAsNonRoot: true, runAsUser: 65534, runAsGroup: 65534, seccompProfile: { type: RuntimeDefault } }
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            namespaces: [$namespace]
            labelSelector: { matchLabels: { regent.dev/cluster: $cluster } }
  containers:
    - name: chaos
      image: $image
      command: [sleep, "86400"]
      securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
      volumeMounts: [{ name: files, mountPath: /chaos }]
  volumes: [{ name: files, emptyDir: {} }]
YAML
kubectl -n "$place" wait "pod/$name" --for=condition=Ready --timeout=120s >/dev/null || fail "the pod $place/$name does not start: kubectl -n $place describe pod $name"

put() { kubectl -n "$place" exec -i "$name" -- sh -c "cat >/chaos/$1 && chmod 700 /chaos/$1"; }
say "copying the programs into pod $place/$name"
put regent-chaos <"$chaos"
put kubectl <"$kubectl"
put kubeconfig <<'YAML'
apiVersion: v1
kind: Config
clusters: [{ name: here, cluster: { server: "https://kubernetes.default.svc", certificate-authority: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt } }]
users: [{ name: me, user: { tokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token } }]
contexts: [{ name: here, context: { cluster: here, user: me } }]
current-context: here
YAML
terminal=(-i)
[ ! -t 0 ] || terminal=(-it)
status=0
# shellcheck disable=SC2016 # the pod's own PATH
kubectl -n "$place" exec "${terminal[@]}" "$name" -- \
  sh -c 'cd /chaos && PATH=/chaos:$PATH HOME=/chaos TMPDIR=/chaos KUBECONFIG=/chaos/kubeconfig exec regent-chaos kube "$@"' sh \
  --namespace "$namespace" --cluster "$cluster" ${report:+--report /chaos/report.json} "${rest[@]}" || status=$?
if [ -n "$report" ]; then
  kubectl -n "$place" exec "$name" -- cat /chaos/report.json >"$report" || fail "there is no report"
fi
exit "$status"
