# The right to edit a Database neither redirects its backups nor opens those of another namespace.
# shellcheck shell=bash disable=SC2154
[ -n "${kinds:-}" ] || return 0 # objects.sh has said why it installed none.

changes() { as "$1" PATCH "$kinds/databases/$2?$dry" "{\"spec\":{$3}}" "$merge"; }
exists() { as admin POST "$kinds/databases" "$(thing regent.dev/v1alpha1 Database "$1" ",\"spec\":{\"engine\":\"postgres\",$2}")" >/dev/null; }
# editor USER NAMESPACE ROLE-OPTION…: an editor with one more Role.
editor() {
  kubectl -n "$2" create role "$1" "${@:3}" >/dev/null
  kubectl -n "$2" create rolebinding "$1" --role="$1" --user="$1" >/dev/null
  kubectl -n "$databases" create rolebinding "$1-edits" --clusterrole=regent-edit --user="$1" >/dev/null
}
editor keys-reader "$databases" --verb=get --resource=secrets --resource-name=keys
editor pod-creator "$databases" --verb=create --resource=pods
editor account-owner "$databases" --verb=update --resource=serviceaccounts --resource-name=more
editor two-teams "$system" --verb=get --resource=secrets,databases.regent.dev
kubectl -n "$databases" create rolebinding two-teams --clusterrole=regent-admin --user=two-teams >/dev/null

exists encrypted '"backup":{"store":"s3://own/p","secret":"keys","keySecret":"key"}'
exists usual '"members":3'
exists overlaid '"pod":{"metadata":{"annotations":{"regent.dev/backup-key-secret":"key"}}}'
exists restored '"backup":{"store":"none"},"from":{"store":"s3://own/p/a/shop"}'
exists legacy '"backup":{"store":"s3://all//regent/other"},"from":{"store":"s3://all/regent/other/shop","secret":"a","keySecret":"b"}'

unreadable='allowed to read them'
for change in '{"store":"s3://mine"}' '{"keySecret":null}' '{"secret":null}' '{"keySecret":"keys"}' '{"store":"none"}' null; do
  refused "an editor does not change a repository with $change" "$unreadable" changes regent-edit encrypted "\"backup\":$change"
  refused "nor does one who can read only its credentials" "$unreadable" changes keys-reader encrypted "\"backup\":$change"
  allowed "an admin does" changes regent-admin encrypted "\"backup\":$change"
done
refused "an editor does not remove a key that the pod template names" "what the pods of a database run" changes regent-edit overlaid '"pod":null'
refused "nor choose another directory on a claim" "allowed to" changes regent-edit shop '"backup":{"store":"file:///backups/other"}'
allowed "an editor uses the credentials that a Role names" asks keys-reader '"backup":{"store":"s3://own/p","secret":"keys"}'
refused "an editor does not redirect backups with the pods' identity" "cloud identity" changes regent-edit usual '"backup":{"store":"s3://mine"}'
for own in '"backup":{"store":"s3://mine"},"from":{"database":"encrypted"}' '"from":{"store":"s3://own/p/a/shop"}'; do
  refused "nor create a Database with $own" "cloud identity" asks regent-edit "$own"
  for user in regent-admin account-owner pod-creator; do allowed "$user does" asks "$user" "$own"; done
done

allowed "the chart is upgraded with a default repository" chart upgrade "$release" "$charts/regent" --reuse-values \
  --set databases.backup.store=s3://all/regent/,databases.backup.secret=default,databases.backup.keySecret=default-key
from_store() { asks "$1" "\"from\":{\"store\":\"$2\"}"; }
allowed "an editor restores from the namespace's own directory" \
  eventually from_store regent-edit "s3://all/regent/$databases/gone?at=2026-11-21T10:00:00Z"
allowed "and uses the default repository" asks regent-edit '"from":{"database":"usual"}'
allowed "or none" changes regent-edit usual '"backup":{"store":"none"}'
refused "but takes its Secrets to no other source" "$unreadable" from_store regent-edit s3://mine/a/shop
refused "not in a second step either" "$unreadable" changes regent-edit restored '"backup":null'
refused "leaving the default repository takes its Secrets" "$unreadable" changes keys-reader usual '"backup":{"store":"s3://mine","secret":"keys"}'
for user in regent-admin pod-creator; do
  for namespace in "$system" "$databases-2"; do
    refused "$user does not restore from the directory of $namespace" "another namespace" from_store "$user" "s3://all/regent/$namespace/shop"
  done
  refused "nor write into it" "another namespace" changes "$user" usual "\"backup\":{\"store\":\"s3://all/regent/$system\"}"
done
for alias in s3://all//regent s3://ALL/regent s3://./all/regent s3://all%2Fregent "s3://all/regent/$databases/.." snapshot:0+s3://all/regent; do
  refused "nor spell the repository $alias" "canonical" from_store regent-admin "$alias/$system/shop"
done
allowed "a reader of both namespaces restores across them" from_store two-teams "s3://all/regent/$system/shop"
allowed "a repository beside the default is another one" from_store regent-admin "s3://all/regent-old/$system/shop"
allowed "four Secrets fit the policy's cost limit" asks two-teams \
  "\"backup\":{\"store\":\"s3://all/regent/$system\",\"secret\":\"a\",\"keySecret\":\"b\"},
   \"from\":{\"store\":\"s3://all/regent/$system/shop\",\"secret\":\"c\",\"keySecret\":\"d\"}"
for existing in encrypted usual overlaid restored legacy shop; do
  allowed "an editor resizes $existing and changes its schedule" changes regent-edit "$existing" '"members":5,"backup":{"at":"03:00","keep":"9d"}'
done
allowed "and removes a source" changes regent-edit legacy '"from":null'
allowed "an admin replaces a repository whatever the source was" changes regent-admin legacy '"backup":null'
