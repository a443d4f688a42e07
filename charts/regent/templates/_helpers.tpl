{{- define "regent.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 50 | trimSuffix "-" }}
{{- end }}

{{- define "regent.fullname" -}}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride | trunc 50 | trimSuffix "-" }}
{{- else if contains (include "regent.name" .) .Release.Name }}
{{- .Release.Name | trunc 50 | trimSuffix "-" }}
{{- else }}
{{- printf "%s-%s" .Release.Name (include "regent.name" .) | trunc 50 | trimSuffix "-" }}
{{- end }}
{{- end }}

{{- define "regent.selectorLabels" -}}
app.kubernetes.io/name: {{ include "regent.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/component: controller
{{- end }}

{{- define "regent.labels" -}}
{{ include "regent.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/part-of: regent
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "regent.serviceAccount" -}}
{{- if .Values.serviceAccount.create }}
{{- default (include "regent.fullname" .) .Values.serviceAccount.name }}
{{- else }}
{{- required "serviceAccount.name: name the account to use, or set serviceAccount.create" .Values.serviceAccount.name }}
{{- end }}
{{- end }}

{{- define "regent.image" -}}
{{- if .Values.image.digest }}
{{- printf "%s@%s" .Values.image.repository .Values.image.digest }}
{{- else }}
{{- printf "%s:%s" .Values.image.repository (default .Chart.AppVersion .Values.image.tag) }}
{{- end }}
{{- end }}

{{- define "regent.secret" -}}
{{ include "regent.fullname" . }}-controller
{{- end }}

{{- define "regent.webhookService" -}}
{{ include "regent.fullname" . }}-webhook
{{- end }}

{{- /* OpenShift gives each pod a user of its namespace's own range, and refuses any other. */}}
{{- define "regent.assignedUsers" -}}
{{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}true{{ end }}
{{- end }}

{{- /* The pod's security context; on OpenShift without the ids that are this chart's own. */}}
{{- define "regent.podSecurityContext" -}}
{{- $context := deepCopy .Values.podSecurityContext }}
{{- if include "regent.assignedUsers" . }}
{{- range $id := list "runAsUser" "runAsGroup" "fsGroup" }}
{{- if eq (int64 (get $context $id)) 65532 }}{{ $_ := unset $context $id }}{{ end }}
{{- end }}
{{- end }}
{{- toYaml $context }}
{{- end }}

{{- /* Namespaces whose objects come to the webhooks. */}}
{{- define "regent.webhookScope" }}
    {{- if .Values.watchNamespaces }}
    namespaceSelector:
      matchExpressions:
        - { key: kubernetes.io/metadata.name, operator: In, values: {{ .Values.watchNamespaces | toJson }} }
        {{- with .Values.webhook.namespaceSelector.matchExpressions }}{{ toYaml . | nindent 8 }}{{- end }}
      {{- with .Values.webhook.namespaceSelector.matchLabels }}
      matchLabels: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- else }}
    namespaceSelector: {{- toYaml .Values.webhook.namespaceSelector | nindent 6 }}
    {{- end }}
{{- end }}

{{- /* Who answers the API server. */}}
{{- define "regent.webhookClient" }}
    clientConfig:
      # The CA is put in by the controller, or by cert-manager.
      service:
        name: {{ include "regent.webhookService" . }}
        namespace: {{ .Release.Namespace }}
        path: /inject
        port: 443
{{- end }}

{{- /* What the controller may do in the namespaces of databases. It must hold all that it gives to agents. */}}
{{- define "regent.clusterRules" -}}
# Watches its databases, and labels their pods with their role.
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, patch]
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get, list, watch]
# For `inheritedMetadata`.
- apiGroups: [regent.dev]
  resources: [databases]
  verbs: [get]
# The objects of each database. Owner references remove them: nothing is ever deleted here.
- apiGroups: [""]
  resources: [services]
  verbs: [get, list, watch, create, update, patch]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, list, create, patch]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [roles, rolebindings]
  verbs: [get, create, patch]
# Made once with the first passwords; never read, never changed.
- apiGroups: [""]
  resources: [secrets]
  verbs: [create]
# Also given to agents, on their own objects by name.
- apiGroups: [""]
  resources: [configmaps]
  verbs: [get, create, update]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [get, list, watch, create, update]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices/restricted]
  verbs: [create]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create, patch]
{{- end }}

{{- /* CEL that holds if an object has only the fields of its schema, at any depth. Takes a list: the object's path and the schema. */}}
{{- define "regent.hasKnownFields" -}}
{{- $path := first . }}
{{- $fields := (last .).properties -}}
{{ $path }}.all(field, field in {{ keys $fields | sortAlpha | toJson }})
{{- range $name, $field := $fields }}
{{- if and $field.properties (not (get $field "x-kubernetes-preserve-unknown-fields")) }} && (!has({{ $path }}.{{ $name }}) || {{ include "regent.hasKnownFields" (list (printf "%s.%s" $path $name) $field) }})
{{- end }}
{{- end }}
{{- end }}
