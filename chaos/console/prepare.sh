#!/usr/bin/env bash
# Installs Chromium, and embeds the current web console in regentctl.
set -euo pipefail
cd "$(dirname "$0")/../.."
. chaos/harness.sh
chaos/prepare.sh chaos/console/packages.txt
agent/console/build.sh
build_harness >/dev/null
