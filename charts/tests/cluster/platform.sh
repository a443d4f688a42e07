# The fields for users, network access and sites need the permissions that they would otherwise lend.
# shellcheck shell=bash disable=SC2154
[ -n "${kinds:-}" ] || return 0 # objects.sh has said why it installed none.

for field in '"administrator":true' '"users":[{"name":"blog"}]' '"databases":[{"name":"app"}]' '"tls":{"secret":"a"}' '"site":{}'; do
  refused "an editor does not create a Database with $field" "get secrets" asks regent-edit "$field"
  refused "nor add it" "get secrets" changes regent-edit usual "$field"
  allowed "an admin does" changes regent-admin usual "$field"
done
refused "exposing a Service takes the right to update it" "update services" changes regent-admin usual '"services":{"primary":{"type":"NodePort"}}'
refused "allowing clients takes the right to create policies" "create networkpolicies" changes regent-admin usual '"allowedClients":[{"podSelector":{}}]'
refused "so does allowing scrapers" "create networkpolicies" changes regent-admin usual '"metrics":{"allowedScrapers":[{"podSelector":{}}]}'
exists guarded '"settings":{"log_file_mode":"0600","work_mem":"8MB"}'
refused "an editor does not remove a restricted parameter" "settings.log_file_mode" changes regent-edit guarded '"settings":{"log_file_mode":null}'
allowed "but an ordinary one" changes regent-edit guarded '"settings":{"work_mem":null}'
# warns TEMPLATE
warns() {
  curl -sSi --noproxy '*' -m 60 -X PATCH -H "Content-Type: $merge" "http://$address$kinds/databases/usual?$dry" \
    --data "{\"spec\":{\"services\":{\"members\":{\"type\":\"LoadBalancer\"$1}}}}" | grep -i '^warning:.*whole internet'
}
allowed "a load balancer without source ranges gets a warning" eventually warns ''
allowed "one with them does not" not warns ',"loadBalancerSourceRanges":["10.0.0.0/8"]'
refused "an exporter's image takes the right to create pods" "create pods" changes regent-admin usual '"metrics":{"image":"mine:1"}'
refused "an editor does not promote" "other site" \
  as regent-edit PATCH "$kinds/databases/usual?$dry" '{"metadata":{"annotations":{"regent.dev/promote":"forced"}}}' "$merge"

exists declared '"users":[{"name":"a"},{"name":"b"}],"databases":[{"name":"d","owner":"a"}],"allowedClients":[{"podSelector":{}}],"site":{}'
allowed "an editor changes the other fields" changes regent-edit declared '"metrics":{},"cpuLimit":"2","suspend":true'
allowed "and scales" as regent-edit PATCH "$kinds/databases/declared/scale?$dry" '{"spec":{"replicas":5}}' "$merge"
refused "but not to 0" "members" as regent-edit PATCH "$kinds/databases/declared/scale?$dry" '{"spec":{"replicas":0}}' "$merge"
refused "an owner stays a user" "entry of" changes admin declared '"users":[{"name":"b"}]'
refused "and stays the owner" "cannot change" changes admin declared '"databases":[{"name":"d","owner":"b"}]'
refused "Regent's account cannot be declared" "reserved" changes admin usual '"users":[{"name":"Regent"}]'
refused "the built-in database cannot be dropped" "built-in" changes admin usual '"databases":[{"name":"app","reclaimPolicy":"Delete"}]'
refused "a Database with data does not become a standby" "only at creation" changes admin declared '"site":{"peerSecret":"a","bootstrapAsStandby":true}'
