#!/usr/bin/env bash
# Checks dependencies by deny.toml. Installs its own cargo-deny from conda-forge. Without micromamba it builds one: unoptimised,
# because it runs for a second and its optimised build takes minutes.
set -euo pipefail

version=0.19.0
prefix=${REGENT_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/regent}/cargo-deny-$version
retry=$(dirname "$0")/retry.sh
say() { printf '%s\n' "deny: $*" >&2; }
deny() { "$prefix/bin/cargo-deny" "$@"; }

if ! deny --version >/dev/null 2>&1; then
  say "installing cargo-deny $version"
  rm -rf "$prefix"
  if command -v micromamba >/dev/null; then
    "$retry" micromamba create --yes --quiet --no-rc --prefix "$prefix" --channel conda-forge "cargo-deny=$version"
  else
    CARGO_PROFILE_DEV_DEBUG=0 CARGO_PROFILE_DEV_INCREMENTAL=false "$retry" \
      cargo install --quiet --locked --debug --root "$prefix" "cargo-deny@$version"
  fi
fi

deny --all-features check --hide-inclusion-graph bans licenses sources
# Advisories come from a git repository. Where it cannot be reached nothing is known, and that is said, not hidden.
if timeout 60 "$prefix/bin/cargo-deny" fetch db >/dev/null 2>&1; then
  deny --all-features check --disable-fetch advisories
elif [ "${REGENT_ADVISORIES:-}" = required ]; then
  say "the advisory database cannot be fetched"
  exit 1
else
  say "SKIPPED advisories: the advisory database cannot be fetched (REGENT_ADVISORIES=required makes this fail)"
fi
