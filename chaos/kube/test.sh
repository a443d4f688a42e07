#!/usr/bin/env bash
# What needs a Kubernetes API server and no nodes: controller, publisher of the primary Service.
#
#   chaos/kube/test.sh      on the cluster that KUBECONFIG names, else on an API server of its own, which it ends
#
# KUBERNETES=oldest takes the oldest that is supported. With a SEED, as in CI, both take turns: if it is odd the oldest is here, and the
# newest under the charts' tests (charts/tests/cluster.sh); else the other way round.
#
# The API server calls the webhook on this machine: REGENT_TEST_HOST is the address by which it can, if it is not on this machine itself.
# On a cluster of yours it makes and removes namespaces, webhooks for them, and the chart's admission policies if there are none.
set -euo pipefail
cd "$(dirname "$0")/../.."
workspace=$(mktemp -d)
name=''
policies=validatingadmissionpolicies,validatingadmissionpolicybindings
made=''
end() {
  if [ -n "$name" ]; then
    chaos/kube/down.sh --name "$name" >/dev/null 2>&1 || true
  elif [ -s "$workspace/kubeconfig" ]; then
    export KUBECONFIG=$workspace/kubeconfig
    kubectl delete mutatingwebhookconfigurations,namespaces,customresourcedefinitions -l regent.dev/test --wait=false >/dev/null || true
    [ -z "$made" ] || kubectl delete "$policies" regent-primary-epoch regent-primary-epoch-service --ignore-not-found >/dev/null || true
  fi
  rm -rf "$workspace"
}
trap end EXIT
# Built here, with its words shown: the first time takes some minutes.
if [ -z "${KUBECONFIG:-}" ]; then
  kubernetes=$(chaos/kube/turn.sh 1)
  echo "on the $kubernetes Kubernetes of chaos/kube/build.sh"
  chaos/kube/build.sh kubectl helm >/dev/null
  name=test$$
  settings=$(chaos/kube/up.sh --level api --name "$name" --kubernetes "$kubernetes")
  eval "$settings"
else
  command -v kubectl >/dev/null && command -v helm >/dev/null || PATH=$(chaos/kube/build.sh kubectl helm):$PATH
fi
# One file with one cluster, whatever KUBECONFIG lists.
kubectl config view --raw --minify --flatten >"$workspace/kubeconfig"
[ -n "$(kubectl get validatingadmissionpolicies regent-primary-epoch --ignore-not-found -o name)" ] || made=1
export REGENT_TEST_KUBECONFIG=$workspace/kubeconfig
unset REGENT_LIVE KUBECONFIG
# Of the whole workspace: other features would build every dependency anew. It also runs the API's own tests of that name.
chaos/test.sh --test api
chaos/kube/token.sh "$(chaos/cargo.sh --built)/regent-controller"
# On an API server of our own: a member with a real server, whose Secret is lost. The engines take turns.
if [ -n "$name" ] && [ "$(id -u)" = 0 ]; then
  engines=(mysql mariadb postgres)
  chaos/kube/lost-secret.sh "${engines[${SEED:-$((10#$(date +%j)))} % 3]}" "$(chaos/cargo.sh --programs)/regent"
fi
