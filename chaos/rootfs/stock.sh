#!/usr/bin/env bash
# Builds a root file system with Debian's web applications, DBA tools and AppArmor profiles, and prints its path (root only).
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=/dev/null
. "$here/debian.sh"

# Only sid has mydumper, and a Percona Toolkit that knows MySQL 8.4.
packages=mediawiki,wordpress,php-cli,php-mysql,php-pgsql,percona-toolkit,mydumper,apparmor,mariadb-server,bash,coreutils,dash,libc-bin
debian_root stock sid "$packages" "$(cache_dir)/stock-$(recipe <(echo "$packages"))"
