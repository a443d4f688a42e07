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
binaries=(regent regentctl) tests=(--test regentctl)
[ "${2:-}" != --controller ] || { binaries+=(regent-controller); tests+=(--test api); }
if [ -x "$dir/${binaries[-1]}" ]; then
  echo "$dir"
  exit
fi

say "building those of $(git log -1 --format='%h, %s' "$commit") (some minutes, once)"
began=$SECONDS
work=$dir.part
trap 'rm -rf "$work"' EXIT
rm -rf "$work" "$dir"
mkdir -p "$work/source" "$work/target/debug"
git archive "$commit" | tar -x -C "$work/source"
# Cargo reuses the checkout's libraries only if the profiles match.
sed -i '/^\[profile\./,$d' "$work/source/Cargo.toml"
sed -n '/^\[profile\./,$p' Cargo.toml >>"$work/source/Cargo.toml"
built=${CARGO_TARGET_DIR:-$PWD/target}/debug
if [ -d "$built/deps" ] && [ -d "$built/.fingerprint" ]; then
  # Links where cargo replaces files, copies where it writes into them; what the checkout built of its own is of no use.
  mkdir "$work/target/debug/deps"
  find "$built/deps" -maxdepth 1 -type f ! -name '*regent*' ! -name '*.d' -exec cp -l -t "$work/target/debug/deps" {} + 2>/dev/null ||
    find "$built/deps" -maxdepth 1 -type f ! -name '*regent*' ! -name '*.d' -exec cp -p -t "$work/target/debug/deps" {} +
  find "$built/deps" -maxdepth 1 -type f ! -name '*regent*' -name '*.d' -exec cp -p -t "$work/target/debug/deps" {} +
  cp -a "$built/build" "$built/.fingerprint" "$work/target/debug/"
fi
agent_test=cli
[ -d "$work/source/agent/tests/cli" ] || agent_test=bad_input
# As the checkout's tests are built: other features would mean other libraries.
(cd "$work/source" && env -u CARGO_MAKEFLAGS CARGO_TARGET_DIR="$work/target" CARGO_INCREMENTAL=0 REGENT_COMMIT="$commit" \
  cargo test --quiet --workspace --locked --no-run --test "$agent_test" "${tests[@]}") >&2 9>&-
mkdir "$work/programs"
cp "${binaries[@]/#/$work/target/debug/}" "$work/programs/"
mv "$work/programs" "$dir"
say "done in $((SECONDS - began)) s"
echo "$dir"
