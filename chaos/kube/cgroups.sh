# The cgroups of nodes; read by the scripts beside it (not a program of its own). Version 1 has a tree for each controller, version 2 one.
# shellcheck shell=bash disable=SC2154

# Prints the root of every tree that nodes use.
cgroup_roots() {
  local root
  if [ -e /sys/fs/cgroup/cgroup.controllers ]; then echo /sys/fs/cgroup; return; fi
  for root in /sys/fs/cgroup/*/; do
    [ -L "${root%/}" ] || [ ! -e "${root}tasks" ] || echo "${root%/}"
  done
}

# make_cgroups NODE: the folder below which the node's kubelet puts its pods, so that no kubelet takes those of another for orphans.
make_cgroups() {
  local root part
  for root in $(cgroup_roots); do
    for part in "rk-$name" "rk-$name/$1" "rk-$name/$1/system"; do
      mkdir -p "$root/$part"
      if [ -e "$root/$part/cpuset.mems" ] && [ ! -e "$root/cgroup.controllers" ]; then
        cat "$root/cpuset.cpus" >"$root/$part/cpuset.cpus"
        cat "$root/cpuset.mems" >"$root/$part/cpuset.mems"
      fi
      if [ -e "$root/cgroup.controllers" ] && [ "$part" != "rk-$name/$1/system" ]; then
        sed 's/[^ ]*/+&/g' "$root/$part/cgroup.controllers" >"$root/$part/cgroup.subtree_control"
      fi
    done
    # All nodes share this group, so with the default weight their pods would together get less than one busy process beside it.
    [ ! -e "$root/rk-$name/cpu.shares" ] || echo 65536 >"$root/rk-$name/cpu.shares"
    [ ! -e "$root/rk-$name/cpu.weight" ] || echo 6400 >"$root/rk-$name/cpu.weight"
  done
}

# remove_cgroups PATH: what is left below it of pods that have died; their processes may need a moment to go.
remove_cgroups() {
  local root i
  for root in $(cgroup_roots); do
    for ((i = 0; i < 50; i++)); do
      [ -d "$root/$1" ] || break
      find "$root/$1" -depth -type d -exec rmdir {} + 2>/dev/null || sleep 0.1
    done
    [ ! -d "$root/$1" ] || fail "cgroup $root/$1 cannot be removed: there are processes in it"
  done
}

# freeze NODE FROZEN|THAWED: everything of a node, its pods too. Version 1 has a controller for it, version 2 a file.
freeze() {
  local i folder=/sys/fs/cgroup/freezer/rk-$name/$1
  if [ -e "$folder/freezer.state" ]; then
    echo "$2" >"$folder/freezer.state"
    for ((i = 0; i < 100; i++)); do
      [ "$(cat "$folder/freezer.state")" != "$2" ] || return 0
      sleep 0.05
    done
    fail "$1 does not become $2"
  fi
  folder=/sys/fs/cgroup/rk-$name/$1
  [ -e "$folder/cgroup.freeze" ] || fail "this machine has no cgroup that can be frozen"
  if [ "$2" = FROZEN ]; then echo 1; else echo 0; fi >"$folder/cgroup.freeze"
}
