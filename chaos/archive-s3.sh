#!/usr/bin/env bash
# The live test of the archive on a real S3 server: SeaweedFS, on free ports of 127.0.0.1 (or REGENT_S3_HOST, an address of this machine),
# with a key and a bucket of its own.
#
#   chaos/archive-s3.sh [COMMAND…]      by default the test of every engine; the command finds the store in
#                                       REGENT_LIVE_STORE and REGENT_LIVE_STORE_OPTIONS
#
# `weed` comes from PATH, else from conda-forge by micromamba, once.
set -euo pipefail
cd "$(dirname "$0")/.."
cache=${REGENT_CACHE:-$HOME/.cache/regent}/seaweedfs

if ! weed=$(command -v weed); then
  weed=$cache/bin/weed
  if [ ! -x "$weed" ]; then
    command -v micromamba >/dev/null || { echo 'archive-s3: install SeaweedFS (`weed`), or micromamba, which brings it' >&2; exit 2; }
    micromamba create -y -q -p "$cache" -c conda-forge --override-channels seaweedfs >&2
  fi
fi

# SeaweedFS listens for its own protocol 10000 above each port. All must avoid the ephemeral ports and those of test clusters.
port=$((10400 + $$ % 150 * 4))
host=${REGENT_S3_HOST:-127.0.0.1}
dir=$(mktemp -d)
server=
end() {
  [ -z "$server" ] || { kill "$server" 2>/dev/null || true; wait "$server" 2>/dev/null || true; }
  rm -rf "$dir"
}
trap end EXIT

printf '{"identities":[{"name":"regent","credentials":[{"accessKey":"regent","secretKey":"only-for-tests"}],"actions":["Admin"]}]}' >"$dir/s3.json"
mkdir "$dir/data"
"$weed" server -s3 -dir="$dir/data" -ip="$host" -ip.bind="$host" -master.port="$port" -volume.port=$((port + 1)) \
  -filer.port=$((port + 2)) -s3.port=$((port + 3)) -s3.port.iceberg=0 -s3.config="$dir/s3.json" -master.volumeSizeLimitMB=256 -volume.max=20 >"$dir/log" 2>&1 &
server=$!
for ((try = 0; try < 60; try++)); do
  if made=$(printf 's3.bucket.create -name backups\n' | timeout 10 "$weed" shell -master="$host:$port" 2>&1) && grep -q 'created bucket\|create bucket' <<<"$made"; then break; fi
  kill -0 "$server" 2>/dev/null || { tail -20 "$dir/log" >&2; exit 1; }
  sleep 0.5
done

cat >"$dir/options" <<OPTIONS
aws_access_key_id = regent
aws_secret_access_key = only-for-tests
aws_region = us-east-1
aws_endpoint = http://$host:$((port + 3))
OPTIONS
chmod 600 "$dir/options"
export REGENT_LIVE_STORE=s3://backups/regent REGENT_LIVE_STORE_OPTIONS=$dir/options
[ $# -gt 0 ] || set -- chaos/test.sh --test live archive:: -- --nocapture
"$@"
