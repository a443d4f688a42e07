# Copies a server of MySQL's family that gives no files away; run as `bash -c … regent SOURCE OWN FINISH COUNT DUMP… SERVER…`.
#
# A server that no client reaches runs on the new directory (arguments SERVER…). It reads what the dump program says (COUNT arguments
# DUMP…, by the option file SOURCE), then the file FINISH, and runs until it is shut down. OWN is the option file by which it is spoken to.
set -euo pipefail
source_file=$1 own=$2 finish=$3 count=$4
shift 4
dump=("${@:1:count}")
shift "$count"
program() {
  for name; do command -v "$name" && return; done
  printf 'not installed here: %s\n' "$*" >&2
  exit 1
}
server=$(program mariadbd mysqld)
# PATH begins with the directory of the member's own server. Another engine's may be installed, too.
own_dir=${PATH%%:*}
[ ! -x "$own_dir/mysqld" ] || [ -x "$own_dir/mariadbd" ] || server=$own_dir/mysqld
if [ "${server##*/}" = mariadbd ]; then
  client=$(program mariadb mysql)
  dumper=$(program mariadb-dump mysqldump)
else
  # Beside a server of MySQL's there may be clients of MariaDB's.
  client=$(program mysql)
  dumper=$(program mysqldump)
fi

"$server" "$@" &
pid=$!
# Whatever fails: nothing may be left that writes to the directory.
trap 'kill -KILL "$pid" 2>/dev/null || true' EXIT
for ((left = 3000; ; left--)); do
  said=$("$client" --defaults-file="$own" -e 'SELECT 1' 2>&1 >/dev/null) && break
  kill -0 "$pid" 2>/dev/null || { printf 'the server for the copy has ended\n' >&2; exit 1; }
  [ "$left" -gt 0 ] || { printf 'the server for the copy does not answer: %s\n' "$said" >&2; exit 1; }
  sleep 0.1
done

# FINISH comes only behind a whole dump.
{ "$dumper" --defaults-file="$source_file" "${dump[@]}" && cat "$finish"; } | "$client" --defaults-file="$own" --binary-mode
wait "$pid"
trap - EXIT

# The system tables are those of the dumped server, and may be of an earlier series. Without a note they are looked at at the next start.
for arg in "$@"; do
  case $arg in --datadir=*) rm -f "${arg#*=}"/{mariadb,mysql}_upgrade_info ;; esac
done
