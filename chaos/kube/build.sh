#!/usr/bin/env bash
# Provides the binaries of a Kubernetes cluster and prints their directory.
#
#   chaos/kube/build.sh [PROGRAM…]     all binaries, or those named (the API level needs etcd kube-apiserver kubectl)
#
# Kubernetes and Helm come from conda-forge. The others are built from the Go modules in chaos/kube/go. Without micromamba, or
# with REGENT_KUBE_FROM_SOURCE=1, all are built: that gives a newer Kubernetes. The cache is ${REGENT_CACHE:-~/.cache/regent}/kube.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
cache=${REGENT_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/regent}/kube
say() { printf '%s\n' "kube build: $*" >&2; }
fail() { say "$*"; exit 1; }

# kube-apiserver-oldest is provided only when it is named.
all='etcd kube-apiserver kubectl kube-controller-manager kube-scheduler containerd containerd-shim-runc-v2 ctr coredns kube-proxy kubelet helm'
# On a line of its own or in a list.
kubernetes_of() { sed 's/^require //' "$here/go/$1/go.mod" | awk '$1 == "k8s.io/kubernetes" { print $2 }'; }
toolchain=1.26.8 # taken from the module proxy if the machine's own Go is older than the modules want

# The module (folder below go/) and the package that a program is built from.
source_of() {
  case $1 in
    kube-*|kubelet|kubectl) echo "kubernetes k8s.io/kubernetes/cmd/$1" ;;
    containerd*|ctr) echo "companions github.com/containerd/containerd/v2/cmd/$1" ;;
    etcd) echo "companions go.etcd.io/etcd/server/v3" ;;
    coredns) echo "companions github.com/coredns/coredns" ;;
    helm) echo "companions helm.sh/helm/v3/cmd/helm" ;;
    *) fail "unknown program '$1'; known: $all" ;;
  esac
}

# Without these a Kubernetes program calls itself v0.0.0, and clients refuse what they believe is too old.
linker_flags() {
  local flags='-s -w' kubernetes minor
  case $1 in
    kube*)
      kubernetes=$(kubernetes_of kubernetes)
      minor=${kubernetes#v1.}
      flags+=" -X k8s.io/component-base/version.gitVersion=$kubernetes -X k8s.io/component-base/version.gitMajor=1"
      flags+=" -X k8s.io/component-base/version.gitMinor=${minor%%.*}"
      ;;
    containerd*|ctr)
      flags+=" -X github.com/containerd/containerd/v2/version.Version=$(version_of github.com/containerd/containerd/v2)" ;;
    helm) flags+=" -X helm.sh/helm/v3/internal/version.version=$(version_of helm.sh/helm/v3)" ;;
  esac
  printf '%s\n' "$flags"
}
version_of() { awk -v module="$1" '$1 == module { print $2 }' "$here/go/companions/go.mod"; }

# True if version $1 is at least version $2.
at_least() { [ "$(printf '%s\n%s\n' "$2" "$1" | sort -V | sed -n 1p)" = "$2" ]; }
go_version() { (cd / && GOTOOLCHAIN=local "$1" env GOVERSION) | sed 's/^go//; s/[- ].*//'; }

# Sets `go` to a Go that is new enough: the machine's, else one from the module proxy (a Go of any age can fetch it).
find_go() {
  local wanted found arch
  wanted=$(awk '$1 == "go" { print $2 }' "$here"/go/*/go.mod | sort -V | tail -n 1)
  go=$(command -v go || true)
  if [ -z "$go" ] && [ -x /usr/local/go/bin/go ]; then go=/usr/local/go/bin/go; fi
  if [ -z "$go" ]; then
    { [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; } || fail "no Go: install Go $wanted or newer (https://go.dev/dl), or run this as root on Debian"
    say "no Go on this machine: installing the Debian package golang-go"
    "$here/../install.sh" golang-go
    go=$(command -v go) || fail "golang-go was installed, but there is no program 'go' on PATH"
  fi
  found=$(go_version "$go")
  if at_least "$found" "$wanted"; then return; fi

  arch=$("$go" env GOARCH)
  local own=$cache/go-$toolchain
  if [ ! -e "$own/.complete" ]; then
    say "Go $found is too old ($wanted is wanted): fetching Go $toolchain from the module proxy"
    local fetched
    for attempt in 1 2 3; do
      fetched=$(cd "$(mktemp -d)" && GOFLAGS='' GO111MODULE=on "$go" mod download -json "golang.org/toolchain@v0.0.1-go$toolchain.linux-$arch" |
        sed -n 's/^[[:space:]]*"Dir": "\(.*\)",$/\1/p') || true
      [ -z "$fetched" ] || break
      sleep $((attempt * 5))
    done
    [ -n "$fetched" ] || fail "Go $toolchain could not be fetched: install Go $wanted or newer (https://go.dev/dl)"
    rm -rf "$own"
    cp -r "$fetched" "$own"
    # The module cache holds no executable files.
    chmod -R u+w "$own"
    chmod +x "$own"/bin/* "$own"/pkg/tool/*/*
    touch "$own/.complete"
  fi
  go=$own/bin/go
}

build() {
  local program=$1 module package began
  read -r module package <<<"$(source_of "$program")"
  say "building $program"
  began=$SECONDS
  (
    cd "$here/go/$module"
    export CGO_ENABLED=0 GOWORK=off GOTOOLCHAIN=local GOFLAGS=''
    unset GOROOT
    for attempt in 1 2 3; do
      "$go" mod download && break
      [ "$attempt" -lt 3 ] || exit 1
      echo "modules of $program could not be fetched, trying again" >&2
      sleep $((attempt * 5))
    done
    nice -n 19 "$go" build -trimpath -buildvcs=false -ldflags "$(linker_flags "$program")" -o "$built/.$program.part" "$package"
  ) >&2 || fail "$program could not be built"
  mv "$built/.$program.part" "$built/$program"
  say "built $program in $((SECONDS - began)) s"
}

# Prints the conda-forge package that provides a binary, or nothing if it must be built.
package_of() {
  case $origin/$1 in
    */kube-apiserver-oldest) echo kubernetes-server=1.30.3 ;;
    packaged/kubectl) echo kubernetes-client=1.34.3 ;;
    packaged/kubelet | packaged/kube-proxy) echo kubernetes-node=1.34.3 ;;
    packaged/kube-*) echo kubernetes-server=1.34.3 ;;
    packaged/helm) echo kubernetes-helm=3.19.0 ;;
  esac
}

provide() {
  local program=$1 package prefix
  package=$(package_of "$program")
  if [ -z "$package" ]; then
    [ -x "$built/$program" ] || { find_go; build "$program"; }
    ln -f "$built/$program" "$target/$program"
    return
  fi
  command -v micromamba >/dev/null || fail "$program comes from conda-forge: put micromamba on PATH"
  prefix=$built/${package/=/-}
  if [ ! -e "$prefix/.complete" ]; then
    say "installing $package"
    rm -rf "$prefix"
    "$here/../retry.sh" micromamba create --yes --quiet --no-rc --no-deps --prefix "$prefix" --channel conda-forge "$package" >&2
    touch "$prefix/.complete"
  fi
  ln -f "$prefix/bin/${program%-oldest}" "$target/$program"
}

origin=packaged
if [ "${REGENT_KUBE_FROM_SOURCE:-}" = 1 ] || ! command -v micromamba >/dev/null; then origin=source; fi
recipe=$(cat "$here"/go/*/go.mod "$here"/go/*/go.sum "$0" | sha256sum | cut -c1-12)
built=$cache/$recipe
target=$built/$origin
[ $# -gt 0 ] || read -ra programs <<<"$all"
[ $# = 0 ] || programs=("$@")
for program in "${programs[@]}"; do source_of "$program" >/dev/null; done

missing() { local program; for program in "${programs[@]}"; do [ -x "$target/$program" ] || printf '%s\n' "$program"; done; }
if [ -n "$(missing)" ]; then
  mkdir -p "$target"
  exec 9>"$cache/.lock"
  flock -n 9 || { say "waiting for another build"; flock 9; }
  for program in $(missing); do provide "$program"; done
  # Older recipes go after a day: a running cluster may still use one.
  find "$cache" -maxdepth 1 -name '????????????' ! -name "$recipe" -mtime +1 -exec rm -rf --one-file-system {} +
fi
printf '%s\n' "$target"
