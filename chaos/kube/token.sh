#!/usr/bin/env bash
# The token of a cluster is changed as docs/security/rotation.md says: its Secret goes through the controller, and back to the API server.
#
#   chaos/kube/token.sh CONTROLLER       with REGENT_TEST_KUBECONFIG; CONTROLLER is the program
set -euo pipefail
controller=$1
export KUBECONFIG=$REGENT_TEST_KUBECONFIG
fail() { printf 'token: %s\n' "$*" >&2; exit 1; }
space=token-$$-$RANDOM
kubectl create namespace "$space" >/dev/null
kubectl label namespace "$space" regent.dev/test=api >/dev/null
kubectl -n "$space" create secret generic shop-regent --from-literal=token=0123456789abcdef-old --from-literal=admin=kept >/dev/null
kubectl -n "$space" label secret shop-regent regent.dev/cluster=shop >/dev/null
export POD_NAMESPACE=$space
change() {
  kubectl -n "$space" get secret shop-regent -o json | "$controller" token | kubectl -n "$space" replace -f - >/dev/null
}
value() { kubectl -n "$space" get secret shop-regent -o "jsonpath={.data.$1}" | base64 -d; }

change || fail 'the first step failed'
both=$(value token)
[ "$(wc -l <<<"$both")" = 2 ] && [ "$(tail -n 1 <<<"$both")" = 0123456789abcdef-old ] || fail 'the new token does not stand above the old one'
if change 2>/dev/null; then fail 'the second step came before the kubelets'; fi
[ "$(value token)" = "$both" ] || fail 'a refused step has changed the Secret'
kubectl -n "$space" annotate --overwrite secret shop-regent regent.dev/token-changed=2026-01-01T00:00:00Z >/dev/null
change || fail 'the second step failed'
[ "$(value token)" = "$(head -n 1 <<<"$both")" ] && [ "$(value admin)" = kept ] || fail 'the new token is not alone'
kubectl delete namespace "$space" --wait=false >/dev/null
echo 'token: changed in two steps'
