#!/usr/bin/env bash
# Builds the image of Regent without a container builder: static programs, one layer, no root, nothing else in it.
#
#   chaos/kube/image.sh [--arch amd64|arm64] [--tag regent:dev] [--out FILE] [--profile release] [--root DIR] [--programs DIR]
#
# Prints the path of an OCI archive that `ctr images import`, `podman load` and `docker load` take; images.sh load brings it to the nodes
# of a cluster. With --root only the folder is made that becomes the image (the Dockerfile does so). Other architectures are
# cross-compiled: Rust brings musl and a linker, Debian a C compiler for the one dependency that needs it (ring).
# With --programs nothing is compiled: the programs are those in DIR, and the libraries of this machine that they need come along. For
# tests: the database's image must have a C library that is as new.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
top=$(cd "$here/../.." && pwd)
say() { printf '%s\n' "image: $*" >&2; }
fail() { say "$*"; exit 1; }
usage() { sed -n '4s/^# *//p' "$0" >&2; exit 2; }
. "$here/archive.sh"

arch='' tag=regent:dev out='' profile=release root='' programs=''
while [ $# -gt 0 ]; do
  [ $# -ge 2 ] || usage
  case $1 in
    --arch) arch=$2 ;;
    --tag) tag=$2 ;;
    --out) out=$2 ;;
    --profile) profile=$2 ;;
    --root) root=$2 ;;
    --programs) programs=$2 ;;
    *) usage ;;
  esac
  shift 2
done
case ${arch:-$(uname -m)} in
  amd64|x86_64) arch=amd64 machine=x86_64 ;;
  arm64|aarch64) arch=arm64 machine=aarch64 ;;
  *) fail "there is no image for '${arch:-$(uname -m)}': say amd64 or arm64" ;;
esac
[[ $tag =~ ^([a-z0-9.-]+:[0-9]+/)?[a-z0-9./_-]+:[A-Za-z0-9._-]+$ ]] || fail "'$tag' is no tag: say NAME:VERSION"
target=$machine-unknown-linux-musl
cargo=(env "CARGO_BUILD_TARGET=$target" "BUILD=$profile" "$top/chaos/cargo.sh")
compiler=$machine-linux-gnu-gcc

prepare() {
  command -v cargo >/dev/null || fail "no cargo: install Rust from https://rustup.rs"
  if ! command -v "$compiler" >/dev/null; then
    local wanted=(gcc libc6-dev)
    [ "$(uname -m)" = "$machine" ] || wanted=("gcc-${machine//_/-}-linux-gnu" "libc6-dev-$arch-cross")
    { [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; } || fail "no C compiler for $arch: apt-get install ${wanted[*]}"
    say "installing the C compiler for $arch (${wanted[*]})"
    "$top/chaos/install.sh" "${wanted[@]}"
  fi
}

compile() {
  local packages=(-p regent -p regentctl)
  [ ! -e "$top/controller/Cargo.toml" ] || packages+=(-p regent-controller)
  "$top/agent/console/build.sh" >&2
  say "compiling for $target (some minutes the first time)"
  (
    cd "$top"
    export REGENT_COMMIT=${REGENT_COMMIT:-$(git --git-dir=.git rev-parse HEAD 2>/dev/null || echo unknown)}
    nice -n 19 "${cargo[@]}" build --quiet "${packages[@]}"
  ) >&2
}

# add_libraries PROGRAM FOLDER: the loader and all libraries, at the places where they are here.
add_libraries() {
  local library
  ldd "$1" | grep -o '/[^ ]*' | while read -r library; do install -D -m 755 "$library" "$2$library"; done
}

fill() {
  local built=${programs:-$("${cargo[@]}" --built)} file
  mkdir -p "$1/etc" "$1/tmp"
  chmod 1777 "$1/tmp"
  for file in regent regentctl regent-controller; do
    if [ "$file" = regent-controller ] && [ ! -e "$top/controller/Cargo.toml" ]; then continue; fi
    install -m 755 "$built/$file" "$1/$file"
    [[ $(readelf -l "$built/$file") == *INTERP* ]] || continue
    [ -n "$programs" ] || fail "$built/$file is not static"
    add_libraries "$built/$file" "$1"
    strip --strip-debug "$1/$file"
  done
  install -m 644 "$top/LICENSE" "$1/LICENSE"
  printf 'root:x:0:0:root:/:/sbin/nologin\nnonroot:x:65532:65532:nonroot:/tmp:/sbin/nologin\n' >"$1/etc/passwd"
  printf 'root:x:0:\nnonroot:x:65532:\n' >"$1/etc/group"
}

if [ -z "$programs" ]; then
  prepare
  compile
fi
if [ -n "$root" ]; then
  fill "$root"
  exit 0
fi
folder=$top/target/image
mkdir -p "$folder"
[ -n "$out" ] || out=$folder/$(tr ':/' '--' <<<"$tag")-$arch.tar
work=$(mktemp -d "$folder/layer.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir "$work/root"
chmod 755 "$work/root"
fill "$work/root"
tar -C "$work/root" --sort=name --owner=0 --group=0 --numeric-owner --mtime=@0 -cf "$work/layer.tar" .
# A short name means the same to every program only when it is written out.
case $tag in */*) full=$tag ;; *) full=docker.io/library/$tag ;; esac
make_archive "$out" "$full" "$work/layer.tar" "$arch" \
  '{"User":"65532:65532","Entrypoint":["/regent"],"Env":["PATH=/"],"WorkingDir":"/"}'
say "$full for $arch: $(du -h "$out" | cut -f 1)"
printf '%s\n' "$out"
