{{- if (.Values.databases).enabled }}
{{- $name := printf "%s-databases-backups" (include "regent.fullname" .) }}
{{- $labels := include "regent.labels" . | replace "component: controller" "component: databases" }}
{{- $default := ternary .Values.databases.backup dict (not (empty (.Values.databases.backup).store)) }}
# Whoever chooses a backup repository gets the data, and whoever chooses a source runs its code in the pods. So any choice but the
# installation's default needs access to everything that opens the repositories.
#
# The cost limit of an expression allows two authorizer calls, so each Secret has its own validation.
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
    - name: disabled
      expression: "{'store': 'none', 'claim': '', 'secret': '', 'keySecret': ''}"
    - name: installation
      expression: >-
        {'store': {{ $default.store | default "none" | quote }}, 'claim': '',
        'secret': {{ $default.secret | default "" | quote }}, 'keySecret': {{ $default.keySecret | default "" | quote }}}
    - name: root
      expression: >-
        {{ printf "%s/" (regexReplaceAll "/+$" ($default.store | default "none") "") | quote }}
    - name: repository
      expression: >-
        {{- include "regent.repository" "object" | nindent 8 }}
    - name: previous
      expression: >-
        oldObject == null ? variables.disabled :
        {{- include "regent.repository" "oldObject" | nindent 8 }}
    # `from` cannot change, but it inherits from a repository that can.
    - name: source
      expression: >-
        {'store': string(object.spec.?from.?store.orValue('none')).split('?')[0],
        {{- range list "claim" "secret" "keySecret" }}
        '{{ . }}': string(object.spec.?from.?{{ . }}.orValue(variables.repository.store == 'none' ? '' : variables.repository.{{ . }})),
        {{- end }}
        }
    - name: changes
      expression: oldObject == null || variables.repository != variables.previous
    - name: usesDefaults
      expression: >-
        [variables.repository, variables.previous].all(one, one == variables.installation || one == variables.disabled) &&
        ['claim', 'secret', 'keySecret'].all(field, variables.source[field] == variables.repository[field]) &&
        (variables.source.store == 'none' || variables.source.store.startsWith(variables.root + request.namespace + '/'))
    # A pod can mount any Secret and claim of its namespace.
    - name: exempt
      expression: >-
        !variables.changes || variables.usesDefaults ||
        authorizer.group('').resource('pods').namespace(request.namespace).check('create').allowed()
    {{- if $default }}
    # The directories that this request chooses.
    - name: written
      expression: >-
        variables.repository.store in ['none', variables.previous.store, variables.installation.store] ? '' :
        variables.repository.store + (variables.repository.store.endsWith('/') ? '' : '/') + request.namespace + '/' + string(object.metadata.name)
    - name: read
      expression: "oldObject != null || variables.source.store == 'none' ? '' : variables.source.store"
    {{- end }}
  validations:
    {{- range $repository := list "repository" "previous" "source" }}
    {{- range list "secret" "keySecret" }}
    {{- $secret := printf "variables.%s.%s" $repository . }}
    - expression: >-
        variables.exempt || {{ $secret }} == '' ||
        authorizer.group('').resource('secrets').namespace(request.namespace).name({{ $secret }}).check('get').allowed()
      messageExpression: >-
        'choosing a backup repository or source affects its Secrets, so you must be allowed to read them: ' + {{ $secret }}
      reason: Forbidden
    {{- end }}
    {{- end }}
    # The claim could hold another application's data.
    - expression: >-
        variables.exempt || [variables.repository.claim, variables.source.claim].all(name, name == '' ||
        authorizer.group('').resource('persistentvolumeclaims').namespace(request.namespace).name(name).check('update').allowed())
      message: a Database mounts the PersistentVolumeClaims that it names, so you must be allowed to update them
      reason: Forbidden
    - expression: >-
        variables.exempt || [variables.repository, variables.source].all(one, one.secret != '' ||
        one.store in ['none', variables.installation.store] || one.store.startsWith('file://')) ||
        authorizer.group('').resource('serviceaccounts').namespace(request.namespace).name(object.metadata.name).check('update').allowed() ||
        authorizer.group('').resource('secrets').namespace(request.namespace).name(object.metadata.name + '-regent').check('get').allowed()
      message: >-
        a backup repository without a Secret is opened with the pods' cloud identity, so you must be allowed to update the
        ServiceAccount with the Database's name, or to read the Secret NAME-regent
      reason: Forbidden
    {{- if $default }}
    # Directories are compared as text, so each may have only one spelling.
    - expression: >-
        [variables.written, variables.read].all(url, url == '' || url.startsWith('file://') ||
        (url.matches('^(s3|gs|az)://[a-z0-9][-a-z0-9._]*(/[^/]+)*/?$') && !url.matches('/[.][.]?(/|$)')))
      message: >-
        a backup repository needs a canonical URL such as s3://bucket/path, with a lower-case bucket and no empty, . or .. segment
    {{- range list "variables.written" "variables.read" }}
    - expression: >-
        !{{ . }}.startsWith(variables.root) ||
        [{{ . }}.substring(size(variables.root)).split('/')[0]].all(owner, owner == request.namespace ||
        (authorizer.group('regent.dev').resource('databases').namespace(owner).check('get').allowed() &&
        authorizer.group('').resource('secrets').namespace(owner).check('get').allowed()))
      message: >-
        this directory of the default backup repository belongs to another namespace, so you must be allowed to read Databases and
        Secrets there
      reason: Forbidden
    {{- end }}
    {{- end }}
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
