#!/usr/bin/env bash
# Builds the stock clients with their pinned dependencies, and prints the directory that holds them.
#
#   chaos/apps/install.sh [PART…]     java, python, node, go or lint; all but lint by default
#
# The result is cached in ${REGENT_CACHE:-~/.cache/regent}/apps. A part is rebuilt when its files or this script change.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
cache=${REGENT_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/regent}/apps
download() { "$here/../retry.sh" "$@"; }

build_java() {
  download mvn --quiet --batch-mode dependency:copy-dependencies -DoutputDirectory=lib
  javac -cp 'lib/*' Client.java
}

build_python() {
  python3 -m venv venv
  download venv/bin/pip install --quiet --disable-pip-version-check --no-deps --requirement requirements.txt
}

build_node() { download npm ci --loglevel=error --ignore-scripts --no-audit --no-fund; }

build_go() {
  download go mod download
  go build -buildvcs=false -o client .
}

build_lint() {
  build_python
  build_node
}

install_part() {
  local part=$1 checksum
  checksum=$(cd "$here" && find install.sh "$part" -maxdepth 1 -type f -exec sha256sum {} + | sort | sha256sum)
  if [ -e "$cache/$part/.checksum" ] && [ "$(<"$cache/$part/.checksum")" = "$checksum" ]; then return; fi
  echo "apps: building $part"
  rm -rf "${cache:?}/$part"
  cp -r "$here/$part" "$cache/$part"
  (cd "$cache/$part" && "build_$part")
  echo "$checksum" >"$cache/$part/.checksum"
}

[ $# -gt 0 ] || set -- java python node go
for part; do
  declare -F "build_$part" >/dev/null || { echo "apps: unknown part '$part': use java, python, node, go or lint" >&2; exit 2; }
done
"$here/../prepare.sh" "$here/packages.txt"
mkdir -p "$cache"
exec 9>"$cache/lock"
flock --wait 1800 9 || { echo "apps: another installation has held $cache/lock for 30 minutes" >&2; exit 1; }
for part; do install_part "$part" >&2; done
realpath "$cache"
