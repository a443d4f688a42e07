# Every object that the charts render is accepted by the API server, and every pod by the restricted Pod Security standard.
# shellcheck shell=bash disable=SC2154

# Objects of custom resources are left out: those need other people's CRDs.
builtin() { awk 'BEGIN { RS = "---\n"; ORS = "---\n" } !/apiVersion: (monitoring.coreos.com|cert-manager.io)/'; }
# Without the version helm renders for one of its own.
version=$(kubectl version -o json | jq -r .serverVersion.gitVersion)
rendered() { "$helm" template "$release" "$charts/$1" -n "$databases" --kube-version "$version" "${@:2}"; }
accepted() { rendered "$@" | builtin | kubectl apply --server-side --dry-run=server -n "$databases" -f - ; }
# Pods as their Deployment or StatefulSet would make them, in a namespace that refuses what is not restricted. Volumes of claims
# come from the StatefulSet.
pods() {
  rendered "$@" | builtin | kubectl create --dry-run=client -n "$databases" -o json -f - | jq -s '[.[] | if .kind == "List" then .items[] else . end
    | select(.kind == "Deployment" or .kind == "StatefulSet" or .kind == "Pod")
    | { apiVersion: "v1", kind: "Pod", metadata: { name: "pod-\(.kind | ascii_downcase)", labels: (.spec.template // .).metadata.labels },
        spec: ((.spec.template // .).spec + { volumes: (((.spec.template // .).spec.volumes // []) + [(.spec.volumeClaimTemplates // [])[]
          | { name: .metadata.name, persistentVolumeClaim: { claimName: .metadata.name } }]) }) }] | { apiVersion: "v1", kind: "List", items: . }'
}
restricted() { pods "$@" | kubectl create --dry-run=server -n regent-test-restricted -f - ; }

for variant in "regent" "regent -f $charts/regent/values-ha.yaml" "regent --set webhook.certManager.enabled=true" \
  "regent --set antiAffinity=hard" "regent-database --set engine=mysql" "regent-database --set engine=mariadb" \
  "regent --set databases.enabled=true --set rest.enabled=true --set console.enabled=true" \
  "regent-database --set engine=postgres --set storage.raft.size=1Gi --set repoint.mode=podLabel"; do
  read -ra words <<<"$variant"
  name=${variant//$charts\/regent\//}
  allowed "the API server accepts all of $name" accepted "${words[@]}"
  allowed "its pods are restricted" restricted "${words[@]}"
done
privileged() { pods regent --set securityContext.allowPrivilegeEscalation=true | kubectl create --dry-run=server -n regent-test-restricted -f - ; }
refused "a pod that may gain privileges is refused there" "violates PodSecurity" privileged
