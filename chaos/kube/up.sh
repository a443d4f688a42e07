#!/usr/bin/env bash
# Starts a real Kubernetes on this machine.
#
#   chaos/kube/up.sh [--level api|control-plane|nodes] [--nodes 3] [--name regent] [--volumes 4] [--kubernetes newest|oldest]
#
#   api            etcd and the API server, on loopback, as any user
#   control-plane  and the controller manager and the scheduler
#   nodes          and nodes with containerd, kubelet and kube-proxy, each in namespaces of its own (root only)
#
# The oldest is the API server of the oldest Kubernetes that Regent supports, for level api alone.
# A cluster of that name that is left from an earlier run is ended first. What to set for clients is printed at the end.
set -euo pipefail
usage() { sed -n '4s/^# *//p' "$0" >&2; exit 2; }
level=nodes nodes=3 volumes=4 kubernetes=newest
while [ $# -gt 0 ]; do
  case $1 in
    --level) level=${2:-}; shift 2 || usage ;;
    --nodes) nodes=${2:-}; shift 2 || usage ;;
    --name) name=${2:-}; shift 2 || usage ;;
    --kubernetes) kubernetes=${2:-}; shift 2 || usage ;;
    --volumes) volumes=${2:-}; shift 2 || usage ;;
    *) usage ;;
  esac
done
. "$(dirname "$0")/layout.sh"
. "$(dirname "$0")/process.sh"
. "$here/keys.sh"
began=$SECONDS

apiserver=kube-apiserver
case $kubernetes in
  newest) ;;
  oldest) [ "$level" = api ] || fail "the oldest Kubernetes has an API server only: say --level api"; apiserver=kube-apiserver-oldest ;;
  *) fail "there is no Kubernetes '$kubernetes': say newest or oldest" ;;
esac
needed=(etcd "$apiserver" kubectl)
case $level in
  api) nodes=0 ;;
  control-plane) nodes=0; needed+=(kube-controller-manager kube-scheduler) ;;
  nodes)
    [ "$(id -u)" = 0 ] || fail "nodes need root (namespaces, mounts, cgroups); without root use --level api or control-plane"
    [[ $nodes =~ ^[1-8]$ ]] || fail "--nodes is a number from 1 to 8"
    case $state in /var/*|/run/*) fail "nodes have a /var and a /run of their own: set REGENT_KUBE_DIR to a folder elsewhere, not $base" ;; esac
    needed+=(kube-controller-manager kube-scheduler kubelet kube-proxy containerd containerd-shim-runc-v2 ctr coredns)
    ;;
  *) fail "there is no level '$level': say api, control-plane or nodes" ;;
esac
[[ $volumes =~ ^[0-9]{1,2}$ ]] || fail "--volumes is a number from 0 to 99, the volumes of each node"
command -v openssl >/dev/null || fail "no openssl: apt-get install openssl"
if [ "$level" = nodes ]; then "$here/../prepare.sh" "$here/packages.txt"; fi

bin=$("$here/build.sh" "${needed[@]}")
[ ! -e "$state" ] || { say "ending what is left of '$name'"; "$here/down.sh" --name "$name"; }

# A slot that no other cluster has, and whose ports are free.
take_slot() {
  mkdir -p "$base/slots"
  local candidate
  for candidate in 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15; do
    use_slot "$candidate"
    [ ! -e "/sys/class/net/$bridge" ] || continue
    if [ "$level" != nodes ] && (: >"/dev/tcp/127.0.0.1/$api_port") 2>/dev/null; then continue; fi
    if (set -o noclobber; printf '%s\n' "$name" >"$base/slots/$candidate") 2>/dev/null; then return; fi
  done
  fail "all 16 slots are taken; see $base/slots, and end clusters with down.sh"
}
take_slot
mkdir -p "$state/log" "$state/run"
printf '%s=%q\n' level "$level" nodes "$nodes" slot "$slot" bin "$bin" volumes "$volumes" apiserver "$apiserver" >"$state/settings"
explain_exit() { [ "$1" = 0 ] || say "not up; logs: $state/log; clean up with: chaos/kube/down.sh --name $name"; }
trap 'explain_exit $?' EXIT

images=''
if [ "$level" = nodes ]; then
  images=$("$here/images.sh" store)
  say "network: a bridge and $((nodes + 1)) namespaces in 198.18.$((slot * 16)).0/20, Services in $services"
  "$here/network.sh" up --name "$name"
fi
make_keys
make_users
say "starting etcd and the API server ($api)"
"$here/apiserver.sh" start --name "$name"
if [ "$level" != api ]; then
  say "starting the controller manager and the scheduler"
  "$here/control-plane.sh" --name "$name"
fi
if [ "$level" = nodes ]; then
  printf 'images=%q\n' "$images" >>"$state/settings"
  say "starting $nodes nodes"
  for ((i = 1; i <= nodes; i++)); do "$here/node.sh" boot "n$i" --name "$name"; done
  for ((i = 1; i <= nodes; i++)); do "$here/node.sh" await "n$i" --name "$name"; done
  "$here/volumes.sh" create --name "$name"
  kubectl get nodes >&2
fi
touch "$state/started"
say "up after $((SECONDS - began)) s; end it with: chaos/kube/down.sh --name $name"
printf 'export KUBECONFIG=%q\nexport PATH=%q:"%s"\n' "$kubeconfig" "$bin" "\$PATH"
