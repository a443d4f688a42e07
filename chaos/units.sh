#!/usr/bin/env bash
# The units of agent/systemd on three machines with a systemd of their own, set up by the commands of the manual: an old server is adopted
# out of its unit, with somebody whose password a directory has (LDAP); writes, a backup, an agent that is killed, a machine that is lost, a stop.
#
#   chaos/units.sh [--programs DIRECTORY]      `regent` and `regentctl` (target/debug)
#
# Needs root, cgroup2 and Debian's packages (a root file system of 300 MB, built once). The machines are namespaces: all of them, their
# network and their mounts end with this script, however it ends. Their journals are kept where something fails.
set -euo pipefail
say() { printf '%s\n' "units: $*" >&2; }
# shellcheck source-path=SCRIPTDIR source=manual/machines.sh
. "$(dirname "$0")/manual/machines.sh"
programs=${CARGO_TARGET_DIR:-$repo/target}/debug
[ "${1:-}" != --programs ] || { programs=$(cd "$2" && pwd); shift 2; }
[ $# = 0 ] || { sed -n '2,8s/^# \{0,1\}//p' "$0"; exit 2; }
isolate "$programs"

began=$SECONDS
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

# Certificates and settings, as the pages say.
settle() {
  local machine=$1 etc=$work/m$1/root/etc/regent
  mkdir -p "$etc/tls"
  cp "$repo/agent/systemd/"*.service "$work/m$machine/root/etc/systemd/system/"
  cp "$repo/agent/systemd/regent.sysusers" "$work/m$machine/root/usr/lib/sysusers.d/regent.conf"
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

# paste_block MACHINE PAGE HEADING: runs the first block of commands under that heading of the manual.
paste_block() {
  local commands
  commands=$(awk -v title="$3" '/^#/ && index($0, title) { on = 1 } on && /^```$/ { exit } code { print } on && /^```sh$/ { code = 1 }' "$repo/docs/$2")
  [ -n "$commands" ] || fail "docs/$2 has no commands under \"$3\""
  on "$1" timeout 60 bash -ec "$commands" >&2 || fail "a command of docs/$2, on m$1"
}
set_up() {
  paste_block "$1" start/linux.md 'Set up the services'
  paste_block "$1" start/linux.md 'Start the cluster'
  paste_block "$1" backup/backups.md 'Start the archiver'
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

mkdir -p "$work/secrets"
for secret in admin replication app token carol; do head -c 24 /dev/urandom | base64 | tr -d '+/=' >"$work/secrets/$secret"; done
"$programs/regent" certs --dir "$work/tls" --cluster units --member "1=$(address 1)" --member "2=$(address 2)" --member "3=$(address 3)" >&2

for machine in 1 2 3; do boot $machine; done
step 'three machines run'
for machine in 1 2 3; do settle $machine; done

old_server
directory
until_true 30 "carol's login by LDAP" carol_gets_in 1 127.0.0.1 5432
adopt() { on 1 regent adopt --config /etc/regent/regent.yaml --from /srv/old/data "$@"; }
{ ! adopt --stop >"$work/said" 2>&1 && grep -q -- '--stop-unit old.service' "$work/said"; } || fail "a server was to be stopped that its unit starts again: $(cat "$work/said")"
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
{ answers "$first" primary && [ "$(on "$first" systemctl show -p MainPID --value regent-supervisor)" = "$server" ]; } || fail 'the primary did not outlive its agent'
sql "$first" "INSERT INTO words VALUES ('two')" || fail 'a write after the agent was killed'
step 'its agent was killed, and the server served on'

kill -KILL "$(cat "$work/m$first/pid")"
rm "$work/m$first/pid"
mapfile -t left < <(printf '%s\n' 1 2 3 | grep -v "$first")
until_true 60 'another primary' has_primary "${left[@]}"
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
mapfile -t left < <(printf '%s\n' 1 2 3 | grep -v "$second")
until_true 30 'another primary after the stop' has_primary "${left[@]}"
third=$found
[ "$(sql "$third" 'SELECT count(*) FROM words')" = 3 ] || fail 'rows are missing after the stop'
step "m$second was stopped, and m$third serves"
say 'passed'
