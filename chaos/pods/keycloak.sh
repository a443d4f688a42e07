#!/usr/bin/env bash
# Installs Keycloak from Maven into ${REGENT_CACHE:-~/.cache/regent} once, and prints its directory.
set -euo pipefail
version=26.7.3
chaos=$(cd "$(dirname "$0")/.." && pwd)
home=${REGENT_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/regent}/keycloak-$version

"$chaos/prepare.sh" "$chaos/apps/packages.txt" >&2
mkdir -p "$home"
cd "$home"
exec 9>lock
flock --wait 1800 9
if [ ! -e built ]; then
  "$chaos/retry.sh" mvn --quiet --batch-mode dependency:copy -DoutputDirectory=. \
    "-Dartifact=org.keycloak:keycloak-quarkus-dist:$version:tar.gz"
  tar --extract --strip-components=1 --file keycloak-*.tar.gz
  rm keycloak-*.tar.gz
  JAVA_OPTS_APPEND=-XX:TieredStopAtLevel=1 bin/kc.sh build --db=dev-mem
  touch built
fi >&2
echo "$home"
