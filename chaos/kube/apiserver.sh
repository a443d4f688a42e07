#!/usr/bin/env bash
# The API server of a cluster and its store.
#
#   chaos/kube/apiserver.sh start|stop|kill [--name NAME]     kill: SIGKILL, as a crash; stop: SIGTERM
#
# etcd stays up while the API server is stopped: what is tested is an API that does not answer, not one that forgets.
# With REGENT_KUBE_OIDC_ISSUER, `start` trusts that issuer's tokens for the client `regent`. The cluster's CA must have certified it.
set -euo pipefail
verb=${1:-}
[ "${2:-}" != --name ] || name=${3:?--name needs a name}
. "$(dirname "$0")/layout.sh"
. "$(dirname "$0")/process.sh"
load_settings

inside=''
[ "$level" != nodes ] || inside=$(namespace_of cp)

start_etcd() {
  [ -z "$(pid_of etcd)" ] || return 0
  start etcd "$bin/etcd" --data-dir "$state/etcd" --unsafe-no-fsync --log-level warn \
    --listen-client-urls "http://127.0.0.1:$etcd_port" --advertise-client-urls "http://127.0.0.1:$etcd_port" \
    --listen-peer-urls "http://127.0.0.1:$peer_port" --initial-advertise-peer-urls "http://127.0.0.1:$peer_port" \
    --initial-cluster "default=http://127.0.0.1:$peer_port"
}

start_api() {
  [ -z "$(pid_of kube-apiserver)" ] || return 0
  local admission=(--enable-admission-plugins NodeRestriction)
  # Without a controller manager nobody makes the ServiceAccount `default`, and every pod would be refused. As on OpenShift, who gives an
  # object another owner must be allowed to delete it.
  [ "$level" != api ] ||
    admission=(--enable-admission-plugins NodeRestriction,OwnerReferencesPermissionEnforcement --disable-admission-plugins ServiceAccount)
  local oidc=()
  [ -z "${REGENT_KUBE_OIDC_ISSUER:-}" ] || oidc=(--oidc-issuer-url "$REGENT_KUBE_OIDC_ISSUER" --oidc-client-id regent
    --oidc-ca-file "$state/pki/ca.crt" --oidc-username-claim email --oidc-groups-claim groups --oidc-groups-prefix oidc:)
  start kube-apiserver "$bin/${apiserver:-kube-apiserver}" --etcd-servers "http://127.0.0.1:$etcd_port" \
    --bind-address "$api_host" --advertise-address "$api_host" --secure-port "$api_port" \
    --tls-cert-file "$state/pki/api.crt" --tls-private-key-file "$state/pki/api.key" --cert-dir "$state/pki" \
    --service-cluster-ip-range "$services" --service-account-issuer https://kubernetes.default.svc \
    --service-account-key-file "$state/pki/accounts.pub" --service-account-signing-key-file "$state/pki/accounts.key" \
    --token-auth-file "$state/pki/tokens.csv" --authorization-mode Node,RBAC --allow-privileged --kubelet-preferred-address-types InternalIP \
    "${admission[@]}" "${oidc[@]}"
}

case $verb in
  start)
    start_etcd
    start_api
    await 300 "the API server" kube-apiserver kubectl get --raw /readyz
    ;;
  stop) stop kube-apiserver TERM ;;
  kill) stop kube-apiserver KILL ;;
  *) fail "usage: apiserver.sh start|stop|kill [--name NAME]" ;;
esac
