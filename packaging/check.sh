#!/usr/bin/env bash
# Checks the output of `make dist` with the distributions' own tools.
#
#   packaging/check.sh [DIRECTORY]      default: packages the binaries under test first
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
"$here/../chaos/prepare.sh" "$here/packages.txt"
export HELM=${HELM:-$(command -v helm || echo "$("$here/../chaos/kube/build.sh" helm)/helm")}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

lintian=(lintian --allow-root --fail-on 'error,warning')
if [ $# = 0 ]; then
  "$here/dist.sh" --programs "$("$here/../chaos/cargo.sh" --programs)" --out "$work/dist" --fast
  # --fast does not compress.
  lintian+=(--suppress-tags 'uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball')
fi
cd "${1:-$work/dist}"
set -x

sha256sum --check --strict SHA256SUMS
"${lintian[@]}" ./*.deb
rpmlint --strict --ignore-unused-rpmlintrc --rpmlintrc "$here/rpm/rpmlintrc" ./*.rpm
skopeo copy --quiet "oci-archive:$(echo ./*-image-*.tar)" "dir:$work/image"
"$HELM" lint --quiet ./*.tgz

tar -xf ./*.tar.gz -C "$work" --strip-components=1
cd "$work/share"
man -M "$PWD/man" regent adopt | grep -F -- --stop-unit
man -M "$PWD/man" regentctl switchover | grep -F -- --to
for name in regent regentctl; do
  man -M "$PWD/man" --where $name
  bash -ec ". bash-completion/completions/$name; complete -p $name"
  zsh -n "zsh/site-functions/_$name"
  fish --no-config -c "function $name; end; source fish/vendor_completions.d/$name.fish; complete -C '$name rest'" | grep ^restore
done
