#!/usr/bin/env bash
# Executes the commands of the manual's task pages on machines with systemd, SSH, HAProxy and S3 (root only).
#
#   chaos/manual/run.sh [--programs DIRECTORY] [PYTEST-ARGUMENT…]      chaos/manual/run.sh -k haproxy -s
#   chaos/manual/run.sh [--programs DIRECTORY] --shell                 keeps the machines up: run `pytest -k PAGE` in that shell
#
# DIRECTORY holds `regent` and `regentctl` (default: as in fresh.sh). ../blackbox/page.py describes the markers in the pages.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=machines.sh
. "$(dirname "$0")/machines.sh"
[ "${1:-}" != --programs ] || { programs=$(cd "$2" && pwd); shift 2; }

# Downloads come first, because the namespaces have no outside network.
if [ -z "${REGENT_MACHINES:-}" ]; then
  PATH=$("$repo/chaos/apps/install.sh" lint)/lint/venv/bin:$PATH
  install_s3
  postgres18=$(REGENT_VERSIONS=postgres=18 "$repo/chaos/rootfs/versions.sh" postgres)
  export postgres18
fi
isolate "$programs" "$@"
root=$postgres18:$root

boot_hosts db1 db2 db3 db4 app admin
# Debian's package scripts, which create this user and its directories, have not run.
on 5 systemd-sysusers --inline 'u haproxy' 2>/dev/null
on 5 mkdir -p /var/lib/haproxy /run/haproxy

# The admin host has a built checkout and SSH access to the database hosts.
admin=$work/hosts/admin/root/root
install -D -t "$admin/target/release" "$programs/regent" "$programs/regentctl"
install -D -m 644 -t "$admin/agent/systemd" "$repo/agent/systemd/"*
mkdir -p "$admin/.ssh"
on 6 ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
for machine in 1 2 3 4; do
  disk=$work/m$machine/root
  install -D -m 600 "$admin/.ssh/id_ed25519.pub" "$disk/root/.ssh/authorized_keys"
  echo 'Subsystem sftp internal-sftp' >"$disk/etc/ssh/sshd_config"
  on "$machine" ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
  echo "db$machine $(cat "$disk/etc/ssh/ssh_host_ed25519_key.pub")" >>"$admin/.ssh/known_hosts"
  on "$machine" systemctl start ssh
done

start_s3

cd "$repo/chaos/manual"
export PYTHONDONTWRITEBYTECODE=1 PYTEST_ADDOPTS=--exitfirst
if [ "${1:-}" = --shell ]; then bash; else pytest "$@"; fi
