#!/usr/bin/env bash
# Runs pytest on three fresh Debian machines, db1 to db3, each with the distribution's database server running (root only).
#
#   chaos/manual/fresh.sh [--programs DIRECTORY] ENGINE PYTEST-ARGUMENT…      chaos/manual/fresh.sh mariadb test_packages.py -s
#   chaos/manual/fresh.sh [--programs DIRECTORY] ENGINE --shell               in that shell: on 1 systemctl status
#
# Each machine has /root/regent.deb, not yet installed, with the binaries in DIRECTORY (default: beside REGENT_BIN,
# or the last build of `make scenario`).
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=machines.sh
. "$(dirname "$0")/machines.sh"
[ "${1:-}" != --programs ] || { programs=$(cd "$2" && pwd); shift 2; }
[ $# -ge 2 ] || failed 'usage: fresh.sh [--programs DIRECTORY] mysql|mariadb|postgres PYTEST-ARGUMENT…'
export ENGINE=$1 PROGRAMS=$programs

# Downloads come first, because the namespaces have no outside network.
if [ -z "${REGENT_MACHINES:-}" ]; then
  "$repo/chaos/prepare.sh" <(printf '%s\n' dpkg-dev rpm openipmi e2fsprogs zstd)
  machine_image=$("$repo/chaos/rootfs/installed.sh" "$ENGINE")
  PATH=$("$repo/chaos/apps/install.sh" lint)/lint/venv/bin:$PATH
  [ -z "${WITH_S3:-}" ] || install_s3
  [ -z "${WITH_STOCK:-}" ] || { STOCK_ROOT=$("$repo/chaos/rootfs/stock.sh"); export STOCK_ROOT; }
fi
isolate "$programs" "$@"
shift

"$repo/packaging/dist.sh" --programs "$programs" --out "$work/dist" --fast deb >/dev/null
boot_hosts db1 db2 db3
[ -z "${WITH_S3:-}" ] || start_s3
for machine in 1 2 3; do
  cp "$work"/dist/*.deb "$work/m$machine/root/root/regent.deb"
  on "$machine" ip route add default via "$(address 254)"
  # There is no terminal, so these keep apt's output readable.
  echo 'quiet 2; Dpkg::Use-Pty false;' >"$work/m$machine/root/etc/apt/apt.conf.d/quiet"
  on "$machine" debconf-set-selections <<<'debconf debconf/frontend select Noninteractive'
  wait_for 240 "db$machine to boot" "$work/m$machine/console" on "$machine" systemctl is-active --quiet multi-user.target
done

cd "$repo/chaos/manual"
export PYTHONDONTWRITEBYTECODE=1 PYTEST_ADDOPTS=--exitfirst
export -f on
if [ "$1" = --shell ]; then bash; else pytest "$@"; fi
