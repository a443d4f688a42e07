# An old server in a pod, as people have it before they know of Regent; read by the scripts that play with one (not a program of its own).
# They have set engine and space (life.sh).
# shellcheck shell=bash disable=SC2034,SC2154

case $engine in
  postgres)
    image=postgres:17 mount=/var/lib/postgresql/data data=$mount/pgdata port=5432 args='["postgres", "-c", "work_mem=5MB"]'
    first=$'initdb -U postgres --auth-local=trust --auth-host=scram-sha-256 -D FOLDER; echo "host all all all scram-sha-256" >>FOLDER/pg_hba.conf; echo "listen_addresses = \'*\'" >>FOLDER/postgresql.conf'
    ;;
  mysql) image=mysql:9.7 mount=/var/lib/mysql data=$mount port=3306 args='["mysqld", "--max-connections=77"]' first='mysqld --initialize-insecure --datadir=FOLDER' ;;
  mariadb)
    image=mariadb:11.8 mount=/var/lib/mysql data=$mount port=3306 args='["mariadbd", "--max-connections=77"]'
    first='mariadb-install-db --datadir=FOLDER --auth-root-authentication-method=normal --skip-test-db'
    ;;
  *) fail "there is no engine '$engine': say mysql, mariadb or postgres" ;;
esac

inside() { kubectl -n "$space" "$@"; }
# as_owner POD STATEMENT: by the old server's own socket, as its first user.
as_owner() {
  case $engine in
    postgres) inside exec "$1" -c db -- psql -U postgres -v ON_ERROR_STOP=1 -qtAc "$2" postgres ;;
    mysql) inside exec "$1" -c db -- mysql -uroot -Nse "$2" ;;
    mariadb) inside exec "$1" -c db -- mariadb -uroot -Nse "$2" ;;
  esac
}
# with_gtids POD: as its manual says, while it runs (MySQL).
with_gtids() {
  local mode
  [ "$(as_owner "$1" 'SELECT @@GLOBAL.gtid_mode')" != ON ] || return 0
  for mode in OFF_PERMISSIVE ON_PERMISSIVE ON; do as_owner "$1" "SET PERSIST enforce_gtid_consistency = ON; SET PERSIST gtid_mode = $mode"; done
}
# as_app POD PORT STATEMENT: as a client of the application, whose account is the old one all the time.
as_app() {
  case $engine in
    postgres) inside exec "$1" -c db -- env PGPASSWORD=app-secret psql -h 127.0.0.1 -p "$2" -U app -v ON_ERROR_STOP=1 -qtAc "$3" shop ;;
    mysql) inside exec "$1" -c db -- env MYSQL_PWD=app-secret mysql -h 127.0.0.1 -P "$2" -uapp -Nse "$3" shop ;;
    mariadb) inside exec "$1" -c db -- env MYSQL_PWD=app-secret mariadb --skip-ssl-verify-server-cert -h 127.0.0.1 -P "$2" -uapp -Nse "$3" shop ;;
  esac
}
look() {
  { inside get pods -o wide; inside get events --sort-by=.lastTimestamp | tail -n 25
    for pod in $(inside get pods -o name); do
      echo "== $pod"; inside logs "$pod" --all-containers --prefix --tail=25 --ignore-errors=true | cut -c1-400; done; } >&2 || true
}
rows() { prints "$3" as_app "$1" "$2" 'SELECT count(*) FROM orders'; }
template() { inside patch statefulset "$1" --type merge -p "{\"spec\":{\"template\":{\"metadata\":$2}}}" >/dev/null; }

# manifest NAME FIRST LABELS ANNOTATIONS
manifest() {
  local text
  text=$(<"$here/old.yaml")
  text=${text//FIRST/"$2"}
  # Those with a server of their own before Regent comes.
  text=${text//PODS/"${with_server:-0}"}
  text=${text//ANNOTATIONS/"$4"}
  text=${text//NAME LABELS/"$1$3"}
  text=${text//NAME/"$1"}
  text=${text//ARGS/"$args"}
  text=${text//IMAGE/"docker.io/library/$image"}
  text=${text//MOUNT/"$mount"}
  printf '%s\n' "${text//FOLDER/"$data"}"
}
