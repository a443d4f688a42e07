#!/usr/bin/env bash
# Builds the release files and their SHA256SUMS, and prints their paths.
#
#   packaging/dist.sh [--arch amd64|arm64] [--programs DIR] [--out DIR] [--fast] [deb|rpm|tarball|image|charts]…
#
#   --programs  package the binaries in DIR instead of compiling static ones
#   --out       default: target/dist/ARCH
#   --fast      compress lightly, for tests
#
# The package revision is the time of the last commit, or SOURCE_DATE_EPOCH, so that a later commit is an upgrade.
set -euo pipefail
umask 022
here=$(cd "$(dirname "$0")" && pwd)
repo=$(dirname "$here")
fail() { echo "dist: $*" >&2; exit 1; }
usage() { sed -n '2,10s/^# \?//p' "$0"; }
# need COMMAND DEBIAN-PACKAGE
need() { command -v "$1" >/dev/null || "$repo/chaos/install.sh" "$2"; }

arch=$(uname -m) programs='' out='' level=9 deb_compression=xz formats=()
while [ $# -gt 0 ]; do
  case $1 in
    --arch | --programs | --out) [ $# -ge 2 ] || fail "$1 needs a value"; declare "${1#--}=$2"; shift ;;
    --fast) level=1 deb_compression=none ;;
    deb | rpm | tarball | image | charts) formats+=("$1") ;;
    -h | --help) usage; exit ;;
    *) fail "unknown argument '$1': see --help" ;;
  esac
  shift
done
[ ${#formats[@]} -gt 0 ] || formats=(deb rpm tarball image charts)
case $arch in
  amd64 | x86_64) arch=amd64 machine=x86_64 elf_machine=X86-64 ;;
  arm64 | aarch64) arch=arm64 machine=aarch64 elf_machine=AArch64 ;;
  *) fail "unsupported architecture '$arch': use amd64 or arm64" ;;
esac
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$repo" log -1 --format=%ct 2>/dev/null || date +%s)}
revision=$(date -ud "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M%S)
maintainer=$(sed -n 's/^Maintainer: //p' "$here/deb/control")

check_programs() {
  local name headers names=(regent regentctl)
  [[ ${formats[*]} != *image* ]] || names+=(regent-controller)
  for name in "${names[@]}"; do
    [ -x "$programs/$name" ] || fail "$programs has no $name: build it, or omit --programs"
    headers=$(readelf --file-header --program-headers "$programs/$name")
    [[ $headers == *"$elf_machine"* ]] || fail "$programs/$name is not an $arch binary: check --arch"
    [[ $headers != *INTERP* ]] || echo "dist: $name is not static, so use these files only for tests" >&2
  done
}

# run BINARY ARGUMENT…: the binaries generate their own completions and man pages, so foreign ones need an emulator.
run() {
  if [ "$machine" = "$(uname -m)" ]; then "$programs/$1" "${@:2}"; return; fi
  need "qemu-$machine" qemu-user
  "qemu-$machine" "$programs/$1" "${@:2}"
}

# stage DIRECTORY: the files that every format installs under /usr.
stage() {
  local name share=$1/share
  install -D -t "$1/bin" "$programs"/{regent,regentctl}
  install -D -m 644 -t "$1/lib/systemd/system" "$repo"/agent/systemd/*.service
  install -D -m 644 "$repo/agent/systemd/regent.sysusers" "$1/lib/sysusers.d/regent.conf"
  install -D -m 644 -t "$share/licenses/regent" "$repo/LICENSE"
  # The remedies of `regentctl doctor` cite these pages.
  (cd "$repo" && find docs -name '*.md' -exec install -D -m 644 {} "$share/doc/regent/{}" \;)
  mkdir -p "$share"/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d,man/man1}
  for name in regent regentctl; do
    run $name completion bash >"$share/bash-completion/completions/$name"
    run $name completion zsh >"$share/zsh/site-functions/_$name"
    run $name completion fish >"$share/fish/vendor_completions.d/$name.fish"
    run $name manpages "$share/man/man1"
  done
  gzip -9n "$share"/man/man1/*
}

build_deb() {
  local root=$work/deb share=$work/deb/usr/share
  stage "$root/usr"
  mv "$share"/zsh/{site-functions,vendor-completions}
  rm -r "$share/licenses"
  install -D -m 644 -t "$share/doc/regent" "$here/deb/copyright"
  install -D -m 644 "$here/deb/lintian-overrides" "$share/lintian/overrides/regent"
  install -D -m 644 "$here/needrestart.conf" "$root/etc/needrestart/conf.d/regent.conf"
  install -D "$here/after-install.sh" "$root/DEBIAN/postinst"
  install "$here/before-remove.sh" "$root/DEBIAN/prerm"
  install "$here/after-remove.sh" "$root/DEBIAN/postrm"
  echo /etc/needrestart/conf.d/regent.conf >"$root/DEBIAN/conffiles"
  printf 'regent (%s) unstable; urgency=medium\n\n  * See the upgrade notes in the manual.\n\n -- %s  %s\n' \
    "$version-$revision" "$maintainer" "$(date -Rud "@$SOURCE_DATE_EPOCH")" >"$work/changelog"
  gzip -9n <"$work/changelog" >"$share/doc/regent/changelog.Debian.gz"
  (cd "$root" && find usr -type f -exec md5sum {} + | sort -k 2 >DEBIAN/md5sums)
  need dpkg-gencontrol dpkg-dev
  (cd "$work" && DEB_HOST_ARCH=$arch dpkg-gencontrol -c"$here/deb/control" -lchangelog -ffiles -Pdeb)
  dpkg-deb --root-owner-group -Z$deb_compression --build "$root" "$work/out" >/dev/null
}

build_rpm() {
  need rpmbuild rpm
  stage "$work/rpm/SOURCES/usr"
  cp "$here"/{after-install.sh,before-remove.sh,after-remove.sh,needrestart.conf} "$work/rpm/SOURCES"
  rpmbuild -bb --quiet --target "$machine-linux" -D "_topdir $work/rpm" -D "_binary_payload w$level.gzdio" \
    -D "regent_version $version" -D "regent_revision $revision" -D "packager $maintainer" \
    -D "regent_date $(LC_ALL=C date -ud "@$SOURCE_DATE_EPOCH" '+%a %b %d %Y')" "$here/rpm/regent.spec" >&2
  mv "$work/rpm/RPMS/$machine"/*.rpm "$work/out"
}

build_tarball() {
  local name=regent-$version-linux-$arch
  stage "$work/$name"
  tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" \
    -I "gzip -n$level" -cf "$work/out/$name.tar.gz" "$name"
}

build_image() {
  "$repo/chaos/kube/image.sh" --arch "$arch" --programs "$programs" --tag "regent:$version" \
    --out "$work/out/regent-$version-image-$arch.tar" >/dev/null
}

build_charts() {
  local chart helm=${HELM:-$(command -v helm)}
  [ -n "$helm" ] || helm=$("$repo/chaos/kube/build.sh" helm)/helm
  for chart in "$repo"/charts/*/Chart.yaml; do
    "$helm" package "$(dirname "$chart")" --app-version "$version" --destination "$work/out" >/dev/null
  done
}

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/out"
if [ -z "$programs" ]; then
  programs=$work/programs
  "$repo/chaos/kube/image.sh" --arch "$arch" --root "$programs"
fi
check_programs
version=$(run regent --version | cut -d ' ' -f 2)
for format in "${formats[@]}"; do "build_$format"; done
(cd "$work/out" && sha256sum regent* >SHA256SUMS)

# Only the default directory is ours to empty.
if [ -z "$out" ]; then
  out=${CARGO_TARGET_DIR:-$repo/target}/dist/$arch
  rm -rf "$out"
fi
mkdir -p "$out"
for file in "$work"/out/*; do
  mv "$file" "$out"
  echo "$out/${file##*/}"
done
