#!/usr/bin/env bash
# Builds the web console into bundle/dist, which the next `cargo build` embeds. Does nothing if the bundle is current.
#
#   agent/console/build.sh [--if-possible]     with the flag, a missing or old Node.js is a notice and not an error
set -euo pipefail
cd "$(dirname "$0")/web"

if ! command -v npm >/dev/null || ! printf 'v20.19\n%s\n' "$(node --version)" | sort --version-sort --check=quiet; then
  echo 'The web console is not built: it needs Node.js 20.19 or later, with npm.' >&2
  [ "${1:-}" = --if-possible ]
  exit
fi
[ node_modules/.package-lock.json -nt package-lock.json ] ||
  ../../../chaos/retry.sh npm ci --loglevel=error --ignore-scripts --no-audit --no-fund
page=../bundle/dist/index.html
if [ ! -e $page ] || [ -n "$(find . -name node_modules -prune -o -newer $page -print -quit)" ]; then
  npm run --silent build
fi
