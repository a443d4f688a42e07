{{- if and (.Values.databases).enabled .Values.rbac.create }}
{{- $labels := include "regent.labels" . | replace "component: controller" "component: databases" }}
# What people may do with databases. Whoever makes one says where its pods run; what they run only whoever may make pods, too.
# Whoever may view or edit a namespace by Kubernetes' own roles may do the same with its databases.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: regent-view
  labels:
    {{- $labels | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [regent.dev]
    resources: [databases, backups]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: regent-edit
  labels:
    {{- $labels | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [regent.dev]
    resources: [databases, backups]
    verbs: [get, list, watch, create, update, patch, delete]
  - apiGroups: [regent.dev]
    resources: [databases/scale]
    verbs: [get, update, patch]
---
# And how applications connect, and `kubectl regent`: passwords and ways into pods.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: regent-admin
  labels: {{- $labels | nindent 4 }}
rules:
  - apiGroups: [regent.dev]
    resources: [databases, backups]
    verbs: [get, list, watch, create, update, patch, delete]
  - apiGroups: [regent.dev]
    resources: [databases/scale]
    verbs: [get, update, patch]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list]
  - apiGroups: [""]
    resources: [pods/portforward]
    verbs: [get, create]
{{- end }}
