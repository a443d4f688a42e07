#!/usr/bin/env bash
# The charts without a cluster: helm lint, snapshots of what they render, values that must be refused.
#
#   charts/tests/render.sh [--update]     --update writes the snapshots anew: look at the difference before you commit it
set -euo pipefail
. "$(dirname "$0")/library.sh"
update=''
[ "${1:-}" != --update ] || update=1
find_helm
# The newest Kubernetes that the tests run on, and the oldest that the charts accept.
kubernetes=1.36.3
oldest=1.30.0

render() { "$helm" template "$1" "$charts/$2" --namespace "$3" --kube-version "$kubernetes" "${@:4}"; }

# The CRD schemas, the alerts and the dashboard are copied from charts/regent/files and have their own tests. Only their headers stay.
without_copied_files() {
  awk '/^---$/ { copied = 0; skipping = 0 }
       /^kind: PrometheusRule$|^# Source: .*dashboard/ { copied = 1 }
       !skipping
       /^[{]$/ || copied && /^(spec|data):/ { skipping = 1 }'
}

# [base=NAME] snapshot NAME CHART ARGUMENTS…: with a base, the snapshot is the difference from that earlier rendering.
snapshot() {
  local name=$1 chart=$2 release=regent namespace=regent-system text file=$tests/snapshots/$1.yaml
  shift 2
  [ "$chart" != regent-database ] || { release=shop; namespace=shop; }
  text=$(render "$release" "$chart" "$namespace" "$@" 2>&1) || { miss "$name renders" "$text"; return; }
  text=$(without_copied_files <<<"$text" | tee "$workspace/$name.yaml")
  if [ -n "${base:-}" ]; then
    file=${file%.yaml}.diff
    # Line numbers would change with every edit of the base.
    text=$({ diff -U1 "$workspace/$base.yaml" "$workspace/$name.yaml" || [ $? = 1 ]; } | sed '1,2d; s/^@@.*/@@/')
  fi
  [ -z "$update" ] || printf '%s\n' "$text" >"$file"
  allowed "$name matches its snapshot" diff -u "$file" <(printf '%s\n' "$text")
}

for chart in regent regent-database regent-tenant; do allowed "helm lint finds nothing in $chart" "$helm" lint --strict --quiet "$charts/$chart"; done
allowed "helm lint finds nothing in regent with the values for production" "$helm" lint --strict --quiet "$charts/regent" -f "$charts/regent/values-ha.yaml"

snapshot regent regent
base=regent snapshot regent-ha regent -f "$charts/regent/values-ha.yaml"
base=regent snapshot regent-namespaces regent --set 'watchNamespaces={shop,pay}' --set webhook.namespaceSelector.matchLabels.team=a
base=regent snapshot regent-cert-manager regent --set webhook.certManager.enabled=true
base=regent snapshot regent-rest regent --set databases.enabled=true --set databases.snapshotsAcrossNamespaces=true --set rest.enabled=true --set 'rest.hosts={db.example.org}' \
  --set console.enabled=true --set-json 'console.oidc={"issuer":"https://id.example.org","clientId":"regent","redirectUrl":"https://db.example.org/","secret":"oidc"}'
base=regent-rest snapshot regent-databases regent --set databases.enabled=true --set 'watchNamespaces={shop}' --set databases.backup.store=s3://all/regent --set databases.backup.secret=backups
snapshot tenant regent-tenant --set 'edit={group:team-a,account:ci/deploy}' --set 'admin={user:anna}'
base=regent snapshot regent-openshift regent --api-versions security.openshift.io/v1 --set agent.proxiesSyncSeconds=10
snapshot regent-least regent --set webhook.enabled=false --set admissionPolicy.enabled=false --set networkPolicy.enabled=false \
  --set pdb.enabled=false --set rbac.create=false --set serviceAccount.create=false --set serviceAccount.name=mine --set antiAffinity=none
snapshot database-mysql regent-database --set engine=mysql
for engine in mariadb postgres; do base=database-mysql snapshot "database-$engine" regent-database --set engine=$engine; done
snapshot database-witness regent-database --set replicas=2,witness.enabled=true,witness.nodeSelector.size=small --show-only templates/witness.yaml
base=database-mysql snapshot database-everything regent-database --set engine=mysql --set replicas=5 --set settings.durability=strict --set-string serverSettings.max_connections=300 \
  --set repoint.mode=serviceSelector --set storage.raft.size=1Gi --set storage.className=fast --set user=1001 \
  --set image.repository=registry.example/percona --set image.tag=8.4 --set 'entrypoint={/usr/sbin/mysqld}' \
  --set backup.store=file:///backups --set backup.volume.nfs.server=nas --set backup.volume.nfs.path=/b --set 'backup.at=02:30 Europe/Berlin' \
  --set backup.fullEveryDays=7,backup.method=copy,backup.threads=4,backup.maxRateMB=100,backup.replayCacheMB=1024,backup.cpu=4 \
  --set 'from.url=s3://old/shop?at=2026-11-21T10:00:00Z' --set from.secret=old-keys \
  --set topologySpread.whenUnsatisfiable=DoNotSchedule --set networkPolicy.clients[0].podSelector.matchLabels.app=web

# `helm upgrade --reuse-values` renders the new templates with the old defaults, so every newer key is missing.
for chart in regent regent-database; do
  cp -r "$charts/$chart" "$workspace/$chart"
  cp "$tests/released/$chart.yaml" "$workspace/$chart/values.yaml"
  allowed "$chart renders with the values of the first release" "$helm" template r "$workspace/$chart" --kube-version "$kubernetes"
done

# ids SENTENCE IDS ARGUMENTS…: all users and groups that regent-database names with an entrypoint, in one line.
ids() {
  local text found
  if ! text=$(render shop regent-database shop --set 'entrypoint={/usr/sbin/mysqld}' --set engine=mysql "${@:3}" 2>&1); then
    miss "$1" "$text"
    return
  fi
  found=$(awk '$1 ~ /^(runAsUser|runAsGroup|fsGroup):$/ { printf "%s%s", blank, $2; blank = " " }' <<<"$text")
  if [ "$found" = "$2" ]; then pass "$1"; else miss "$1" "its ids are '$found', not '$2'"; fi
}
ids "a database with an entrypoint runs as the official images' user" '999 999 999'
ids "on OpenShift it leaves its user to the namespace" '' --api-versions security.openshift.io/v1
ids "on OpenShift it keeps a user that was named" '1001 1001 1001' --api-versions security.openshift.io/v1 --set user=1001

# says VERSION PATTERN: the notes of an installation on that Kubernetes. Helm shows them only where it installs: here they are a template.
cp -r "$charts/regent" "$workspace/noted"
mv "$workspace/noted/templates/NOTES.txt" "$workspace/noted/notes.txt"
printf 'notes: |-\n{{ tpl (.Files.Get "notes.txt") . | indent 2 }}\n' >"$workspace/noted/templates/notes.yaml"
says() {
  local notes
  notes=$("$helm" template regent "$workspace/noted" --kube-version "$1" --show-only templates/notes.yaml 2>&1)
  if [[ $notes =~ $2 ]]; then pass "the notes on $1 say: $2"; else miss "the notes on $1 say: $2" "$notes"; fi
}
says v1.35.3-gke.100 'upgrade to 1.35.4'
says v1.31.0 'upgrade to 1.30.5, 1.31.1'
says v1.31.9 '/regent restart'

# wrong CHART PATTERN ARGUMENTS…: refused by the schema or by the template, with words that name the value.
wrong() { refused "$1 refuses ${*:3}" "$2" render r "$1" default "${@:3}"; }
wrong regent "additional properties 'replicas' not allowed" --set replicas=3
wrong regent "additional properties 'failPolicy' not allowed" --set webhook.failPolicy=Ignore
wrong regent "/replicaCount.*minimum" --set replicaCount=0
wrong regent "/webhook/timeoutSeconds.*maximum" --set webhook.timeoutSeconds=60
wrong regent "/webhook/failurePolicy.*must be one of" --set webhook.failurePolicy=fail
wrong regent "/antiAffinity.*must be one of" --set antiAffinity=strong
wrong regent "/agent/endpoint.*must be one of" --set agent.endpoint=service
wrong regent "/agent/proxiesSyncSeconds.*minimum" --set agent.proxiesSyncSeconds=0
wrong regent "/watchNamespaces/0.*pattern" --set 'watchNamespaces={Shop}'
wrong regent "console.enabled needs rest.enabled" --set console.enabled=true
wrong regent "rest.enabled needs databases.enabled" --set rest.enabled=true
wrong regent "/databases/backup/store.*pattern" --set databases.backup.store=backups
wrong regent-tenant "/edit/0.*pattern" --set 'edit={team-a}'
wrong regent-tenant "/quota/storage.*pattern" --set quota.storage=much
wrong regent "/image/digest.*pattern" --set image.digest=latest
wrong regent "serviceAccount.name: name the account" --set serviceAccount.create=false
wrong regent-database "/engine.*must be one of" --set engine=oracle
wrong regent-database "/replicas.*minimum" --set replicas=0
wrong regent-database "/replicas.*want integer" --set-string replicas=3
wrong regent-database "/application/user.*pattern" --set 'application.user=a;b'
wrong regent-database "/storage/size.*pattern" --set storage.size=big
wrong regent-database "/repoint/mode.*must be one of" --set repoint.mode=dns
wrong regent-database "/terminationGracePeriodSeconds.*minimum" --set terminationGracePeriodSeconds=5
wrong regent-database "/serverSettings/max_connections.*want string" --set serverSettings.max_connections=300
wrong regent-database "/backup/store.*pattern" --set backup.store=s4://b
wrong regent-database "/backup/keep.*pattern" --set backup.keep=week
wrong regent-database "witness.enabled needs replicas: 2" --set witness.enabled=true,replicas=1
wrong regent-database "/from/url.*pattern" --set from.url=shop
wrong regent-database "additional properties 'password' not allowed" --set application.password=secret
wrong regent-database "/fullnameOverride.*pattern" --set fullnameOverride=a-name-that-is-longer-than-forty-characters

allowed "Kubernetes $oldest is accepted" "$helm" template r "$charts/regent" --kube-version "$oldest"
allowed "a vendor's version is accepted" "$helm" template r "$charts/regent" --kube-version v1.33.4-gke.1134000
refused "an older Kubernetes is refused" "requires kubeVersion" "$helm" template r "$charts/regent" --kube-version 1.29.9

summary
