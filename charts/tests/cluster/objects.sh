# The kinds Database and Backup: the rights of who sees to them, of who serves them by HTTP (none), and of people.
# shellcheck shell=bash disable=SC2154
keeper=system:serviceaccount:$system:$release-databases
kinds=/apis/regent.dev/v1alpha1/namespaces/$databases

# The kinds outlive a release, and would stay in a cluster of yours.
if [ -z "$mine" ]; then
  printf 'SKIPPED: the kinds are tried on a cluster of the tests only\n'
  return 0
fi
allowed "the chart is upgraded with the CRDs and the Database API" chart upgrade "$release" "$charts/regent" --set fullnameOverride="$release" \
  --set databases.enabled=true --set databases.snapshotsAcrossNamespaces=true --set rest.enabled=true
made_by='"labels":{"app.kubernetes.io/managed-by":"regent-databases","regent.dev/cluster":"shop"}'
thing() { printf '{"apiVersion":"%s","kind":"%s","metadata":{"name":"%s",%s}%s}' "$1" "$2" "$3" "$made_by" "${4:-}"; }
applied() { as "$keeper" PATCH "$1?$dry&fieldManager=regent-databases&force=true" "$2" $apply; }
database() { thing regent.dev/v1alpha1 Database "$1" ',"spec":{"engine":"postgres"}'; }
backup() { thing regent.dev/v1alpha1 Backup "$1" ',"spec":{"database":"shop"}'; }
border=',"spec":{"podSelector":{}}'
set=',"spec":{"serviceName":"c","selector":{"matchLabels":{"a":"b"}},"template":{"metadata":{"labels":{"a":"b"}},"spec":{"containers":[{"name":"x","image":"none"}]}}}'
work=',"spec":{"suspend":true,"template":{"spec":{"restartPolicy":"Never","containers":[{"name":"x","image":"none"}]}}}'
hourly=',"spec":{"suspend":true,"schedule":"0 * * * *","jobTemplate":{'${work#,}'}}'
cronjobs=/apis/batch/v1/namespaces/$databases/cronjobs
cuts=/apis/snapshot.storage.k8s.io/v1/namespaces/$databases
password=',"type":"servicebinding.io/postgresql"'
claim=',"spec":{"accessModes":["ReadWriteOnce"],"resources":{"requests":{"storage":"1Gi"}}}'
copy=',"spec":{"accessModes":["ReadWriteOnce"],"dataSource":{"apiGroup":"snapshot.storage.k8s.io","kind":"VolumeSnapshot","name":"noon"},"resources":{"requests":{"storage":"1Gi"}}}'
eventually as admin POST "$kinds/databases" "$(database shop)" >/dev/null
eventually as admin POST "$kinds/backups" "$(backup shop-a)" >/dev/null
as admin POST "$core/persistentvolumeclaims" "$(thing v1 PersistentVolumeClaim data-shop-0 "$claim")" >/dev/null
as admin POST "$core/serviceaccounts" "$(thing v1 ServiceAccount shop)" >/dev/null
as admin POST "$core/secrets" "$(thing v1 Secret shop-app "$password")" >/dev/null
as admin POST "/apis/apps/v1/namespaces/$databases/statefulsets" "$(thing apps/v1 StatefulSet shop "$set")" >/dev/null
as admin POST "/apis/networking.k8s.io/v1/namespaces/$databases/networkpolicies" "$(thing networking.k8s.io/v1 NetworkPolicy shop "$border")" >/dev/null
of_proxy() { thing "$@" | jq -c '.metadata.labels["regent.dev/proxy"] = "shop"'; }

as admin POST "/apis/batch/v1/namespaces/$databases/jobs" "$(thing batch/v1 Job check "$work")" >/dev/null
as admin POST "$cronjobs" "$(thing batch/v1 CronJob dispose "$hourly")" >/dev/null
as admin POST "$cronjobs" "$(thing batch/v1 CronJob yours "$hourly" | jq -c 'del(.metadata.labels)')" >/dev/null
# As the storage's own kind, as far as rights need it.
as admin POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions '{"apiVersion":"apiextensions.k8s.io/v1","kind":"CustomResourceDefinition",
  "metadata":{"name":"volumesnapshots.snapshot.storage.k8s.io","annotations":{"api-approved.kubernetes.io":"unapproved, for tests of rights"}},
  "spec":{"group":"snapshot.storage.k8s.io","scope":"Namespaced","names":{"kind":"VolumeSnapshot","plural":"volumesnapshots","singular":"volumesnapshot"},
  "versions":[{"name":"v1","served":true,"storage":true,"schema":{"openAPIV3Schema":{"type":"object","x-kubernetes-preserve-unknown-fields":true}}}]}}' >/dev/null
eventually as admin POST "$cuts/volumesnapshots" "$(thing snapshot.storage.k8s.io/v1 VolumeSnapshot noon)" >/dev/null

as admin POST /api/v1/nodes "$(thing v1 Node some-node)" >/dev/null
restricted_pod=',"spec":{"serviceAccountName":"shop","securityContext":{"runAsNonRoot":true,"seccompProfile":{"type":"RuntimeDefault"}},
  "containers":[{"name":"x","image":"none","securityContext":{"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]}}}]}'

# of RESOURCE: its path and an object of it, by name.
of() {
  case $1 in
    statefulsets) path=/apis/apps/v1/namespaces/$databases/$1 there=shop; made() { thing apps/v1 StatefulSet "$1" "$set"; } ;;
    networkpolicies) path=/apis/networking.k8s.io/v1/namespaces/$databases/$1 there=shop-proxy; made() { of_proxy networking.k8s.io/v1 NetworkPolicy "$1" "$border"; } ;;
    deployments) path=/apis/apps/v1/namespaces/$databases/$1 there=shop-proxy; made() { of_proxy apps/v1 Deployment "$1" "$set" | jq -c 'del(.spec.serviceName)'; } ;;
    services) path=$core/$1 there=shop-proxy; made() { of_proxy v1 Service "$1" ',"spec":{"selector":{"regent.dev/proxy":"shop"},"ports":[{"port":5432}]}'; } ;;
    poddisruptionbudgets) path=/apis/policy/v1/namespaces/$databases/$1 there=shop-proxy
      made() { of_proxy policy/v1 PodDisruptionBudget "$1" ',"spec":{"selector":{"matchLabels":{"regent.dev/proxy":"shop"}}}'; } ;;
    serviceaccounts) path=$core/$1 there=shop; made() { thing v1 ServiceAccount "$1"; } ;;
    secrets) path=$core/$1 there=shop-app; made() { thing v1 Secret "$1" "$password"; } ;;
    configmaps) path=$core/$1 there=c-regent ;;
    persistentvolumeclaims) path=$core/$1 there=data-shop-0; made() { thing v1 PersistentVolumeClaim "$1" "$copy"; } ;;
    jobs) path=/apis/batch/v1/namespaces/$databases/$1 there=check; made() { thing batch/v1 Job "$1" "$work"; } ;;
    cronjobs) path=$cronjobs there=dispose; made() { thing batch/v1 CronJob "$1" "$hourly"; } ;;
    volumesnapshots) path=$cuts/$1 there=noon; made() { thing snapshot.storage.k8s.io/v1 VolumeSnapshot "$1"; } ;;
    pods) path=$core/$1 there=c-0; made() { thing v1 Pod "$1" "$restricted_pod"; } ;;
    nodes) path=/api/v1/$1 there=some-node ;;
    events) path=$core/$1 ;;
    databases) path=$kinds/$1 there=shop; made() { database "$1"; } ;;
    backups) path=$kinds/$1 there=shop-a; made() { backup "$1"; } ;;
    *) echo "no request is known that needs $1"; return 1 ;;
  esac
}
proxy_resources=(networkpolicies deployments services poddisruptionbudgets)
for resource in "${proxy_resources[@]}"; do
  of "$resource"
  as admin POST "$path" "$(made shop-proxy)" >/dev/null
  as admin POST "$path" "$(made your-proxy | jq -c 'del(.metadata.labels)')" >/dev/null
done
keeper_request() {
  local path there
  of "${1%/status}" || return 1
  case $1/$2 in
    */status/patch) as "$keeper" PATCH "$path/$there/status?$dry" '{"status":{"says":"x"}}' $merge ;;
    persistentvolumeclaims/patch) as "$keeper" PATCH "$path/$there?$dry" '{}' $merge ;;
    persistentvolumeclaims/create | jobs/create | volumesnapshots/create | pods/create) as "$keeper" POST "$path?$dry" "$(made another)" ;;
    */get) as "$keeper" GET "$path/$there" ;;
    */list) as "$keeper" GET "$path?limit=1" ;;
    */watch) as "$keeper" GET "$path?watch=1&timeoutSeconds=1" ;;
    # What is applied and not there is made: that needs both.
    */create) applied "$path/another" "$(made another)" ;;
    */patch) applied "$path/$there" "$(made "$there")" ;;
    */update) as "$keeper" PUT "$path/$there?$dry" "$(as admin GET "$path/$there")" ;;
    */delete) as "$keeper" DELETE "$path/$there?$dry" ;;
    *) echo "no request is known that needs $1/$2"; return 1 ;;
  esac
}
each_verb keeper "/apis/rbac.authorization.k8s.io/v1/clusterroles/$release-databases-objects" keeper_request
leases=/apis/coordination.k8s.io/v1/namespaces/$system/leases
lease() { thing coordination.k8s.io/v1 Lease "$1"; }
as admin POST "$leases" "$(lease "$release-databases")" >/dev/null
as admin POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions "$(as admin GET /apis/apiextensions.k8s.io/v1/customresourcedefinitions/volumesnapshots.snapshot.storage.k8s.io |
  jq -c '{ apiVersion, kind, metadata: { name: "volumesnapshotcontents.snapshot.storage.k8s.io", annotations: .metadata.annotations },
    spec: (.spec + { scope: "Cluster", names: { kind: "VolumeSnapshotContent", plural: "volumesnapshotcontents" } }) }')" >/dev/null
contents=/apis/snapshot.storage.k8s.io/v1/volumesnapshotcontents
content() { thing snapshot.storage.k8s.io/v1 VolumeSnapshotContent "$1" ',"spec":{"deletionPolicy":"Retain","source":{"snapshotHandle":"x"}}'; }
eventually as admin POST "$contents" "$(content noon)" >/dev/null
other_request() {
  case $1/$2 in
    leases/get) as "$keeper" GET "$leases/$release-databases" ;;
    leases/update) as "$keeper" PUT "$leases/$release-databases?$dry" "$(as admin GET "$leases/$release-databases")" ;;
    leases/create) as "$keeper" POST "$leases?$dry" "$(lease another)" ;;
    volumesnapshotcontents/get) as "$keeper" GET "$contents/noon" ;;
    volumesnapshotcontents/create) as "$keeper" POST "$contents?$dry" "$(content another)" ;;
    *) echo "no request is known that needs $1/$2"; return 1 ;;
  esac
}
each_verb keeper "/apis/rbac.authorization.k8s.io/v1/namespaces/$system/roles/$release-databases-lease" other_request
each_verb keeper "/apis/rbac.authorization.k8s.io/v1/clusterroles/$release-databases-snapshots" other_request
for path in "/api/v1/nodes" "/apis/rbac.authorization.k8s.io/v1/clusterroles"; do
  refused "the Database controller may not read $path" forbidden as "$keeper" GET "$path"
done
refused "nor open a shell in a pod" "^no" kubectl auth can-i create pods --subresource=exec -n "$databases" --as "$keeper"
refused "nor delete a database" forbidden as "$keeper" DELETE "$kinds/databases/shop?$dry"
refused "nor a StatefulSet" forbidden as "$keeper" DELETE "/apis/apps/v1/namespaces/$databases/statefulsets/c?$dry"

# What its rights reach.
sets=/apis/apps/v1/namespaces/$databases/statefulsets
stops() { patch "$keeper" "$sets/c" '{"spec":{"replicas":0}}'; }
eventually not stops >/dev/null || true
refused "nor change one of yours" "its own objects only" stops
refused "nor run a pod" "dry.run" as "$keeper" POST "$core/pods" "$(thing v1 Pod real "$restricted_pod")"
refused "nor delete a CronJob of yours" "its own objects only" as "$keeper" DELETE "$cronjobs/yours?$dry"
refused "nor a Secret" "its own objects only" patch "$keeper" "$core/secrets/c-regent" '{"stringData":{"token":"x"}}'
refused "nor make it its own" "its own objects only" patch "$keeper" "$core/secrets/c-regent" '{"metadata":{"labels":{"app.kubernetes.io/managed-by":"regent-databases"}}}'
allowed "it writes the application's password there" patch "$keeper" "$core/secrets/c-regent" '{"stringData":{"application":"x"}}'
allowed "it adds a proxy token" as "$keeper" PATCH "$core/secrets/c-regent" '{"stringData":{"proxy-token":"x"}}' $merge
refused "and replaces none" "its own objects only" patch "$keeper" "$core/secrets/c-regent" '{"stringData":{"proxy-token":"y"}}'
for resource in "${proxy_resources[@]}"; do
  of "$resource"
  refused "it takes over no $resource of yours" "its own objects only" applied "$path/your-proxy" "$(made your-proxy)"
  refused "and deletes none" "its own objects only" as "$keeper" DELETE "$path/your-proxy?$dry"
done
of networkpolicies
refused "nor the members' NetworkPolicy" "of a proxy or of allowedClients only" as "$keeper" DELETE "$path/shop?$dry"
# creates RESOURCE JQ-FILTER
creates() { of "$1" && as "$keeper" POST "$path?$dry" "$(made more | jq -c "$2")"; }
for change in '.selector = { a: "b" }' '.type = "ExternalName" | .externalName = "example.org"' '.externalIPs = ["192.0.2.1"]'; do
  refused "no Service that it creates has $change" "must select proxies" creates services ".spec |= ($change)"
done
precreated() { creates services ".metadata |= (.name = \"$1\" | .labels = { \"app.kubernetes.io/managed-by\": \"regent\", \"regent.dev/cluster\": \"new\" }) | $2"; }
allowed "it creates a cluster's Service as a load balancer" precreated new-primary '.spec |= (del(.selector) | .type = "LoadBalancer")'
refused "but not with a selector" "own objects only" precreated new-primary .
refused "nor under another name" "own objects only" precreated web 'del(.spec.selector)'
refused "its budgets cover no other pods" "must select proxies" creates poddisruptionbudgets '.spec.selector = {}'
refused "it may not create a ServiceAccount token Secret" "for applications and stores only" as "$keeper" POST "$core/secrets?$dry" \
  "$(thing v1 Secret more ',"type":"kubernetes.io/service-account-token"' | jq -c '.metadata.annotations = { "kubernetes.io/service-account.name": "default" }')"
allowed "it copies a repository's credentials" as "$keeper" POST "$core/secrets?$dry" "$(thing v1 Secret more ',"type":"Opaque"')"
refused "it creates volumes only from snapshots" "its own objects only" as "$keeper" POST "$core/persistentvolumeclaims?$dry" "$(thing v1 PersistentVolumeClaim more "$claim")"
allowed "it annotates a volume with its data version" patch "$keeper" "$core/persistentvolumeclaims/data-shop-0" '{"metadata":{"annotations":{"regent.dev/data":"mysql 8.4"}}}'
allowed "and with a user's keys" patch "$keeper" "$core/persistentvolumeclaims/data-shop-0" '{"metadata":{"labels":{"a":"b"}}}'
for own in '"annotations":{"pv.kubernetes.io/bind-completed":"no"}' '"labels":{"regent.dev/cluster":"other"}'; do
  refused "but not with $own" "its own objects only" patch "$keeper" "$core/persistentvolumeclaims/data-shop-0" "{\"metadata\":{$own}}"
done
for reach in '.volumes = [{ name: "x", hostPath: { path: "/" } }]' '.hostPID = true' '.containers[0].securityContext.privileged = true' \
  '.containers[0].securityContext.capabilities.add = ["SYS_ADMIN"]'; do
  refused "no pod that it makes has $reach" "reaches its node" as "$keeper" POST "$sets?$dry" "$(thing apps/v1 StatefulSet more "$set" | jq -c ".spec.template.spec |= ($reach)")"
  refused "nor one of a Deployment" "reaches its node" creates deployments ".spec.template.spec |= ($reach)"
  refused "nor one of a CronJob" "reaches its node" as "$keeper" POST "$cronjobs?$dry" "$(thing batch/v1 CronJob more "$hourly" | jq -c ".spec.jobTemplate.spec.template.spec |= ($reach)")"
  refused "nor one of a Job" "reaches its node" as "$keeper" POST "/apis/batch/v1/namespaces/$databases/jobs?$dry" "$(thing batch/v1 Job more "$work" | jq -c ".spec.template.spec |= ($reach)")"
done

for path in "$kinds/databases" "$core/secrets/c-regent" "$core/configmaps/c-regent"; do
  refused "the Database API may not read $path itself" forbidden as "system:serviceaccount:$system:$release-rest" GET "$path"
done

allowed "the API server accepts all of regent-tenant" accepted regent-tenant --set "namespace=$databases" --set 'edit={group:a,account:ci/deploy}'

bound() {
  as admin POST "$rbac/rolebindings" "$(jq -nc --arg role "$1" '{ apiVersion: "rbac.authorization.k8s.io/v1", kind: "RoleBinding", metadata: { name: $role },
    roleRef: { apiGroup: "rbac.authorization.k8s.io", kind: "ClusterRole", name: $role }, subjects: [{ kind: "User", apiGroup: "rbac.authorization.k8s.io", name: $role }] }')" >/dev/null
}
for role in regent-view regent-edit regent-admin; do bound $role; done
allowed "a viewer lists databases" eventually as regent-view GET "$kinds/databases"
refused "and changes none" forbidden as regent-view DELETE "$kinds/databases/shop?$dry"
allowed "an editor creates them" eventually as regent-edit POST "$kinds/databases?$dry" "$(database more)"
refused "and reads no password" forbidden as regent-edit GET "$core/secrets/c-regent"
allowed "an admin reads connection Secrets" eventually as regent-admin GET "$core/secrets/c-regent"
refused "a namespace with a protected database is not deleted" "is protected: kubectl" eventually as admin DELETE "/api/v1/namespaces/$databases?$dry"
refused "a database that is protected is not deleted" "is protected: kubectl" eventually as admin DELETE "$kinds/databases/shop"

# What a person may lay over the pods, who may make databases and no pods.
asks() { as "$1" POST "$kinds/databases?$dry" "$(thing regent.dev/v1alpha1 Database more ",\"spec\":{\"engine\":\"postgres\",$2}")"; }
eventually not asks regent-edit '"image":"example.org/any"' >/dev/null
for own in '"pod":{"spec":{"hostNetwork":true}}' '"pod":{"spec":{"serviceAccountName":"admin"}}' '"pod":{"spec":{"volumes":[{"name":"x","hostPath":{"path":"/"}}]}}' \
  '"pod":{"metadata":{"labels":{"app":"web"}}}' '"pod":{"metadata":{"annotations":{"regent.dev/backup-secret":"c-regent"}}}' '"pod":{"spec":{"containers":[]}}'; do
  refused "an editor may not set $own" "what the pods of a database run" asks regent-edit "$own"
  allowed "an administrator may set it" asks admin "$own"
done
allowed "an editor sets scheduling fields" asks regent-edit \
  '"pod":{"spec":{"nodeSelector":{"disk":"fast"},"tolerations":[{"operator":"Exists"}]},"metadata":{"annotations":{"regent.dev/settings":"{}"}}}'
for own in archive_command SSL-Passphrase-Command archive_library dynamic_library_path loose_plugin_dir ' plugin_dir' wsrep_notify_cmd; do
  refused "an editor may not set $own" "not on the allow list" asks regent-edit "\"settings\":{\"$own\":\"/tmp/x\"}"
done
refused "nor load a library from a file" "settings.shared_preload_libraries" asks regent-edit '"settings":{"shared_preload_libraries":"/tmp/x"}'
for own in '"log_filename":"postgresql.auto.conf"' '"log_directory":"."' '"general-log-file":"/tmp/x"' '"Loose-Init-Conn":"DROP TABLE t"'; do
  refused "an editor may not set $own" "not on the allow list" asks regent-edit "\"settings\":{$own}"
  allowed "an administrator may set it" asks admin "\"settings\":{$own}"
done
# sets ENGINE SETTINGS
sets() { as regent-edit POST "$kinds/databases?$dry" "$(thing regent.dev/v1alpha1 Database more ",\"spec\":{\"engine\":\"$1\",\"settings\":{$2}}")"; }
for own in 'mysql "mandatory_roles":"app_owner"' 'mysql "Loose-activate-all-roles-on-login":"ON"' 'mysql "mandatory_r":"app_owner"' \
  'mariadb "skip_log_bin_trust_function_creators":"OFF"' 'mariadb "plugin_load_add":"handlersocket"' 'postgres "plperl.on_init":"1"' \
  'postgres "unknown.Pre-Command":"id"'; do
  refused "an editor may not set $own" "not on the allow list" sets "${own%% *}" "${own#* }"
done
allowed "an editor sets fractions, lists and character sets" sets mysql \
  '"long_query_time":"0.5","tls_version":"TLSv1.2,TLSv1.3","init_connect":"SET NAMES utf8mb4","skip-name-resolve":"ON","loose_skip_local_infile":""'
allowed "time zones, and an application's parameters" sets postgres '"TimeZone":"Europe/Berlin","app.tenant":"7"'
allowed "an administrator may set it" asks admin '"settings":{"archive_command":"/bin/true"}'
allowed "an editor sets other parameters, and loads the image's libraries" asks regent-edit '"settings":{"work_mem":"8MB","shared_preload_libraries":"pg_stat_statements,auto_explain"}'
newer='"path":"/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/proxy/properties/newer"'
kubectl patch crd databases.regent.dev --type json -p "[{\"op\":\"add\",$newer,\"value\":{\"type\":\"string\"}}]" >/dev/null
eventually not asks regent-edit '"proxy":{"newer":"x"}' >/dev/null || true
refused "nor a field that precedes its policy" "does not know" asks regent-edit '"proxy":{"newer":"x"}'
kubectl patch crd databases.regent.dev --type json -p "[{\"op\":\"remove\",$newer}]" >/dev/null
refused "an editor may not label the objects" "inheritedMetadata requires" asks regent-edit '"inheritedMetadata":{"labels":{"a":"b"}}'
refused "an editor may not choose the image" "another image" asks regent-edit '"image":"example.org/any"'
refused "nor that of the proxy" "proxy.image requires" asks regent-edit '"proxy":{"image":"example.org/any:1"}'
allowed "an administrator chooses it" asks admin '"proxy":{"image":"example.org/any:1"}'
for field in initScripts firstSchema; do
  refused "an editor may not set $field" "runs programs" asks regent-edit "\"$field\":\"tables\""
  refused "nor add it later" "only at creation" as regent-edit PATCH "$kinds/databases/shop?$dry" "{\"spec\":{\"$field\":\"tables\"}}" $merge
  allowed "an administrator may set it" asks admin "\"$field\":\"tables\""
done
allowed "every editor enables and places proxies" asks regent-edit '"proxy":{"nodeSelector":{"pool":"apps"},"tolerations":[{"operator":"Exists"}]}'
refused "cloning from another namespace needs read access there" "read Databases and Secrets there" asks regent-edit "\"from\":{\"database\":\"shop\",\"namespace\":\"$system\"}"
allowed "an administrator clones across namespaces" asks admin "\"from\":{\"database\":\"shop\",\"namespace\":\"$system\"}"
allowed "an editor clones within the namespace" asks regent-edit '"from":{"database":"shop"}'
refused "from.at is refused with from.store" 'or a snapshot' asks regent-edit '"from":{"store":"s3://b/p/shop","at":"2026-11-21T10:00:00Z"}'
for keep in '' '90d 3m' '13w 3m'; do
  refused "a disposal deadline of 90d contradicts keep: '$keep'" contradicts asks regent-edit "\"backup\":{\"disposeAfter\":\"90d\",\"keep\":\"$keep\"}"
done
allowed "it fits three months" asks regent-edit '"backup":{"disposeAfter":"90d","keep":"3m"}'
refused "and must cover the full backup of an incremental one" "plus fullEveryDays" asks regent-edit '"backup":{"disposeAfter":"90d","keep":"3m","fullEveryDays":83}'
for own in '"backup":{"claim":"data-shop-0"}' '"from":{"store":"file:///backups/a/b","claim":"data-shop-0"}' '"serviceAccount":{"annotations":{"a":"b"}}'; do
  refused "an editor may not set $own" "allowed to update" asks regent-edit "$own"
  allowed "an administrator may" asks admin "$own"
done
kubectl -n "$databases" create role claims --verb=update --resource=pvc --resource-name=old --resource-name=new >/dev/null
kubectl -n "$databases" create rolebinding claims --role=claims --user=regent-edit >/dev/null
allowed "an editor uses the claims that a Role names" eventually asks regent-edit '"backup":{"claim":"new"},"from":{"store":"file:///backups/a/b","claim":"old"}'
allowed "every editor adds a witness and scratch space" asks regent-edit '"members":2,"witness":{},"backup":{"scratch":{"storage":"1Gi"}}'
refused "from takes one source" 'exactly one source' asks regent-edit '"from":{"database":"shop","store":"s3://b/p/shop"}'
refused "an editor may not refer to an unreadable Secret" "allowed to read them" asks regent-edit '"backup":{"store":"s3://b/p","secret":"c-regent"}'
allowed "a reader of the Secret may refer to it" asks regent-admin '"backup":{"store":"s3://b/p","secret":"c-regent"}'
as admin PATCH "$kinds/databases/shop" '{"spec":{"backup":{"claim":"nfs","secret":"c-regent"},"serviceAccount":{"annotations":{"a":"b"}},"settings":{"archive_command":"/bin/true"},"pod":{"spec":{"priorityClassName":"high"}}}}' $merge >/dev/null
allowed "existing restricted fields do not block other changes" as regent-edit PATCH "$kinds/databases/shop?$dry" '{"spec":{"members":5}}' $merge
