#!/usr/bin/env bash
# Runs scenarios of chaos/scenarios.yaml with the binaries of chaos/cargo.sh. Without SEED, the seed is the day of the year.
#
#   chaos/scenario.sh site/loss --engine mysql        --help lists the options
set -euo pipefail
cd "$(dirname "$0")/.."
. chaos/harness.sh

# A list needs no product.
[[ " $* " != *' --list '* ]] || REGENT_BIN=unused
chaos=$(build_harness)
"$chaos" scenario --seed "${SEED:-${REGENT_LIVE_SEED:-$(date +%-j)}}" "$@"
