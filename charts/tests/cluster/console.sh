# The console's gateway needs each of its rights, and only a reader of Secrets can add a notification target.
# shellcheck shell=bash disable=SC2154
[ -n "${kinds:-}" ] || return 0 # objects.sh has said why it installed none.
allowed "the chart is upgraded with the console" chart upgrade "$release" "$charts/regent" --reuse-values --set console.enabled=true

gateway_request() {
  local gateway=system:serviceaccount:$system:$release-gateway
  case $1/$2 in
    databases/list) as "$gateway" GET "$kinds/databases" ;;
    statefulsets/get) as "$gateway" GET "$sets/c" ;;
    pods/list) as "$gateway" GET "$core/pods" ;;
    configmaps/get | secrets/get) as "$gateway" GET "$core/$1/c-regent" ;;
    *) echo "no request is known that needs $1/$2"; return 1 ;;
  esac
}
each_verb gateway "/apis/rbac.authorization.k8s.io/v1/clusterroles/$release-gateway" gateway_request

target='{"format":"slack","secret":"on-call"}'
refused "an editor adds no notification target" "a notification target is a Secret" asks regent-edit "\"notifications\":[$target]"
allowed "an admin does" asks regent-admin "\"notifications\":[$target]"
refused "a target is listed once" "Duplicate value" asks regent-admin "\"notifications\":[$target,$target]"
