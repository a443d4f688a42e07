# What the scripts share that play a database's life on a real Kubernetes with a real S3 server; read by them (not a program of its own).
# shellcheck shell=bash disable=SC2034,SC2154
#
# Options: [--engine mysql|mariadb|postgres] [--programs DIR] [--keep]. Without --engine they take turns by SEED, or by the day. With --keep
# the cluster of Kubernetes stays (chaos/kube/down.sh --name NAME). --programs: where Regent's programs are, if they are built.

. "$(dirname "${BASH_SOURCE[0]}")/../verdict.sh"

# begin_life NAME ARGUMENT…: reads the options, and sets engine, name, top and the ways of layout.sh.
begin_life() {
  local engines=(mysql mariadb postgres) turn=${SEED:-$((10#$(date +%j)))}
  name=${REGENT_KUBE_NAME:-$1} engine=${engines[turn % 3]} programs='' keep='' played=''
  shift
  while [ $# -gt 0 ]; do
    case $1 in
      --engine) engine=${2:?--engine needs one of mysql, mariadb, postgres}; shift 2 ;;
      --programs) programs=${2:?--programs needs a folder}; shift 2 ;;
      --keep) keep=yes; shift ;;
      --play) played=yes; shift ;;
      *) sed -n '2,/^set/{s/^# \{0,1\}//;/^set/d;p}' "$0" >&2; exit 2 ;;
    esac
  done
  . "$(dirname "${BASH_SOURCE[0]}")/layout.sh"
  . "$(dirname "${BASH_SOURCE[0]}")/process.sh"
  top=$(cd "$here/../.." && pwd)
  [ "$(id -u)" = 0 ] || skip 'nodes need root (namespaces, mounts, cgroups)'
  case $engine in mysql|mariadb|postgres) ;; *) fail "there is no engine '$engine': say mysql, mariadb or postgres" ;; esac
  began=$SECONDS
}

took() { printf '%6s s  %s\n' "$((SECONDS - began))" "$1"; began=$SECONDS; }

# within SECONDS WORDS COMMAND…: repeats it until it succeeds; shows by `look`, which each script has, what there is instead.
within() { wait_for "$state/log/$name.said" "$@"; }

# as NAMESPACE NAME USER PASSWORD STATEMENT: through the router of a pod that runs.
as() {
  local pod
  pod=$(kubectl -n "$1" get pods -l "regent.dev/cluster=$2" -o json |
    jq -r '.items | map(select(.status.phase == "Running")) | sort_by(any(.status.conditions[]; .type == "Ready" and .status != "True")) | .[0].metadata.name')
  if [ "$engine" = postgres ]; then
    kubectl -n "$1" exec "$pod" -c database -- env PGPASSWORD="$4" PGCONNECT_TIMEOUT=5 psql -h 127.0.0.1 -p 6001 -U "$3" -v ON_ERROR_STOP=1 -qtAc "$5" app
  else
    local client=$engine more=()
    [ "$engine" = mysql ] || more=(--skip-ssl-verify-server-cert)
    kubectl -n "$1" exec "$pod" -c database -- env MYSQL_PWD="$4" "$client" "${more[@]}" --connect-timeout=5 -h 127.0.0.1 -P 6001 "-u$3" -Nse "$5" app
  fi
}

# live "NAMESPACE…" [OPTION OF helm…]: Kubernetes, Regent's controllers, empty namespaces; then this script again, beside an S3 server, where it
# calls `play`. In that second run nothing else is done.
live() {
  local spaces=$1 before deployment archive
  shift
  if [ -n "$played" ]; then
    load_settings
    export KUBECONFIG=$kubeconfig PATH=$bin:$PATH
    helm=$("$here/build.sh" helm)/helm
    play
    exit 0
  fi
  if [ -z "$programs" ]; then
    programs=${CARGO_TARGET_DIR:-$top/target}/debug
    (cd "$top" && cargo test --quiet --locked --workspace --no-run --test bad_input --test regentctl --test api)
  fi
  archive=$("$here/image.sh" --programs "$programs")
  helm=$("$here/build.sh" helm)/helm
  [ -n "$keep" ] || trap '"$here/down.sh" --name "$name"' EXIT
  [ -e "$state/settings" ] || "$here/up.sh" --level nodes --name "$name" >/dev/null
  load_settings
  export KUBECONFIG=$kubeconfig PATH=$bin:$PATH REGENT_KUBE_NAME=$name
  "$here/images.sh" load "$archive" --name "$name" >/dev/null 2>&1 || fail "the image could not be loaded"
  # shellcheck disable=SC2086 # several
  kubectl delete namespace $spaces --ignore-not-found --timeout=300s >/dev/null
  "$here/volumes.sh" reset --name "$name"
  before=$(kubectl -n regent-system get deployment regent -o name --ignore-not-found)
  "$helm" upgrade --install regent "$top/charts/regent" -n regent-system --create-namespace --set image.tag=dev "$@" --wait --timeout 600s >/dev/null
  if [ -n "$before" ]; then
    # The image of the same name may be another one now.
    kubectl -n regent-system rollout restart deployment >/dev/null
    for deployment in $(kubectl -n regent-system get deployment -o name); do
      kubectl -n regent-system rollout status "$deployment" --timeout=600s >/dev/null
    done
  fi
  took "Kubernetes and Regent's controllers, for $engine"
  REGENT_S3_HOST=$gateway "$top/chaos/archive-s3.sh" "$0" --play --engine "$engine"
  echo "Everything was there after each step."
}
