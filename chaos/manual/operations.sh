#!/usr/bin/env bash
# Does every routine task in sequence on one cluster, while a stock connection pool writes through the proxy (root only).
#
#   chaos/manual/operations.sh ENGINE [PYTEST-ARGUMENT… | --shell]
set -euo pipefail
here=$(dirname "$0")
STOCK_POOL=$("$here/../apps/install.sh" go)/go/client
export STOCK_POOL DATA_VOLUME=4g WITH_S3=1
exec "$here/fresh.sh" "$@" test_operations.py -s
