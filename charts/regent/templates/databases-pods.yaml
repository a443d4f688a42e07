{{- if (.Values.databases).enabled }}
{{- $secrets := list "" "secrets" "get" }}
{{- $name := printf "%s-databases-pods" (include "regent.fullname" .) }}
{{- $labels := include "regent.labels" . | replace "component: controller" "component: databases" }}
# The pods of a Database are made with the rights of whoever sees to databases. So a person chooses of them what he could have done by
# himself: all, if he may make pods in that namespace; else where they run.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - { apiGroups: [regent.dev], apiVersions: ["*"], operations: [CREATE, UPDATE], resources: [databases] }
  variables:
    - name: free
      expression: authorizer.group('').resource('pods').namespace(request.namespace).check('create').allowed()
    - name: pod
      expression: "has(object.spec.pod) ? object.spec.pod : {}"
    - name: places
      expression: "['nodeSelector', 'tolerations', 'affinity', 'topologySpreadConstraints']"
    - name: oldPod
      expression: "oldObject != null && has(oldObject.spec.pod) ? oldObject.spec.pod : {}"
    - name: scrapers
      expression: object.spec.?metrics.?allowedScrapers.orValue([])
    - name: settings
      expression: object.spec.?settings.orValue({})
    - name: oldSettings
      expression: "oldObject == null ? {} : oldObject.spec.?settings.orValue({})"
    # A removed parameter has the empty value.
    - name: changes
      expression: >-
        (variables.settings.filter(name, variables.settings[?name] != variables.oldSettings[?name]) +
        variables.oldSettings.filter(name, !(name in variables.settings))).map(name,
        {'name': string(name), 'key': name.lowerAscii().replace('-', '_'), 'value': string(variables.settings[?name].orValue(''))})
    # The agent's allow lists, with its rules: see agent/node/src/config/policy/parameters.rs.
    - name: restricted
      expression: >-
        {{- range $engine := list "postgres" "mysql" "mariadb" }}
        {{- $list := $.Files.Get (printf "files/parameters/%s.yaml" $engine) | fromYaml }}
        object.spec.engine == '{{ $engine }}' ? variables.changes.filter(change, !(
        [change.key, change.key.replace('loose_', '', change.key.startsWith('loose_') ? 1 : 0),
        change.key.substring(size(change.key.find('^((loose|skip|disable|enable|maximum)_)*')))].exists(key, key in
        {{ splitList " " $list.ordinary | toJson }})
        {{- range $name, $values := $list.limited }} ||
        change.key in ['{{ $name }}', 'loose_{{ $name }}'] && change.value.matches('^(?:{{ $values }})$')
        {{- end }}
        {{- with $list.custom }} ||
        change.key.matches('^[a-z0-9_]+[.]') && change.value.matches('^(?:{{ . }})$') &&
        !change.key.matches('^(loose_)*({{ replace " " "|" $list.extensions }})[.]|[._]({{ replace " " "|" $list.not_custom }})$')
        {{- end }})).map(change, change.name) :
        {{- end }}
        variables.changes.map(change, change.name)
  validations:
    # Helm upgrades the CRD before this policy, so for a moment a newer release's restricted fields meet the older rules.
    - expression: >-
        {{- $crd := .Files.Get "files/kinds.json" | splitList "\n---\n" | first | fromJson }}
        {{ include "regent.hasKnownFields" (list "object.spec" (first $crd.spec.versions).schema.openAPIV3Schema.properties.spec) }}
        || variables.free
      message: the spec has a field that this release of the chart does not know. Try again when `helm upgrade` has ended
      reason: Forbidden
    # The old value counts too: it may name an encryption key or client authentication rules.
    - expression: >-
        variables.pod == variables.oldPod || [variables.pod, variables.oldPod].all(pod,
        pod.all(part, part in ['metadata', 'spec']) &&
        (!has(pod.metadata) || pod.metadata.all(part, part == 'annotations')) &&
        (!has(pod.metadata) || !has(pod.metadata.annotations) || pod.metadata.annotations.all(key, key == 'regent.dev/settings')) &&
        (!has(pod.spec) || pod.spec.all(part, part in variables.places))) || variables.free
      message: >-
        what the pods of a database run is for those who may make pods in this namespace; everybody may say nodeSelector, tolerations,
        affinity and topologySpreadConstraints, and the annotation regent.dev/settings
      reason: Forbidden
    - expression: >-
        !has(object.spec.image) || (oldObject != null && has(oldObject.spec.image) && object.spec.image == oldObject.spec.image) ||
        {{ range .Values.databases.images }}object.spec.image.startsWith({{ . | squote }}) || {{ end }}variables.free
      message: >-
        another image than the official one is for those who may make pods in this namespace, or for everybody from the places in
        databases.images of Regent's chart
      reason: Forbidden
    - expression: >-
        !object.spec.?proxy.?image.hasValue() || (oldObject != null && object.spec.?proxy.?image == oldObject.spec.?proxy.?image) ||
        variables.free
      message: proxy.image requires permission to create pods in this namespace
      reason: Forbidden
    - expression: >-
        !object.spec.?metrics.?image.hasValue() || (oldObject != null && object.spec.?metrics.?image == oldObject.spec.?metrics.?image) ||
        variables.free
      message: metrics.image requires permission to create pods in this namespace
      reason: Forbidden
    # Each field needs the permission with which the user could do the same without Regent. Secrets give all access to the data.
    {{- range $field, $needs := dict
      "users" $secrets "databases" $secrets "administrator" $secrets "tls" $secrets "site" $secrets
      "services" (list "" "services" "update") "allowedClients" (list "networking.k8s.io" "networkpolicies" "create") }}
    - expression: >-
        (oldObject == null ? !has(object.spec.{{ $field }}) : object.spec.?{{ $field }} == oldObject.spec.?{{ $field }}) ||
        authorizer.group('{{ index $needs 0 }}').resource('{{ index $needs 1 }}').namespace(request.namespace).check('{{ index $needs 2 }}').allowed()
      message: changing {{ $field }} requires permission to {{ index $needs 2 }} {{ index $needs 1 }} in this namespace
      reason: Forbidden
    {{- end }}
    - expression: >-
        oldObject == null || !object.metadata.?annotations[?'regent.dev/promote'].hasValue() ||
        object.metadata.?annotations[?'regent.dev/promote'] == oldObject.metadata.?annotations[?'regent.dev/promote'] ||
        authorizer.group('').resource('secrets').namespace(request.namespace).check('get').allowed()
      message: a promotion stops the writes of the other site, so it requires permission to get secrets in this namespace
      reason: Forbidden
    # Labels let a pod through network policies. Annotations bind a ServiceAccount to a cloud role, and publish a Service or a Secret.
    {{- range $resource, $verb := dict "pods" "create" "serviceaccounts" "update" "services" "update" "secrets" "update" }}
    - expression: >-
        (oldObject == null ? !has(object.spec.inheritedMetadata) : object.spec.?inheritedMetadata == oldObject.spec.?inheritedMetadata) ||
        authorizer.group('').resource('{{ $resource }}').namespace(request.namespace).check('{{ $verb }}').allowed()
      message: changing inheritedMetadata requires permission to {{ $verb }} {{ $resource }} in this namespace
      reason: Forbidden
    {{- end }}
    # The CRD makes both spellings immutable, so only creation is checked.
    - expression: "oldObject != null || !(has(object.spec.initScripts) || has(object.spec.firstSchema)) || variables.free"
      message: initScripts (or firstSchema) runs programs in the database's pods, so it requires permission to create pods in this namespace
      reason: Forbidden
    - expression: size(variables.restricted) == 0 || variables.free
      messageExpression: >-
        'changing settings.' + variables.restricted[0] + ', which is not on the allow list (or is misspelt), requires permission to create pods in this namespace'
      message: changing a parameter that is not on the allow list requires permission to create pods in this namespace
      reason: Forbidden
    - expression: >-
        variables.scrapers == (oldObject == null ? [] : oldObject.spec.?metrics.?allowedScrapers.orValue([])) ||
        authorizer.group('networking.k8s.io').resource('networkpolicies').namespace(request.namespace).check('create').allowed()
      message: changing metrics.allowedScrapers requires permission to create networkpolicies in this namespace
      reason: Forbidden
    - expression: >-
        !has(object.spec.notifications) || variables.free || object.spec.notifications.all(target,
        oldObject != null && has(oldObject.spec.notifications) && target in oldObject.spec.notifications) ||
        authorizer.group('').resource('secrets').namespace(request.namespace).check('get').allowed()
      message: a notification target is a Secret, so you must be allowed to read the namespace's Secrets to add one
      reason: Forbidden
    - expression: >-
        !has(object.spec.serviceAccount) || (oldObject != null && object.spec.?serviceAccount == oldObject.spec.?serviceAccount) ||
        authorizer.group('').resource('serviceaccounts').namespace(request.namespace).name(object.metadata.name).check('update').allowed()
      message: serviceAccount grants a cloud identity, so you must be allowed to update the ServiceAccount with the Database's name
      reason: Forbidden
    # Who begins with a database of another namespace has its data, and the keys of its store.
    - expression: >-
        oldObject != null || !has(object.spec.from) || !has(object.spec.from.namespace) || object.spec.from.namespace == request.namespace ||
        (authorizer.group('regent.dev').resource('databases').namespace(object.spec.from.namespace).check('get').allowed() &&
        authorizer.group('').resource('secrets').namespace(object.spec.from.namespace).check('get').allowed())
      message: from.namespace is for those who may read Databases and Secrets there
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-exposure
  labels: {{- $labels | nindent 4 }}
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - { apiGroups: [regent.dev], apiVersions: ["*"], operations: [CREATE, UPDATE], resources: [databases] }
  validations:
    # An annotation for an internal load balancer proves nothing, because each cloud ignores those of the others.
    {{- range list "primary" "replicas" "proxy" "members" }}
    - expression: >-
        object.spec.?services.?{{ . }}.?type.orValue('') != 'LoadBalancer' ||
        object.spec.services.{{ . }}.?loadBalancerSourceRanges.orValue([]).size() > 0 &&
        !object.spec.services.{{ . }}.loadBalancerSourceRanges.exists(range, range.endsWith('/0'))
      message: services.{{ . }} is a load balancer that may admit the whole internet. List your networks in loadBalancerSourceRanges
    {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-exposure
  labels: {{- $labels | nindent 4 }}
spec:
  policyName: {{ $name }}-exposure
  validationActions: [Warn]
{{- end }}
