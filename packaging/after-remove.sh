#!/bin/sh
# Even a purge keeps the data, the keys, the passwords and the user that owns them.
set -e

[ "$1" = remove ] || [ "$1" = 0 ] || exit 0
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
[ ! -d /var/lib/regent ] || echo 'Regent kept the data in /var/lib/regent, and the keys and passwords in /etc/regent.'
