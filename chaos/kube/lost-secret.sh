#!/usr/bin/env bash
# What a GitOps tool does that prunes an application and makes it anew: the cluster's Secret and founding record go, the volume stays. The
# old data must serve again, by the passwords of the new Secret. One member with its real server, as in a pod, beside an API server
# (root only; the ports of an agent must be free).
#
#   chaos/kube/lost-secret.sh ENGINE REGENT       with REGENT_TEST_KUBECONFIG; REGENT is the program
set -euo pipefail
if [ "${3:-}" != inside ]; then
  root=$("$(dirname "$0")/../rootfs/build.sh" "$1")
  exec unshare -m -p -f --kill-child --mount-proc "$0" "$1" "$(realpath "$2")" inside "$root"
fi
engine=$1 regent=$2 root=$4 home=/home/member account=/run/secrets/kubernetes.io/serviceaccount
kubectl() { command kubectl --kubeconfig "$REGENT_TEST_KUBECONFIG" "$@"; }
of_config() { kubectl config view --raw --minify --flatten -o "jsonpath={$1}"; }
fail() { printf 'lost Secret: %s\n' "$*" >&2; tail -n 20 "$home"/*.log >&2 || true; exit 1; }

# Everything below is seen by this script's processes alone, and ends with it.
space=lost-secret-$$-$RANDOM
kubectl create namespace "$space" >/dev/null
kubectl label namespace "$space" regent.dev/test=api >/dev/null
server=$(of_config '.clusters[0].cluster.server') token=$(of_config '.users[0].user.token') ca=$(of_config '.clusters[0].cluster.certificate-authority-data')
mount --make-rprivate /
mkdir -p /run/secrets
mount -t tmpfs tmpfs /run/secrets
mkdir -p "$account"
printf %s "$token" >"$account/token"
printf %s "$space" >"$account/namespace"
base64 -d <<<"$ca" >"$account/ca.crt"
mount -t tmpfs tmpfs /home
# The server sees the same paths.
mount --bind /home "$root/home"
mount --bind /dev "$root/dev"
mkdir -p "$home"/{run,state,secret}
{ cat /etc/hosts; echo "127.0.0.1 db-0.db.$space.svc db-peers.$space.svc db.$space.svc"; } >/home/hosts
mount --bind /home/hosts /etc/hosts
chown -R 999:999 "$home"

port=23306
case $engine in
  mysql) program=mysqld ;;
  mariadb) program=mariadbd ;;
  postgres) port=25432 program=$(cd "$root" && ls -d usr/lib/postgresql/*/bin/postgres | tail -n 1) program=/$program ;;
esac
# A pod has its ports to itself. Here a connection that is older than the agent may have 33062.
export REGENT_ADMIN_PORT=23307
address=${server#https://}
export KUBERNETES_SERVICE_HOST=${address%:*} KUBERNETES_SERVICE_PORT=${address##*:} POD_NAME=db-0 POD_NAMESPACE=$space POD_IP=127.0.0.1 POD_UID=u-1 \
  REGENT_CLUSTER=db REGENT_ENGINE=$engine REGENT_SUBDOMAIN=db REGENT_DB_PORT=$port REGENT_DATA_DIR=$home/data REGENT_RUN_DIR=$home/run \
  REGENT_STATE_DIR=$home/state REGENT_SECRET_DIR=$home/secret REGENT_SUPERVISOR_SOCKET=$home/supervisor.sock REGENT_APP_USER=app REGENT_APP_DATABASE=app

# What the controller makes: a Secret with passwords that begin with $1, and a record that nobody has claimed.
make_objects() {
  local name
  rm -rf "$home/certificates"
  "$regent" certs --dir "$home/certificates" --cluster db --member 1=db-0 >/dev/null
  cp "$home/certificates/ca.pem" "$home/secret/ca.crt"
  cp "$home/certificates/ca.key" "$home/secret/ca.key"
  for name in admin replication application token-of-the-api; do printf %s "$1-$name-aA1" >"$home/secret/$name"; done
  mv "$home/secret/token-of-the-api" "$home/secret/token"
  kubectl -n "$space" delete configmap db-regent --ignore-not-found >/dev/null
  kubectl -n "$space" create configmap db-regent >/dev/null
}
start() {
  "$regent" supervise --socket "$home/supervisor.sock" --data-dir "$home/data" --run-dir "$home/run" --user 999 --root "$root" -- "$program" >>"$home/supervisor.log" 2>&1 &
  supervisor=$!
  "$regent" agent --kubernetes >>"$home/agent.log" 2>&1 &
  agent=$!
  disown -a
}
# The parent first: it would start its child again.
end() { local children child; children=$(pgrep -P "$1" || true); kill -KILL "$1" 2>/dev/null || true; for child in $children; do end "$child"; done; }
sql() {
  case $engine in
    postgres) PGPASSWORD=$1-application-aA1 chroot "$root" "${program%postgres}psql" -qAt "host=127.0.0.1 port=$port user=app dbname=app connect_timeout=3" -c "$2" ;;
    *) MYSQL_PWD=$1-application-aA1 chroot "$root" "$engine" -h 127.0.0.1 -P "$port" -u app -N app -e "$2" ;;
  esac 2>>"$home/client.log"
}
await() { local i; for ((i = 0; i < 300; i++)); do if [ "$(sql "$1" "$2" || true)" = "$3" ]; then return; fi; kill -0 "$agent" || break; sleep 0.2; done; fail "in vain: $2"; }

make_objects old
start
await old 'SELECT 1' 1
sql old 'CREATE TABLE kept (id INT PRIMARY KEY)'
sql old 'INSERT INTO kept VALUES (42)'
end "$agent"
end "$supervisor"
make_objects new
began=$SECONDS
start
await new 'SELECT id FROM kept' 42
sql new 'INSERT INTO kept VALUES (43)'
for ((i = 0; i < 100; i++)); do
  founded=$(kubectl -n "$space" get configmap db-regent -o 'jsonpath={.data.founded}')
  [ -z "$founded" ] || break
  sleep 0.2
done
[ -n "$founded" ] || fail "the record does not say again that the cluster is founded"
printf 'lost Secret: the old data of %s serve again after %s s\n' "$engine" "$((SECONDS - began))"
