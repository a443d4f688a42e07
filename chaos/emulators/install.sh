#!/usr/bin/env bash
# Installs the emulator of a cloud's object store, once, and prints the path of its program.
#
#   chaos/emulators/install.sh azure|google
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
cache=${REGENT_CACHE:-$HOME/.cache/regent}/emulators
gcs_version=v1.56.1
mkdir -p "$cache"
exec 9>"$cache/lock"
flock --wait 1800 9

case ${1:-} in
  azure)
    if ! cmp -s "$here/package-lock.json" "$cache/installed.json"; then
      cp "$here"/package{,-lock}.json "$cache"
      (cd "$cache" && "$here/../retry.sh" npm ci --loglevel=error --ignore-scripts --no-audit --no-fund) >&2
      cp "$here/package-lock.json" "$cache/installed.json"
    fi
    echo "$cache/node_modules/.bin/azurite-blob"
    ;;
  google)
    export GOBIN=$cache/$gcs_version
    [ -x "$GOBIN/fake-gcs-server" ] || "$here/../retry.sh" go install "github.com/fsouza/fake-gcs-server@$gcs_version" >&2
    echo "$GOBIN/fake-gcs-server"
    ;;
  *) echo 'usage: install.sh azure|google' >&2; exit 2 ;;
esac
