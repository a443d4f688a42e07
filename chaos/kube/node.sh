#!/usr/bin/env bash
# A node of a cluster, as a machine with a power switch.
#
#   chaos/kube/node.sh VERB NODE [--name NAME]       NODE is n1, n2, …
#
#   stop     power cut: its cable is dead, then everything in it dies at once by SIGKILL; disk and volumes stay
#   start    power on, and wait until it is Ready (boot: without waiting; await: only that)
#   freeze   nothing in it runs, nothing is lost; thaw: it goes on
#   cut      its cable is pulled while everything runs; mend: put back
#   status   prints on or off
#   exec     node.sh exec NODE COMMAND…: runs a command in the node's network, mounts and processes (with REGENT_KUBE_NAME for a name)
set -euo pipefail
verb=${1:-} node=${2:-}
[ "$verb" = exec ] || [ "${3:-}" != --name ] || name=${4:?--name needs a name}
. "$(dirname "$0")/layout.sh"
. "$(dirname "$0")/process.sh"
. "$here/cgroups.sh"
load_settings
[ "$level" = nodes ] || fail "'$name' is a cluster of level $level: it has no nodes"
node_number "$node" >/dev/null
home=$state/$node
inside=$(namespace_of "$node")

# The first process in the node's PID namespace, as this machine sees it; empty if the node is off.
first_process() {
  local outer
  outer=$(pid_of "$node")
  [ -z "$outer" ] || pgrep -P "$outer" || true
}

boot() {
  [ -z "$(pid_of "$node")" ] || fail "$node is on already"
  mkdir -p "$home"
  if [ ! -e "$home/containerd" ]; then copy_images; fi
  make_cgroups "$node"
  ip link set "$bridge$node" up
  # unshare ignores SIGTERM while it waits; the kernel ends everything in a PID namespace with its first process.
  start "$node" unshare -m -p -f --kill-child --mount-proc setsid "$here/node-init.sh" "$node" "$name"
}

# The node's own store of images: the same files as the cached store by hard links; only the databases of the store are its own.
copy_images() {
  rm -rf "$home/containerd.part"
  # shellcheck disable=SC2154 # of the settings
  cp -al "$images" "$home/containerd.part" 2>/dev/null || { rm -rf "$home/containerd.part"; cp -a "$images" "$home/containerd.part"; }
  local file
  while IFS= read -r -d '' file; do
    cp -p "$file" "$file.own"
    mv "$file.own" "$file"
  done < <(find "$home/containerd.part" -name '*.db' -not -path "$home/containerd.part/*/snapshots/*" -print0)
  mv "$home/containerd.part" "$home/containerd"
}

power_off() {
  local first
  ip link set "$bridge$node" down 2>/dev/null || true
  first=$(first_process)
  # A frozen process dies when it thaws.
  [ -z "$first" ] || kill -KILL "$first" 2>/dev/null || true
  if [ -e "/sys/fs/cgroup/freezer/rk-$name/$node" ]; then freeze "$node" THAWED; fi
  stop "$node" KILL
  remove_cgroups "rk-$name/$node"
  unplug_pods
}

# Closing TCP sockets keep a dead pod's network namespace alive. It would answer ARP for an address that a new pod gets after the boot.
unplug_pods() {
  local link
  for link in $(ip -n "$inside" -j link show | jq -r '.[] | select(.master == "cni0").ifname'); do
    # The kernel may have removed it meanwhile.
    ip -n "$inside" link delete "$link" 2>/dev/null || true
  done
}

healthy() { nsenter "--net=/run/netns/$inside" "$bin/kubectl" --server http://127.0.0.1:10248 get --raw /healthz; }
ready() { healthy && kubectl wait --for=condition=Ready "node/$node" --timeout=1s; }

case $verb in
  boot) boot ;;
  await) await 300 "$node to become Ready (logs: $state/log/$node-*.log)" "$node" ready ;;
  start)
    [ -n "$(pid_of "$node")" ] || boot
    await 300 "$node to become Ready (logs: $state/log/$node-*.log)" "$node" ready
    ;;
  stop) power_off ;;
  freeze) freeze "$node" FROZEN ;;
  thaw) freeze "$node" THAWED ;;
  cut) ip link set "$bridge$node" down ;;
  mend) ip link set "$bridge$node" up ;;
  status) if [ -n "$(pid_of "$node")" ]; then echo on; else echo off; fi ;;
  exec)
    first=$(first_process)
    [ -n "$first" ] || fail "$node is off"
    shift 2
    exec nsenter -t "$first" -m -p -n env "PATH=$bin:$PATH" CONTAINERD_NAMESPACE=k8s.io "$@"
    ;;
  *) fail "usage: node.sh start|stop|boot|await|freeze|thaw|cut|mend|status|exec NODE [--name NAME]" ;;
esac
