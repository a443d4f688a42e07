#!/usr/bin/env bash
# The units of agent/systemd on three machines with a systemd of their own, set up by the commands of docs/security/systemd.md: an old server is adopted
# out of its unit, with somebody whose password a directory has (LDAP); writes, a backup, an agent that is killed, a machine that is lost, a stop.
#
#   chaos/units.sh [--programs DIRECTORY]      `regent` and `regentctl` (target/debug)
#
# Needs root, cgroup2 and Debian's packages (a root file system of 300 MB, built once). The machines are namespaces: all of them, their
# network and their mounts end with this script, however it ends. Their journals are kept where something fails.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd) repo=$(cd "$(dirname "$0")/.." && pwd)
say() { printf '%s\n' "units: $*" >&2; }
. "$here/verdict.sh"
programs=${CARGO_TARGET_DIR:-$repo/target}/debug
[ "${1:-}" != --programs ] || { programs=$(cd "$2" && pwd); shift 2; }

if [ "${1:-}" != --inside ]; then
  [ $# = 0 ] || { sed -n '2,8s/^# \{0,1\}//p' "$0"; exit 2; }
  [ "$(id -u)" = 0 ] || { say 'starting systemd needs root'; exit 1; }
  for program in regent regentctl; do
    [ -x "$programs/$program" ] || { say "no $program in $programs: build it, or name another directory by --programs"; exit 1; }
  done
  for program in ip curl; do command -v $program >/dev/null || "$here/install.sh" iproute2 curl; done
  cgroups=$(findmnt -n -t cgroup2 -o TARGET | sed -n 1p)
  [ -n "$cgroups" ] || { say 'no cgroup2 is mounted here: systemd needs it'; exit 1; }
  . "$here/rootfs/debian.sh"
  packages=systemd,postgresql-17,postgresql-client-17,slapd,procps,grep,bash,coreutils,dash,util-linux,libc-bin,sed,libpam-modules
  root=$(debian_root units trixie "$packages" "$(cache_dir)/units-$(recipe <(printf '%s\n' "$packages"))")
  say() { printf '%s\n' "units: $*" >&2; }
  work=$(mktemp -d "${TMPDIR:-/tmp}/regent-units.XXXXXX")
  group=$cgroups/$(basename "$work")
  tidy() {
    # The last processes take a moment to go.
    for _ in $(seq 50); do
      find "$group" -depth -type d -exec rmdir {} \; 2>/dev/null || true
      [ -d "$group" ] || break
      sleep 0.1
    done
    if [ -e "$work/failed" ]; then say "the machines' files and journals are in $work"; else rm -rf --one-file-system "$work"; fi
  }
  trap tidy EXIT
  mkdir "$group"
  unshare --mount --pid --fork --kill-child --mount-proc --net --uts "$0" --programs "$programs" --inside "$root" "$work" "$group" ||
    { status=$?; touch "$work/failed"; exit "$status"; }
  exit
fi

root=$2 work=$3 group=$4
began=$SECONDS
address() { printf '10.0.0.%s' "$1"; }
# `on 1 COMMAND…` runs it on the first machine.
on() { local machine=$1; shift; nsenter --target "$(cat "$work/m$machine/pid")" --all --root --wd -- env PATH=/usr/sbin:/usr/bin "$@"; }
step() { say "$(printf '%3d s  %s' $((SECONDS - began)) "$*")"; }
look() {
  for machine in 1 2 3; do
    [ ! -e "$work/m$machine/pid" ] || on $machine journalctl --no-pager -n 25 -u regent-agent -u regent-supervisor >&2 || true
  done
}
fail() { look; failed "$*"; }
# until SECONDS WHAT COMMAND…
until_true() { wait_for "$work/waited" "$@"; }
answers() { [ "$(curl -s -m 2 -o /dev/null -w '%{http_code}' "http://$(address "$1"):8008/$2")" = 200 ]; }
primary() { local machine; for machine in "$@"; do if answers "$machine" primary; then echo "$machine"; return; fi; done; return 1; }
# Keeps the answer in `found`, because a second request can time out on a busy machine.
has_primary() { found=$(primary "$@"); }
has_backup() { curl -s -m 2 "http://$(address "$1"):8008/backups" | grep '"bases":\[{' >/dev/null; }

# A machine: its disk above the root file system, its cable, and systemd as its first process.
boot() {
  local machine=$1 home=$work/m$1
  mkdir -p "$home/disk" "$home/work" "$home/root" "$group/m$machine"
  mountpoint -q "$home/root" || mount -t overlay -o "lowerdir=$root,upperdir=$home/disk,workdir=$home/work" overlay "$home/root"
  # One store of backups for all.
  mkdir -p "$home/root/var/backups/regent"
  mountpoint -q "$home/root/var/backups/regent" || mount --bind "$work/store" "$home/root/var/backups/regent"
  # Without a number of its own it would be a first boot, which enables whatever is installed.
  [ -s "$home/root/etc/machine-id" ] || head -c 16 /dev/urandom | od -An -tx1 | tr -d ' \n' >"$home/root/etc/machine-id"
  cat >"$home/boot" <<'BOOT'
echo $$ >"$2/cgroup.procs"
exec unshare --mount --pid --fork --kill-child --net --uts --ipc --cgroup sh -ec '
  cd "$1"
  mount --make-rprivate /
  mount --rbind . . && cd "$1"
  mount -t proc proc proc; mount -t sysfs -o ro sysfs sys; mount -t cgroup2 cgroup2 sys/fs/cgroup
  mount -t tmpfs -o mode=755 tmpfs dev; mount -t tmpfs -o mode=755 tmpfs run; mount -t tmpfs tmpfs tmp
  for device in null:3 zero:5 full:7 random:8 urandom:9; do mknod -m 666 dev/${device%:*} c 1 ${device#*:}; done
  ln -s /proc/self/fd dev/fd; mkdir dev/shm dev/pts; mount -t tmpfs tmpfs dev/shm
  mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts; ln -s pts/ptmx dev/ptmx; mknod -m 666 dev/tty c 5 0
  mkdir run/old; pivot_root . run/old; cd /; umount -l run/old
  echo "m$2" >/proc/sys/kernel/hostname
  exec env -i container=regent PATH=/usr/sbin:/usr/bin /usr/lib/systemd/systemd --unit=multi-user.target
' boot "$1" "$3"
BOOT
  sh "$home/boot" "$home/root" "$group/m$machine" "$machine" >"$home/console" 2>&1 </dev/null &
  local outer=$! pid
  for _ in $(seq 100); do
    pid=$(pgrep -P "$outer" | sed -n 1p) || true
    [ -z "$pid" ] || [ "$(cat "/proc/$pid/comm" 2>/dev/null)" != systemd ] || break
    sleep 0.1
  done
  echo "$pid" >"$home/pid"
  ip link add "v$machine" type veth peer name eth0 netns "$pid"
  ip link set "v$machine" master wire up
  nsenter --target "$pid" --net sh -c "ip link set lo up; ip address add $(address "$machine")/24 dev eth0; ip link set eth0 up"
  until_true 60 "systemd on m$machine" on "$machine" systemctl is-active --quiet sysinit.target
}

# Certificates and settings, as the pages say.
settle() {
  local machine=$1 etc=$work/m$1/root/etc/regent from=$work/m$1/root/root/regent
  mkdir -p "$etc/tls" "$from/agent"
  cp -r "$repo/agent/systemd" "$from/agent/"
  install -m 755 "$programs/regent" "$programs/regentctl" "$work/m$machine/root/usr/bin/"
  cp "$work/secrets/"{admin,replication,app,token} "$etc/"
  cp "$work/tls/"{ca.pem,m"$machine".pem,m"$machine".key} "$etc/tls/"
  {
    printf 'cluster: units\nengine: postgres\nmember: { id: %s, name: m%s }\n' "$machine" "$machine"
    printf 'directory: /var/lib/regent/agent\ngrace_ms: 90000\n'
    printf 'listen: { host: %s, peer: 7001, api: 8008, read_write: 6001, read_only: 6002 }\nmembers:\n' "$(address "$machine")"
    for other in 1 2 3; do
      printf '  - { id: %s, name: m%s, peer: "%s:7001", api: "%s:8008", database: "%s:5432" }\n' \
        "$other" "$other" "$(address "$other")" "$(address "$other")" "$(address "$other")"
    done
    printf 'database:\n  data_dir: /var/lib/regent/db/data\n  run_dir: /run/regent/db\n  port: 5432\n'
    printf '  server_settings_file: /etc/regent/server-settings.yaml\n  client_rules_file: /etc/regent/client-rules.conf\n'
    printf '  admin_password_file: /etc/regent/admin\n  replication_password_file: /etc/regent/replication\n'
    printf '  application: { user: app, password_file: /etc/regent/app, database: app }\n'
    printf 'supervisor: { socket: /run/regent/supervisor.sock, command: [/usr/lib/postgresql/17/bin/postgres], user: postgres }\n'
    printf 'tls: { ca: /etc/regent/tls/ca.pem, cert: /etc/regent/tls/m%s.pem, key: /etc/regent/tls/m%s.key }\n' "$machine" "$machine"
    printf 'token_file: /etc/regent/token\nexchange: /var/lib/regent/exchange\nbackup: { store: "file:///var/backups/regent" }\n'
  } >"$etc/regent.yaml"
}

# The commands of docs/security/systemd.md.
set_up() {
  local machine=$1
  # The editor's part is done here: nobody types.
  local units=$work/m$1/root/etc/systemd/system commands title
  mkdir -p "$units/regent-supervisor.service.d" "$units/regent-archive.service.d"
  printf '[Service]\nEnvironment=SERVER_USER=postgres SERVER=/usr/lib/postgresql/17/bin/postgres\n' >"$units/regent-supervisor.service.d/override.conf"
  printf '[Service]\nUser=postgres\n' >"$units/regent-archive.service.d/override.conf"
  for title in 'Set up' 'With backups'; do
    commands=$(awk -v title="## $title" '$0 == title { on = 1 } on && /^```$/ { exit } code { print } on && /^```sh$/ { code = 1 }' "$repo/docs/security/systemd.md" | sed '/systemctl edit/d')
    [ -n "$commands" ] || fail "docs/security/systemd.md has no commands under \"$title\""
    # What the page says of further files that the settings name.
    [ "$title" = 'Set up' ] || on "$machine" chgrp regent-archive /etc/regent/server-settings.yaml
    on "$machine" timeout 60 sh -ec "cd /root/regent; $commands" >&2 || fail "a command of docs/security/systemd.md, on m$machine"
  done
}

# An ordinary server, whose unit starts it again whatever ends it.
old_server() {
  cat >"$work/m1/root/etc/systemd/system/old.service" <<'UNIT'
[Service]
User=postgres
RuntimeDirectory=old
ExecStart=/usr/lib/postgresql/17/bin/postgres -D /srv/old/data -c unix_socket_directories=/run/old
KillSignal=SIGINT
Restart=always
[Install]
WantedBy=multi-user.target
UNIT
  on 1 sh -ec 'install -d -o postgres -g postgres /srv/old
    setpriv --reuid postgres --regid postgres --clear-groups /usr/lib/postgresql/17/bin/initdb -D /srv/old/data -U postgres \
      --encoding=UTF8 --locale=C --auth-local=peer --auth-host=scram-sha-256 >/dev/null
    systemctl daemon-reload; systemctl enable --now old.service' >&2 || fail 'the old server was not set up'
  until_true 30 'the old server' old_sql 'SELECT 1'
  old_sql "CREATE ROLE app LOGIN PASSWORD '$(cat "$work/secrets/app")'"
  old_sql 'CREATE DATABASE app OWNER app'
}
# Debian's slapd knows one person: the one who may change its settings.
directory() {
  mkdir -p "$work/m2/root/etc/ldap"
  printf 'database config\nrootdn "cn=carol,cn=config"\nrootpw %s\n' "$(cat "$work/secrets/carol")" >"$work/m2/root/etc/ldap/one-person.conf"
  printf '[Service]\nExecStart=/usr/sbin/slapd -d 0 -f /etc/ldap/one-person.conf -h ldap://%s\n' "$(address 2)" \
    >"$work/m2/root/etc/systemd/system/directory.service"
  on 2 sh -ec 'systemctl daemon-reload; systemctl start directory.service' >&2 || fail 'slapd did not start'
  sed -i "1i host all carol all ldap ldapserver=$(address 2) ldapprefix=\"cn=\" ldapsuffix=\",cn=config\"" "$work/m1/root/srv/old/data/pg_hba.conf"
  old_sql 'SELECT pg_reload_conf()' >/dev/null
  old_sql 'CREATE ROLE carol LOGIN'
}
# MACHINE HOST PORT: by her password, and by no other.
carol_gets_in() {
  local login=(psql -h "$2" -p "$3" -U carol -d app -Atqc 'SELECT current_user')
  [ "$(on "$1" env PGCONNECT_TIMEOUT=10 PGPASSWORD="$(cat "$work/secrets/carol")" "${login[@]}")" = carol ] &&
    ! on "$1" env PGCONNECT_TIMEOUT=10 PGPASSWORD=another "${login[@]}" >/dev/null 2>&1
}
old_sql() { on 1 setpriv --reuid postgres --regid postgres --clear-groups psql -h /run/old -d postgres -Atqc "$1"; }

sql() { on "$1" env PGPASSWORD="$(cat "$work/secrets/app")" PGCONNECT_TIMEOUT=10 psql -h "$(address "$1")" -p 6001 -U app -d app -Atqc "$2"; }

ip link add wire type bridge && ip link set wire up && ip address add 10.0.0.254/24 dev wire && ip link set lo up
mkdir -p "$work/secrets" "$work/store" && chmod 1777 "$work/store"
for secret in admin replication app token carol; do head -c 24 /dev/urandom | base64 | tr -d '+/=' >"$work/secrets/$secret"; done
"$programs/regent" certs --dir "$work/tls" --cluster units $(for machine in 1 2 3; do printf -- '--member %s=%s ' $machine "$(address $machine)"; done) >&2

for machine in 1 2 3; do
  boot $machine
  etc=$work/m$machine/root/etc
  grep -q '^postgres:' "$etc/passwd" || { echo 'postgres:x:105:105::/var/lib/postgresql:/bin/sh' >>"$etc/passwd"; echo 'postgres:x:105:' >>"$etc/group"; }
done
step 'three machines run'
for machine in 1 2 3; do settle $machine; done

old_server
directory
until_true 30 "carol's login by LDAP" carol_gets_in 1 127.0.0.1 5432
adopt() { on 1 regent adopt --config /etc/regent/regent.yaml --from /srv/old/data "$@"; }
! adopt --stop >"$work/said" 2>&1 && grep -q -- '--stop-unit old.service' "$work/said" || fail "a server was to be stopped that its unit starts again: $(cat "$work/said")"
old_sql 'SELECT 1' >/dev/null || fail 'the old server does not run any more, and was not adopted'
adopt --stop-unit old.service >&2 || fail 'the old server was not adopted'
[ "$(on 1 systemctl is-enabled old.service) $(on 1 systemctl is-active old.service)" = 'disabled inactive' ] || fail 'the unit of the old server counts still'
for machine in 2 3; do cp "$work/m1/root/etc/regent/"{server-settings.yaml,client-rules.conf} "$work/m$machine/root/etc/regent/"; done
step 'an old server on m1 was adopted out of its unit'

for machine in 1 2 3; do set_up $machine; done
until_true 120 'a primary' has_primary 1 2 3
first=$found
[ "$first" = 1 ] || fail "m$first is primary, and the data are on m1"
for machine in 1 2 3; do [ $machine = "$first" ] || until_true 120 "m$machine as a replica" answers $machine replica; done
step "m$first is primary, the others follow"
sql 1 "CREATE TABLE words (word text); INSERT INTO words VALUES ('one')" || fail 'a write through the router'
carol_gets_in 1 "$(address 1)" 6001 || fail "carol's login by LDAP through the router"
for machine in 1 2 3; do
  [ "$(on $machine ps -o user= -C regent | sort | uniq -c | awk '{ print $2 }' | tr '\n' ' ')" = 'postgres regent root ' ] || fail "m$machine: backups, agent and supervisor are not postgres, regent and root"
  on $machine systemctl is-failed 'regent-*' >/dev/null && fail "a unit of m$machine has failed"
done

until_true 120 'a backup' has_backup "$first"
step 'a replica has made a backup, as the server'"'"'s user'

server=$(on "$first" systemctl show -p MainPID --value regent-supervisor)
on "$first" systemctl kill -s KILL regent-agent
sleep 5
answers "$first" primary && [ "$(on "$first" systemctl show -p MainPID --value regent-supervisor)" = "$server" ] || fail 'the primary did not outlive its agent'
sql "$first" "INSERT INTO words VALUES ('two')" || fail 'a write after the agent was killed'
step 'its agent was killed, and the server served on'

kill -KILL "$(cat "$work/m$first/pid")"
rm "$work/m$first/pid"
left=$(printf '%s\n' 1 2 3 | grep -v "$first")
until_true 60 'another primary' has_primary $left
second=$found
[ "$(sql "$second" 'SELECT count(*) FROM words')" = 2 ] || fail 'rows are missing after the failover'
sql "$second" "INSERT INTO words VALUES ('three')" || fail 'a write after the failover'
carol_gets_in "$second" "$(address "$second")" 6001 || fail "carol's login by LDAP after the failover"
step "m$first was lost, and m$second serves with all rows"

boot "$first"
until_true 120 "m$first as a replica" answers "$first" replica
! on "$first" systemctl is-active --quiet old.service || fail 'the old server started with its machine'
step "m$first was switched on, and follows"

on "$second" systemctl stop regent-archive regent-agent
on "$second" systemctl stop regent-supervisor
[ -z "$(on "$second" pgrep postgres || true)" ] || fail 'servers outlived their supervisor'
on "$second" systemctl is-failed 'regent-*' >/dev/null && fail 'a stopped unit counts as failed'
left=$(printf '%s\n' 1 2 3 | grep -v "$second")
until_true 30 'another primary after the stop' has_primary $left
third=$found
[ "$(sql "$third" 'SELECT count(*) FROM words')" = 3 ] || fail 'rows are missing after the stop'
step "m$second was stopped, and m$third serves"
say 'passed'
