# The admission policy on the real API server: who may write which epoch.
# shellcheck shell=bash disable=SC2154,SC2016
slices=/apis/discovery.k8s.io/v1/namespaces/$databases/endpointslices
services=/api/v1/namespaces/$databases/services
label=endpointslice.kubernetes.io/managed-by

slice() {
  jq -n --arg epoch "$1" --arg holder "$2" --arg key "$label" '{ apiVersion: "discovery.k8s.io/v1", kind: "EndpointSlice",
    metadata: { name: "c-primary-v4", labels: { "kubernetes.io/service-name": "c-primary", ($key): "regent.dev", "app.kubernetes.io/managed-by": "regent" },
      annotations: { "regent.dev/epoch": $epoch, "regent.dev/holder": $holder } },
    addressType: "IPv4", endpoints: [{ addresses: ["198.18.0.9"] }], ports: [{ name: "db", port: 5432 }] }'
}
# write USER FILTER [ARGUMENTS OF JQ]: reads the newest version, changes it and writes it, as an agent that does not look would.
write() {
  local user=$1 filter=$2 object
  shift 2
  object=$(as admin GET "$slices/c-primary-v4" | jq "$@" "$filter")
  as "$user" PUT "$slices/c-primary-v4" "$object"
}
to() { write "${3:-admin}" '.metadata.annotations["regent.dev/epoch"] = $e | .metadata.annotations["regent.dev/holder"] = $h' --arg e "$1" --arg h "$2"; }
reset_to() {
  write "$1" '.metadata.annotations += { "regent.dev/reset-from": $from, "regent.dev/epoch": $e, "regent.dev/holder": $h } | .endpoints = $list' \
    --arg from "$2" --arg e "$3" --arg h "$4" --argjson list "$5"
}
drop_label() { write admin 'del(.metadata.labels[$name])' --arg name "$1"; }

as admin POST "$slices" "$(slice 9 c-0)" >/dev/null
# The policy is in force when a step back is refused; before, the first writes would prove nothing.
for _ in $(seq 100); do
  if ! to 8 c-0 >/dev/null 2>&1; then break; fi
  as admin DELETE "$slices/c-primary-v4" >/dev/null; as admin POST "$slices" "$(slice 9 c-0)" >/dev/null; sleep 0.2
done
refused "an older epoch is refused" "epoch 8 of .c-0. comes after epoch 9" to 8 c-0
refused "another holder of the same epoch is refused" "one holder" to 9 c-1
allowed "the same epoch and holder are allowed" to 9 c-0
allowed "epochs are numbers: 10 comes after 9" to 10 c-1
refused "epochs are numbers: 9 does not come after 10" "epoch 9 of .c-0. comes after epoch 10" to 9 c-0
refused "an epoch that is no number is refused" "must be there and be a number" to newest c-1
refused "a negative epoch is refused" "must be there and be a number" to -1 c-1
refused "an epoch with a leading zero is refused" "must be there and be a number" to 011 c-1
refused "an epoch that overflows is refused" "must be there and be a number" to 99999999999999999999 c-1
refused "the epoch cannot be taken away" "must be there and be a number" write admin 'del(.metadata.annotations["regent.dev/epoch"])'
refused "nor all annotations" "must be there and be a number" write admin 'del(.metadata.annotations)'
refused "nor the holder within an epoch" "one holder" write admin 'del(.metadata.annotations["regent.dev/holder"])'
refused "the label by which the policy selects cannot be taken away" "labels .* must stay" drop_label "$label"
refused "nor changed" "labels .* must stay" write admin '.metadata.labels[$name] = "me"' --arg name "$label"
refused "nor the label that agents look for" "labels .* must stay" drop_label app.kubernetes.io/managed-by
refused "nor the Service's name" "labels .* must stay" drop_label kubernetes.io/service-name
refused "nor all labels together with a newer epoch" "labels .* must stay" write admin 'del(.metadata.labels) | .metadata.annotations["regent.dev/epoch"] = "11"'
refused "a patch is judged like a replacement" "comes after epoch 10" as admin PATCH "$slices/c-primary-v4" \
  '{"metadata":{"annotations":{"regent.dev/epoch":"3"}}}' application/merge-patch+json
refused "server-side apply too" "comes after epoch 10" as admin PATCH "$slices/c-primary-v4?fieldManager=x&force=true" "$(slice 3 c-0)" application/apply-patch+yaml
allowed "a janitor may empty it at the same epoch and holder" write "$controller" '.endpoints = []'
allowed "the holder may write itself again" write admin '.endpoints = [{ "addresses": ["198.18.0.10"] }]'
stale=$(as admin GET "$slices/c-primary-v4" | jq '.metadata.annotations["regent.dev/epoch"] = "12"')
allowed "a newer epoch is allowed" to 11 c-0
refused "a newer epoch over an old resourceVersion is a conflict" "object has been modified" as admin PUT "$slices/c-primary-v4" "$stale"

refused "even the controller may not lower it in passing" "comes after epoch 11" write "$controller" '.metadata.annotations["regent.dev/epoch"] = "1"'
refused "nor with a wrong confirmation" "comes after epoch 11" reset_to "$controller" 10 0 "" '[]'
refused "nor while the slice has an endpoint" "comes after epoch 11|put none in" reset_to "$controller" 11 0 "" '[{ "addresses": ["198.18.0.9"] }]'
refused "nor for a holder" "comes after epoch 11" reset_to "$controller" 11 0 c-1 '[]'
refused "nobody else may break the glass" "comes after epoch 11" reset_to admin 11 0 "" '[]'
allowed "the controller's account may, with all of it in one write" reset_to "$controller" 11 0 "" '[]'
allowed "and the cluster goes on from there" to 12 c-1

foreign=$(slice 5 x | jq '.metadata.name = "other" | .metadata.labels = { "kubernetes.io/service-name": "other", "app.kubernetes.io/managed-by": "regent" }')
as admin POST "$slices" "$foreign" >/dev/null
allowed "slices that Kubernetes makes of Regent's Services are not judged" as admin PUT "$slices/other" "$(jq 'del(.metadata.annotations)' <<<"$foreign")"

service() { jq -n --argjson notes "$1" '{ apiVersion: "v1", kind: "Service", metadata: { name: "c-primary", labels: { "app.kubernetes.io/managed-by": "regent" }, annotations: $notes }, spec: { ports: [{ port: 5432 }] } }'; }
change() { as admin PATCH "$services/c-primary" "$1" application/merge-patch+json; }
as admin POST "$services" "$(service '{}')" >/dev/null
allowed "a Service of Regent's without an epoch may change" change '{"metadata":{"annotations":{"regent.dev/last-epoch":"3"}}}'
allowed "it gets its first epoch" change '{"metadata":{"annotations":{"regent.dev/epoch":"3","regent.dev/holder":"c-0"}},"spec":{"selector":{"statefulset.kubernetes.io/pod-name":"c-0"}}}'
allowed "and a newer one" change '{"metadata":{"annotations":{"regent.dev/epoch":"4","regent.dev/holder":"c-1"}}}'
refused "not an older one" "comes after epoch 4" change '{"metadata":{"annotations":{"regent.dev/epoch":"3","regent.dev/holder":"c-0"}}}'
refused "nor another holder" "one holder" change '{"metadata":{"annotations":{"regent.dev/holder":"c-0"}}}'
refused "nor none" "must be there and be a number" change '{"metadata":{"annotations":{"regent.dev/epoch":null}}}'
refused "nor without its label" "labels .* must stay" change '{"metadata":{"labels":{"app.kubernetes.io/managed-by":null}}}'
