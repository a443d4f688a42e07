# Rights: each that is granted is needed for one request, and that request is refused when it is taken away; nothing else is granted.
# shellcheck shell=bash disable=SC2154
core=/api/v1/namespaces/$databases
rbac=/apis/rbac.authorization.k8s.io/v1/namespaces/$databases
owned='"metadata":{"name":"c-test","labels":{"app.kubernetes.io/managed-by":"regent"}}'
apply=application/apply-patch+yaml
merge=application/merge-patch+json

# Things to act on.
pod='{"apiVersion":"v1","kind":"Pod","metadata":{"name":"c-0"},"spec":{"containers":[{"name":"database","image":"none"}]}}'
as admin POST "$core/pods" "$pod" >/dev/null
as admin POST "$core/configmaps" '{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"c-regent"}}' >/dev/null
as admin POST "$core/configmaps" '{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"theirs"}}' >/dev/null
as admin POST "$core/secrets" '{"apiVersion":"v1","kind":"Secret","metadata":{"name":"c-regent"}}' >/dev/null
# As the controller makes it; its own test keeps these files as they are.
role_of() { jq -c '.metadata.labels = { "app.kubernetes.io/managed-by": "regent", "regent.dev/cluster": "c" }' "$tests/roles/$1.json"; }
role=$(role_of endpointSlice)
binding='{"apiVersion":"rbac.authorization.k8s.io/v1","kind":"RoleBinding","metadata":{"name":"c-regent-agent","labels":{"app.kubernetes.io/managed-by":"regent"}},"roleRef":{"apiGroup":"rbac.authorization.k8s.io","kind":"Role","name":"c-regent-agent"},"subjects":[{"kind":"ServiceAccount","name":"c","namespace":"'$databases'"}]}'
budget='{"apiVersion":"policy/v1","kind":"PodDisruptionBudget",'$owned',"spec":{"maxUnavailable":1,"selector":{"matchLabels":{"a":"b"}}}}'
event='{"apiVersion":"events.k8s.io/v1","kind":"Event","metadata":{"name":"c-0.1"},"eventTime":"2026-01-01T00:00:00.000000Z","reportingController":"regent.dev/agent","reportingInstance":"c-0","type":"Normal","reason":"Founded","action":"Found","regarding":{"kind":"Pod","name":"c-0","namespace":"'$databases'"}}'
lease='{"apiVersion":"coordination.k8s.io/v1","kind":"Lease","metadata":{"name":"'$release'"}}'
secret='{"apiVersion":"v1","kind":"Secret","metadata":{"name":"'$release'-controller"}}'
as admin POST "/apis/coordination.k8s.io/v1/namespaces/$system/leases" "$lease" >/dev/null
as admin POST "/api/v1/namespaces/$system/secrets" "$secret" >/dev/null
as admin POST "/apis/events.k8s.io/v1/namespaces/$databases/events" "$event" >/dev/null
v4() { as admin GET "$slices/c-primary-v4"; }
dry='dryRun=All'

# request RESOURCE VERB: one that needs this right and no other, as its owner makes it.
controller_request() {
  local owner=$controller
  case $1/$2 in
    pods/get) as "$owner" GET "$core/pods/c-0" ;;
    pods/patch) as "$owner" PATCH "$core/pods/c-0?$dry" '{"metadata":{"labels":{"regent.dev/role":"primary"}}}' $merge ;;
    pods/list) as "$owner" GET "/api/v1/pods?limit=1" ;;
    pods/watch) as "$owner" GET "/api/v1/pods?watch=1&timeoutSeconds=1" ;;
    statefulsets/get) as "$owner" GET "/apis/apps/v1/namespaces/$databases/statefulsets/c" ;;
    statefulsets/list) as "$owner" GET "/apis/apps/v1/statefulsets?limit=1" ;;
    statefulsets/watch) as "$owner" GET "/apis/apps/v1/statefulsets?watch=1&timeoutSeconds=1" ;;
    # The CRD may be missing.
    databases/get) as "$owner" POST "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews" \
      '{"apiVersion":"authorization.k8s.io/v1","kind":"SelfSubjectAccessReview","spec":{"resourceAttributes":{"verb":"get","group":"regent.dev","resource":"databases"}}}' |
      jq -e 'if .status.allowed then . else error("forbidden") end' ;;
    services/get) as "$owner" GET "$core/services/c-primary" ;;
    services/list) as "$owner" GET "/api/v1/services?limit=1" ;;
    services/watch) as "$owner" GET "/api/v1/services?watch=1&timeoutSeconds=1" ;;
    services/create) as "$owner" POST "$core/services?$dry" "{\"apiVersion\":\"v1\",\"kind\":\"Service\",$owned,\"spec\":{\"ports\":[{\"port\":1}]}}" ;;
    services/patch) as "$owner" PATCH "$core/services/c-primary?$dry&fieldManager=regent-controller" \
      '{"apiVersion":"v1","kind":"Service","metadata":{"name":"c-primary","labels":{"app.kubernetes.io/managed-by":"regent"}}}' $apply ;;
    # Needed to grant it to agents whose way of repointing is the Service's selector.
    services/update) as "$owner" POST "$rbac/roles?$dry" \
      "$(jq -c '.metadata.name = "another" | .rules = [{ apiGroups: [""], resources: ["services"], resourceNames: ["c-primary"], verbs: ["get", "update"] }]' <<<"$role")" ;;
    endpointslices/get) v4 >/dev/null; as "$owner" GET "$slices/c-primary-v4" ;;
    endpointslices/list) as "$owner" GET "/apis/discovery.k8s.io/v1/endpointslices?limit=1" ;;
    endpointslices/watch) as "$owner" GET "/apis/discovery.k8s.io/v1/endpointslices?watch=1&timeoutSeconds=1" ;;
    endpointslices/create) as "$owner" POST "$slices?$dry" "$(slice 0 '' | jq '.metadata.name = "c-primary-v6" | .endpoints = []')" ;;
    endpointslices/update) as "$owner" PUT "$slices/c-primary-v4?$dry" "$(v4 | jq '.endpoints = []')" ;;
    # Not a resource of this API server: OpenShift asks for it. Here it is needed to grant it.
    endpointslices/restricted/create) as "$owner" POST "$rbac/roles?$dry" \
      "$(jq -c '.metadata.name = "another" | .rules |= map(select(.resources == ["endpointslices/restricted"]))' <<<"$role")" ;;
    secrets/create) as "$owner" POST "$core/secrets?$dry" "{\"apiVersion\":\"v1\",\"kind\":\"Secret\",$owned}" ;;
    configmaps/get) as "$owner" GET "$core/configmaps/c-regent" ;;
    configmaps/create) as "$owner" POST "$core/configmaps?$dry" "{\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",$owned}" ;;
    configmaps/update) as "$owner" POST "$rbac/roles?$dry" "$(jq -c '.metadata.name = "another" | .rules |= map(select(.resources == ["configmaps"]))' <<<"$role")" ;;
    roles/get) as "$owner" GET "$rbac/roles/c-regent-agent" ;;
    roles/create) as "$owner" POST "$rbac/roles?$dry" "$(jq -c '.metadata.name = "another"' <<<"$role")" ;;
    roles/patch) as "$owner" PATCH "$rbac/roles/c-regent-agent?$dry&fieldManager=regent-controller&force=true" "$role" $apply ;;
    rolebindings/get) as "$owner" GET "$rbac/rolebindings/c-regent-agent" ;;
    rolebindings/create) as "$owner" POST "$rbac/rolebindings?$dry" "${binding/c-regent-agent/another}" ;;
    rolebindings/patch) as "$owner" PATCH "$rbac/rolebindings/c-regent-agent?$dry&fieldManager=regent-controller&force=true" "$binding" $apply ;;
    poddisruptionbudgets/get) as "$owner" GET "/apis/policy/v1/namespaces/$databases/poddisruptionbudgets/c-test" ;;
    poddisruptionbudgets/list) as "$owner" GET "/apis/policy/v1/namespaces/$databases/poddisruptionbudgets" ;;
    poddisruptionbudgets/create) as "$owner" POST "/apis/policy/v1/namespaces/$databases/poddisruptionbudgets?$dry" "${budget/c-test/another}" ;;
    poddisruptionbudgets/patch) as "$owner" PATCH "/apis/policy/v1/namespaces/$databases/poddisruptionbudgets/c-test?$dry&fieldManager=regent-controller&force=true" "$budget" $apply ;;
    events/create) as "$owner" POST "/apis/events.k8s.io/v1/namespaces/$databases/events?$dry" "${event/c-0.1/c-0.2}" ;;
    events/patch) as "$owner" PATCH "/apis/events.k8s.io/v1/namespaces/$databases/events/c-0.1?$dry" '{"series":{"count":2,"lastObservedTime":"2026-01-01T00:00:01.000000Z"}}' $merge ;;
    leases/get) as "$owner" GET "/apis/coordination.k8s.io/v1/namespaces/$system/leases/$release" ;;
    leases/update) as "$owner" PUT "/apis/coordination.k8s.io/v1/namespaces/$system/leases/$release?$dry" \
      "$(as admin GET "/apis/coordination.k8s.io/v1/namespaces/$system/leases/$release")" ;;
    leases/create) as "$owner" POST "/apis/coordination.k8s.io/v1/namespaces/$system/leases?$dry" "${lease/$release/another}" ;;
    own-secrets/get) as "$owner" GET "/api/v1/namespaces/$system/secrets/$release-controller" ;;
    own-secrets/update) as "$owner" PUT "/api/v1/namespaces/$system/secrets/$release-controller?$dry" "$secret" ;;
    mutatingwebhookconfigurations/get) as "$owner" GET "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/$release" ;;
    mutatingwebhookconfigurations/patch) as "$owner" PATCH "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/$release?$dry" '{"metadata":{"annotations":{"x":"y"}}}' $merge ;;
    validatingadmissionpolic*/get) as "$owner" GET "/apis/admissionregistration.k8s.io/v1/$1/regent-primary-epoch" ;;
    *) echo "no request is known that needs $1/$2: add one, or take the right away"; return 1 ;;
  esac
}
agent_request() {
  local owner=$agent
  case $1/$2 in
    events/create | events/patch) local controller=$agent; controller_request "$1" "$2" ;;
    configmaps/get) as "$owner" GET "$core/configmaps/c-regent" ;;
    configmaps/update) as "$owner" PUT "$core/configmaps/c-regent?$dry" '{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"c-regent"},"data":{"founded":"1"}}' ;;
    endpointslices/get) as "$owner" GET "$slices/c-primary-v4" ;;
    endpointslices/update) as "$owner" PUT "$slices/c-primary-v4?$dry" "$(v4 | jq '.metadata.annotations["regent.dev/epoch"] = "99"')" ;;
    statefulsets/get) as "$owner" GET "/apis/apps/v1/namespaces/$databases/statefulsets/c" ;;
    services/get) as "$owner" GET "$core/services/c-primary" ;;
    services/update) as "$owner" PUT "$core/services/c-primary?$dry" "$(as admin GET "$core/services/c-primary" | jq '.metadata.annotations["regent.dev/epoch"] = "99"')" ;;
    pods/patch) as "$owner" PATCH "$core/pods/c-0?$dry" '{"metadata":{"labels":{"regent.dev/role":"primary"}}}' $merge ;;
    # Only OpenShift's own admission asks for it.
    endpointslices/restricted/create) as "$owner" POST "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews" \
      "{\"apiVersion\":\"authorization.k8s.io/v1\",\"kind\":\"SelfSubjectAccessReview\",\"spec\":{\"resourceAttributes\":{\"namespace\":\"$databases\",\"verb\":\"create\",\"group\":\"discovery.k8s.io\",\"resource\":\"endpointslices\",\"subresource\":\"restricted\"}}}" |
      jq -e 'if .status.allowed then . else error("forbidden") end' ;;
    *) echo "no request is known that needs $1/$2"; return 1 ;;
  esac
}

# each_verb WHO PATH REQUEST: every verb of the role at PATH, with it and without it.
each_verb() {
  local who=$1 path=$2 request=$3 full rule verb resource name
  full=$(as admin GET "$path")
  while read -r rule verb resource; do
    name=$resource
    # The one Secret by name, in its own namespace, is another right than that of making Secrets.
    if [ "$who" = controller ] && [ "$resource" = secrets ] && [ "$verb" != create ]; then name=own-secrets; fi
    allowed "$who may $verb $name" eventually "$request" "$name" "$verb"
    as admin PUT "$path" "$(jq --argjson rule "$rule" --arg verb "$verb" '.rules[$rule].verbs -= [$verb] | .rules |= map(select(.verbs != [])) | del(.metadata.resourceVersion)' <<<"$full")" >/dev/null
    eventually not "$request" "$name" "$verb" >/dev/null || true
    refused "without the right, $who may not $verb $name" "forbidden|not currently held" "$request" "$name" "$verb"
    as admin PUT "$path" "$(jq 'del(.metadata.resourceVersion)' <<<"$full")" >/dev/null
  done < <(jq -r '.rules | to_entries[] | .key as $rule | .value | .verbs[] as $verb | .resources[] as $resource | "\($rule) \($verb) \($resource)"' <<<"$full")
}

as admin POST "$rbac/roles" "$role" >/dev/null
as admin POST "$rbac/rolebindings" "$binding" >/dev/null
as admin POST "/apis/policy/v1/namespaces/$databases/poddisruptionbudgets" "$budget" >/dev/null
as admin POST "/apis/apps/v1/namespaces/$databases/statefulsets" \
  '{"apiVersion":"apps/v1","kind":"StatefulSet","metadata":{"name":"c"},"spec":{"serviceName":"c","selector":{"matchLabels":{"a":"b"}},"template":{"metadata":{"labels":{"a":"b"}},"spec":{"containers":[{"name":"x","image":"none"}]}}}}' >/dev/null

for way in serviceSelector podLabel endpointSlice; do
  printf -- '-- rights of agents, %s\n' "$way"
  as admin PUT "$rbac/roles/c-regent-agent" "$(role_of $way)" >/dev/null
  each_verb agent "$rbac/roles/c-regent-agent" agent_request
done
each_verb controller "/apis/rbac.authorization.k8s.io/v1/clusterroles/$release-databases" controller_request
each_verb controller "/apis/rbac.authorization.k8s.io/v1/clusterroles/$release-webhook" controller_request
each_verb controller "/apis/rbac.authorization.k8s.io/v1/clusterroles/$release-policies" controller_request
each_verb controller "/apis/rbac.authorization.k8s.io/v1/namespaces/$system/roles/$release" controller_request

allowed "the controller may grant agents all that they have" eventually controller_request roles create
refused "it may not grant what it has not itself" "not currently held" as "$controller" POST "$rbac/roles?$dry" \
  "$(jq -c '.metadata.name = "more" | .rules += [{ apiGroups: [""], resources: ["secrets"], verbs: ["get"] }]' <<<"$role")"
for path in "$core/secrets/c-regent" "/api/v1/secrets" "/api/v1/nodes" "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases"; do
  refused "the controller may not read $path" forbidden as "$controller" GET "$path"
done
refused "nor delete anything" forbidden as "$controller" DELETE "$slices/c-primary-v4?$dry"
refused "nor make pods" forbidden as "$controller" POST "$core/pods?$dry" "$pod"
refused "nor change another webhook" forbidden as "$controller" PATCH "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/other?$dry" '{}' $merge
for path in "$core/secrets/c-regent" "$core/configmaps/theirs" "$core/configmaps" "$slices" "$slices/other" "$core/pods/c-0" "$core/services/c-primary"; do
  refused "an agent may not read ${path##*/"$databases"/}" forbidden as "$agent" GET "$path"
done
refused "an agent may not delete its slice, and make it anew with an old epoch" forbidden as "$agent" DELETE "$slices/c-primary-v4?$dry"
refused "nor make one" forbidden as "$agent" POST "$slices?$dry" "$(slice 1 c-0 | jq '.metadata.name = "c-primary-v6"')"
refused "an agent may not go back, whatever its rights" "comes after epoch" as "$agent" PUT "$slices/c-primary-v4" "$(v4 | jq '.metadata.annotations["regent.dev/epoch"] = "1"')"
