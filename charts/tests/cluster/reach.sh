# What the rights reach, on the real API server: RBAC says which verbs, the policies say which fields of whose objects.
# shellcheck shell=bash disable=SC2154
web=/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/$release
strategic=application/strategic-merge-patch+json
patch() { as "$1" PATCH "$2?$dry" "$3" "${4:-$merge}"; }
image='{"spec":{"containers":[{"name":"database","image":"another"}]}}'
label() { printf '{"metadata":{"labels":{"%s":"x"}}}' "$1"; }

as admin POST "$core/services" '{"apiVersion":"v1","kind":"Service","metadata":{"name":"theirs"},"spec":{"selector":{"app":"web"},"ports":[{"port":80}]}}' >/dev/null
as admin POST "$slices" '{"apiVersion":"discovery.k8s.io/v1","kind":"EndpointSlice","metadata":{"name":"theirs"},"addressType":"IPv4","endpoints":[{"addresses":["198.18.0.8"]}]}' >/dev/null
as admin POST "$rbac/roles" '{"apiVersion":"rbac.authorization.k8s.io/v1","kind":"Role","metadata":{"name":"theirs"},"rules":[]}' >/dev/null
as admin PUT "$rbac/roles/c-regent-agent" "$(role_of podLabel)" >/dev/null

changes_image() { patch "$controller" "$core/pods/c-0" "$image" "$strategic"; }
eventually not changes_image >/dev/null || true
refused "the controller may not change a pod's image" "may not change what runs in a pod" changes_image
refused "nor a label that others select by" "label regent.dev/role of a pod only" patch "$controller" "$core/pods/c-0" "$(label app)"
refused "nor an annotation" "label regent.dev/role of a pod only" patch "$controller" "$core/pods/c-0" '{"metadata":{"annotations":{"a":"b"}}}'
allowed "it may label a pod with its role" patch "$controller" "$core/pods/c-0" '{"metadata":{"labels":{"regent.dev/role":"replica"}}}'

refused "it may not redirect a foreign Service" "objects of Regent's only" patch "$controller" "$core/services/theirs" '{"spec":{"selector":{"app":"mine"}}}'
refused "nor make it its own" "objects of Regent's only" patch "$controller" "$core/services/theirs" '{"metadata":{"labels":{"app.kubernetes.io/managed-by":"regent"}}}'
refused "nor point its own Service at other pods" "pods of its own cluster only" patch "$controller" "$core/services/c-primary" '{"spec":{"selector":{"app":"web"}}}'
refused "nor give it addresses of others" "foreign addresses" patch "$controller" "$core/services/c-primary" '{"spec":{"externalIPs":["192.0.2.1"]}}'
refused "it may not change a ConfigMap of yours" "objects of Regent's only" as "$controller" PUT "$core/configmaps/theirs?$dry" \
  '{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"theirs"},"data":{"a":"b"}}'
refused "nor a slice" "objects of Regent's only" as "$controller" PUT "$slices/theirs?$dry" "$(as admin GET "$slices/theirs" | jq '.endpoints = []')"
refused "nor put an endpoint into its own" "put none in" as "$controller" PUT "$slices/c-primary-v4?$dry" "$(v4 | jq '.endpoints = [{ addresses: ["198.18.0.77"] }]')"
refused "nor a Role of yours" "objects of Regent's only" patch "$controller" "$rbac/roles/theirs" '{"rules":[]}'
refused "it may not create a ServiceAccount token Secret" "plain Secrets only" as "$controller" POST "$core/secrets?$dry" \
  '{"apiVersion":"v1","kind":"Secret","type":"kubernetes.io/service-account-token","metadata":{"name":"c-test","labels":{"app.kubernetes.io/managed-by":"regent"},"annotations":{"kubernetes.io/service-account.name":"default"}}}'
refused "nor give anybody rights on all ConfigMaps" "by their names" as "$controller" POST "$rbac/roles?$dry" \
  "$(jq -c '.metadata.name = "more" | .rules = [{ apiGroups: [""], resources: ["configmaps"], verbs: ["update"] }]' <<<"$role")"
refused "nor on those of others" "by their names" as "$controller" POST "$rbac/roles?$dry" \
  "$(jq -c '.metadata.name = "more" | .rules = [{ apiGroups: [""], resources: ["configmaps"], resourceNames: ["theirs"], verbs: ["update"] }]' <<<"$role")"
refused "nor rights to a person" "service accounts of the same namespace only" as "$controller" POST "$rbac/rolebindings?$dry" \
  "$(jq -c '.metadata.name = "more" | .subjects = [{ kind: "User", apiGroup: "rbac.authorization.k8s.io", name: "eve" }]' <<<"$binding")"

# Each by a whole object, as the API server keeps it.
webhook() { as "$controller" PATCH "$web?$dry" "$(as admin GET "$web" | jq -c "{ webhooks: (.webhooks | $1) }")" "$merge"; }
refused "it may not have other objects sent to its webhook" "CA of its webhook only" webhook '.[0].rules[0].resources = ["secrets"]'
refused "nor those of all namespaces" "CA of its webhook only" webhook '.[0].objectSelector = {}'
refused "nor elsewhere" "CA of its webhook only" webhook '.[0].clientConfig.service.name = "mine"'
refused "nor add a webhook" "CA of its webhook only" webhook '. + [.[0] | .name = "more.regent.dev"]'
allowed "it may say which CA its webhook has" webhook "map(.clientConfig.caBundle = \"$ca\")"

refused "an agent may not change a pod's image" "may not change what runs in a pod" patch "$agent" "$core/pods/c-0" "$image" "$strategic"
allowed "an agent in podLabel mode may label its pod" patch "$agent" "$core/pods/c-0" '{"metadata":{"labels":{"regent.dev/role":"primary"}}}'
as admin PUT "$rbac/roles/c-regent-agent" "$(role_of serviceSelector)" >/dev/null
eventually agent_request services get >/dev/null
refused "one in serviceSelector mode may not add foreign addresses to the Service" "foreign addresses" \
  as "$agent" PUT "$core/services/c-primary?$dry" "$(as admin GET "$core/services/c-primary" | jq '.spec.externalIPs = ["192.0.2.1"]')"
allowed "everybody else may change their pods" patch admin "$core/pods/c-0" "$image" "$strategic"
other=system:serviceaccount:$databases:other
as admin POST "$rbac/rolebindings" "$(jq -c '{ apiVersion, kind, metadata: { name: "other" }, roleRef: { apiGroup: .roleRef.apiGroup, kind: "ClusterRole", name: "cluster-admin" },
  subjects: [.subjects[0] | .name = "other"] }' <<<"$binding")" >/dev/null
allowed "accounts without rights of Regent's too" eventually patch "$other" "$core/pods/c-0" "$image" "$strategic"
