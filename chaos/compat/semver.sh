#!/usr/bin/env bash
# Compares the libraries with the releases by cargo-semver-checks.
# It must find exactly what semver-known.txt lists for 0207943d, and nothing for any later release.
# `make check` does not run this, because the tool takes about 30 CPU-minutes to compile.
set -euo pipefail
cd "$(dirname "$0")/../.."
export RUSTDOC=$PWD/chaos/compat/rustdoc-json.sh LC_ALL=C

version=0.51.0
# check.py alone covers the releases before this one.
oldest=0207943d
mapfile -t releases < <(sed -n "/^$oldest/,\$p" chaos/compat/releases.txt)
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

# Prints one line per break of a crate, without source locations.
breaks() {
  local work=$1 crate=$2 status=0
  # The tool counts a hidden item as removed, but the aliases in `compat` are hidden only to keep the documentation short.
  sed 's/#\[doc(hidden)\]/#[doc(inline)]/g' "$target/doc/$crate.json" >"$work/current.json"
  cargo semver-checks --color never --release-type minor --baseline-rustdoc "$work/doc/$crate.json" \
    --current-rustdoc "$work/current.json" >"$work/$crate.log" 2>&1 || status=$?
  # The status 100 means that it found breaks.
  if ((status != 0 && status != 100)); then cat "$work/$crate.log" >&2 && return 1; fi
  awk -v crate="$crate" '/^--- / { lint = $3 } /^Failed in:/,/^$/ { if (sub(/^  /, "")) print crate, lint, $0 }' "$work/$crate.log" |
    sed -E 's/,? (previously )?in (file )?[^ ]+$//'
}

if [ "$(cargo semver-checks --version 2>/dev/null || true)" != "cargo-semver-checks $version" ]; then
  echo "semver: installing cargo-semver-checks $version (once)" >&2
  CARGO_PROFILE_DEV_DEBUG=0 chaos/retry.sh cargo install --quiet --locked --debug --force "cargo-semver-checks@$version"
fi
rm -f "$target"/doc/regent_*.json
cargo doc --quiet --workspace --lib --no-deps --locked

for released in "${releases[@]}"; do
  work=$target/semver/$released known=/dev/null
  [ "$released" != "$oldest" ] || known=chaos/compat/semver-known.txt
  if [ ! -d "$work/doc" ]; then
    mkdir -p "$work/source"
    git archive "$released" | tar -x -C "$work/source"
    (cd "$work/source" && cargo doc --quiet --workspace --lib --no-deps --locked --target-dir target)
    mv "$work/source/target/doc" "$work/doc"
    rm -rf "$work/source"
  fi
  for file in "$work"/doc/*.json; do
    crate=$(basename "$file" .json)
    [[ $crate =~ ^regent_(chaos|compat|fuzz|model|sim|testkit)$ ]] || breaks "$work" "$crate"
  done | sort -u >"$work/found.txt"
  if ! diff -U0 "$known" "$work/found.txt"; then
    echo "semver: lines with + break programs written against $released. Remove lines with - from the list. Details: $work/*.log" >&2
    exit 1
  fi
  echo "semver: no new break of $released, $(wc -l <"$work/found.txt") known"
done
