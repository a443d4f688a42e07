#!/usr/bin/env bash
# Builds `regent` and `regentctl` of any commit of this repository and prints their directory.
#
#   chaos/programs.sh COMMIT [--controller]      the option adds `regent-controller`
#
# They are kept in ${REGENT_CACHE:-~/.cache/regent}/programs/<commit>. Libraries that the checkout has built already are not built again.
set -euo pipefail
cd "$(dirname "$0")/.."
say() { printf 'programs: %s\n' "$*" >&2; }

wanted=${1:?usage: programs.sh COMMIT}
if ! commit=$(git rev-parse --verify --quiet "$wanted^{commit}"); then
  if [ "$(git rev-parse --is-shallow-repository 2>/dev/null)" = true ]; then
    say "commit $wanted is not in this shallow clone: git fetch --unshallow"
  else
    say "no commit $wanted in the history of $PWD"
  fi
  exit 1
fi
cache=${REGENT_CACHE:-$HOME/.cache/regent}/programs
dir=$cache/$commit
mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
binaries=(regent regentctl)
[ "${2:-}" != --controller ] || binaries+=(regent-controller)
if [ -x "$dir/${binaries[-1]}" ]; then
  echo "$dir"
  exit
fi

say "building those of $(git log -1 --format='%h, %s' "$commit") (some minutes, once)"
began=$SECONDS
work=$dir.part
trap 'rm -rf "$work"' EXIT
rm -rf "$work" "$dir"
mkdir -p "$work/source/.cargo" "$work/programs"
git archive "$commit" | tar -x -C "$work/source"
# Cargo reuses the checkout's libraries only if the profiles and the linker match.
sed -i '/^\[profile\./,$d' "$work/source/Cargo.toml"
sed -n '/^\[profile\./,$p' Cargo.toml >>"$work/source/Cargo.toml"
cp .cargo/config.toml "$work/source/.cargo"
export BUILD=dev
# CI's compiler also lints (.ci/rustc), and an old commit cannot be mended for a new lint.
unset RUSTC_WORKSPACE_WRAPPER
# The static binaries of this release can neither back up nor restore as root, which the tests are.
[[ $commit != 45f692c5* ]] || export CARGO_BUILD_TARGET=$HOSTTYPE-unknown-linux-gnu
targets=$(realpath -m "${CARGO_TARGET_DIR:-target}") cargo=$PWD/chaos/cargo.sh
debug=$(realpath -m --relative-to "$targets" "$("$cargo" --built)")
# The first directory has what is compiled for the host: build scripts and macros.
for part in debug "$debug"; do
  built=$targets/$part copy=$work/target/$part
  [ -d "$built/deps" ] && [ -d "$built/.fingerprint" ] || continue
  # Links where cargo replaces files, copies where it writes into them; what the checkout built of its own is of no use.
  mkdir -p "$copy/deps"
  find "$built/deps" -maxdepth 1 -type f ! -name '*regent*' ! -name '*.d' -exec cp -l -t "$copy/deps" {} + 2>/dev/null ||
    find "$built/deps" -maxdepth 1 -type f ! -name '*regent*' ! -name '*.d' -exec cp -p -t "$copy/deps" {} +
  find "$built/deps" -maxdepth 1 -type f ! -name '*regent*' -name '*.d' -exec cp -p -t "$copy/deps" {} +
  cp -a "$built/build" "$built/.fingerprint" "$copy/"
done
# As the checkout is built: other features would mean other libraries.
(cd "$work/source" && env -u CARGO_MAKEFLAGS CARGO_TARGET_DIR="$work/target" CARGO_INCREMENTAL=0 REGENT_COMMIT="$commit" \
  "$cargo" build --quiet --workspace "${binaries[@]/#/--bin=}") >&2 9>&-
cp "${binaries[@]/#/$work/target/$debug/}" "$work/programs/"
mv "$work/programs" "$dir"
say "done in $((SECONDS - began)) s"
echo "$dir"
