{{- if and (.Values.databases).enabled .Values.admissionPolicy.enabled }}
{{- $account := printf "%s-databases" (include "regent.fullname" .) }}
{{- $name := printf "%s-objects" $account }}
{{- $labels := include "regent.labels" . | replace "component: controller" "component: databases" }}
# Who sees to databases writes its own objects. Of others it writes the application's password in a cluster's Secret and the size of a member's
# volume, it makes volumes out of snapshots alone, and nothing that it runs reaches a node.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [serviceaccounts, persistentvolumeclaims, pods] }
      - { apiGroups: [apps], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [statefulsets] }
      - { apiGroups: [batch], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [jobs] }
      - { apiGroups: [batch], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [cronjobs] }
      - { apiGroups: [networking.k8s.io], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [networkpolicies] }
      - { apiGroups: [apps], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [deployments] }
      - { apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [services, secrets] }
      - { apiGroups: [policy], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [poddisruptionbudgets] }
  matchConditions:
    - name: sees-to-databases
      expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:{{ $account }}'
  variables:
    - name: kind
      expression: request.resource.resource
    - name: marks
      expression: >-
        oldObject != null && object != null && object.metadata.?labels == oldObject.metadata.?labels &&
        object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences && object.metadata.?finalizers == oldObject.metadata.?finalizers
    # A standby takes the passwords of the other site. The controller may also add a proxy token, but not replace one.
    - name: password
      expression: >-
        variables.kind == 'secrets' && variables.marks && object.metadata.name.endsWith('-regent') && object.type == oldObject.type &&
        object.?data.orValue({}).all(key, key in ['application', 'admin', 'replication'] || (key == 'proxy-token' && !(key in oldObject.?data.orValue({}))) ||
        (has(oldObject.data) && key in oldObject.data && object.data[key] == oldObject.data[key])) &&
        oldObject.?data.orValue({}).all(key, has(object.data) && key in object.data)
    # Kubernetes lets only the size of its spec change. Labels and annotations may too, except those that select or bind a volume.
    - name: size
      expression: >-
        variables.kind == 'persistentvolumeclaims' && oldObject != null && 'regent.dev/cluster' in object.metadata.?labels.orValue({}) &&
        object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences && object.metadata.?finalizers == oldObject.metadata.?finalizers &&
        [[object.metadata.labels, oldObject.metadata.?labels.orValue({})],
        [object.metadata.?annotations.orValue({}), oldObject.metadata.?annotations.orValue({})]].all(pair, pair.all(side, side.all(key,
        pair[0][?key] == pair[1][?key] || key in ['regent.dev/data', 'app.kubernetes.io/part-of', 'app.kubernetes.io/version'] ||
        !key.matches('^([^/]*[.])?(k8s[.]io|kubernetes[.]io|regent[.]dev)/') && !(key in pair[1] &&
        key in ['argocd.argoproj.io/sync-options', 'argocd.argoproj.io/compare-options', 'kustomize.toolkit.fluxcd.io/prune']))))
    # The first member of a database that begins with a snapshot.
    - name: begins
      expression: >-
        variables.kind == 'persistentvolumeclaims' && oldObject == null && object.spec.?dataSource.?kind.orValue('') == 'VolumeSnapshot'
    # A Service template changes how a cluster's Service is reached, but not where it leads.
    - name: template
      expression: >-
        variables.kind == 'services' && variables.marks && object.metadata.?labels[?'app.kubernetes.io/managed-by'] == optional.of('regent') &&
        object.spec.?selector == oldObject.spec.?selector && object.spec.ports.map(one, one.targetPort) == oldObject.spec.ports.map(one, one.targetPort)
    # It may create a cluster's Service with its template, and leaves the selector to the cluster's controller.
    - name: precreated
      expression: >-
        variables.kind == 'services' && oldObject == null && !has(object.spec.selector) &&
        object.metadata.?labels[?'app.kubernetes.io/managed-by'] == optional.of('regent') &&
        ['-primary', '-replicas'].exists(suffix, object.metadata.name == object.metadata.labels[?'regent.dev/cluster'].orValue('') + suffix)
    - name: privileged
      expression: >-
        has(namespaceObject.metadata.labels) && 'pod-security.kubernetes.io/enforce' in namespaceObject.metadata.labels &&
        namespaceObject.metadata.labels['pod-security.kubernetes.io/enforce'] == 'privileged'
  validations:
    - expression: variables.kind != 'pods' || request.dryRun
      message: the Database controller may create a pod only as a dry run
      reason: Forbidden
    - expression: >-
        variables.kind == 'pods' || variables.template || variables.precreated || variables.password || variables.size || variables.begins || (variables.kind != 'persistentvolumeclaims' && [object, oldObject].all(one, one == null ||
        (has(one.metadata.labels) && 'app.kubernetes.io/managed-by' in one.metadata.labels &&
        one.metadata.labels['app.kubernetes.io/managed-by'] == 'regent-databases')))
      message: who sees to databases may write its own objects only, the application's password and the size of a member's volume
      reason: Forbidden
    - expression: >-
        variables.kind != 'networkpolicies' || object != null ||
        ['regent.dev/proxy', 'regent.dev/database'].exists(label, label in oldObject.metadata.?labels.orValue({}))
      message: the Database controller may delete the NetworkPolicy of a proxy or of allowedClients only
      reason: Forbidden
    - expression: >-
        variables.kind != 'services' || object == null ||
        ((variables.template || variables.precreated || ['regent.dev/proxy', 'regent.dev/cluster'].exists(label, label in object.spec.?selector.orValue({}))) &&
        (oldObject == null ? object.spec.type != 'ExternalName' && size(object.spec.?externalIPs.orValue([])) == 0
        : object.spec.?externalName == oldObject.spec.?externalName &&
        object.spec.?externalIPs == oldObject.spec.?externalIPs))
      message: a Service of the Database controller must select proxies or members, and lead to no other address
      reason: Forbidden
    - expression: >-
        variables.kind != 'poddisruptionbudgets' || object == null || 'regent.dev/proxy' in object.spec.?selector.?matchLabels.orValue({})
      message: a PodDisruptionBudget of the Database controller must select proxies
      reason: Forbidden
    # Another type has Kubernetes put an account's token into it.
    - expression: >-
        variables.kind != 'secrets' || object == null || variables.password || object.type.startsWith('servicebinding.io/') || object.type == 'Opaque'
      message: who sees to databases may make Secrets for applications and stores only
      reason: Forbidden
    - expression: >-
        !(variables.kind in ['statefulsets', 'deployments', 'jobs', 'cronjobs']) || object == null || variables.privileged ||
        [variables.kind == 'cronjobs' ? object.spec.jobTemplate.spec.template.spec : object.spec.template.spec].all(pod, !pod.?hostPID.orValue(false) &&
        !pod.?hostIPC.orValue(false) && !pod.?hostNetwork.orValue(false) && pod.?volumes.orValue([]).all(volume, !has(volume.hostPath)) &&
        (pod.containers + pod.?initContainers.orValue([])).all(one, !one.?securityContext.?privileged.orValue(false) &&
        one.?securityContext.?capabilities.?add.orValue([]).all(right, right in ['CHOWN', 'DAC_OVERRIDE', 'FOWNER', 'FSETID', 'IPC_LOCK', 'KILL',
        'NET_BIND_SERVICE', 'SETGID', 'SETUID', 'SYS_NICE'])))
      message: >-
        no pod of a Database reaches its node, unless the namespace has the label pod-security.kubernetes.io/enforce: privileged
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
{{- end }}
