#!/usr/bin/env bash
# Builds a bootable Debian system with one database server installed by apt, and prints its path (root only).
#
#   chaos/rootfs/installed.sh mysql|mariadb|postgres
#
# Unlike in build.sh, the package scripts run. The system has the distribution's empty database and its enabled service.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=/dev/null
. "$here/debian.sh"

case ${1:-} in
  mysql) suite=sid packages=mysql-server,mount ;;
  mariadb) suite=trixie packages=mariadb-server,mariadb-backup ;;
  postgres) suite=trixie packages=postgresql-17,postgresql-17-cron,postgresql-17-repack,rpm ;;
  *) say "unknown engine '${1:-}': use mysql, mariadb or postgres"; exit 2 ;;
esac
packages+=,systemd-sysv,dbus,procps,iproute2,curl,nftables,needrestart,keepalived,fence-agents-ipmilan,ipmitool

# Package scripts look for running servers to stop, so they must not see this host's processes.
mmdebstrap() { unshare --pid --fork --mount-proc mmdebstrap --dpkgopt=force-unsafe-io "${@/#--variant=extract/--variant=apt}"; }

furnish() {
  printf '127.0.0.1 localhost\n::1 localhost\n' >"$1/etc/hosts"
  truncate -s 0 "$1/etc/machine-id" "$1/etc/resolv.conf"
  touch "$1/.complete"
}

type -P mmdebstrap >/dev/null || "$here/../install.sh" mmdebstrap debian-archive-keyring
debian_root "$1" "$suite" "$packages" "$(cache_dir)/installed/$1-$(recipe <(echo "$suite $packages"))"
