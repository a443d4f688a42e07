{{- if (.Values.databases).enabled }}
{{- $name := printf "%s-databases" (include "regent.fullname" .) }}
{{- $labels := include "regent.labels" . | replace "component: controller" "component: databases" }}
# The kind Database, and who sees to it: a process of its own, because it may make pods and read Secrets. Databases run on without it.
{{ .Files.Get "files/kinds.json" }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
---
{{- range $namespace := .Values.watchNamespaces | default (list "") }}
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ ternary "Role" "ClusterRole" (ne $namespace "") }}
metadata:
  name: {{ $name }}-objects
  {{- with $namespace }}
  namespace: {{ . }}
  {{- end }}
  labels: {{- $labels | nindent 4 }}
rules:
  - apiGroups: [regent.dev]
    resources: [databases]
    verbs: [list, watch]
  - apiGroups: [regent.dev]
    resources: [databases/status, backups/status]
    verbs: [patch]
  # One object for each copy in the store; those of copies that are gone go, too.
  - apiGroups: [regent.dev]
    resources: [backups]
    verbs: [list, watch, create, patch, delete]
  # Owner references remove what is made: no member is ever deleted here.
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch]
  # The objects of spec.proxy are deleted when the field is removed.
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, create, patch, delete]
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [get, create, patch, delete]
  - apiGroups: [""]
    resources: [services]
    verbs: [get, create, patch, delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, create, patch, delete]
  # The application's password comes from the cluster's Secret, and goes into one that applications can use.
  - apiGroups: [""]
    resources: [serviceaccounts, secrets]
    verbs: [get, create, patch]
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get]
  # The Secret of a removed user.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [delete]
  # A new pod template is tried with a dry run. The admission policy refuses a real pod.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, create]
  {{- if not $namespace }}
  # The zone of each member, for the status.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
  {{- end }}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [list, create, patch]
  # A snapshot goes with its Backup: where only who may delete an object may say so, that needs it.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [get, create, update, delete]
  # A copy of each snapshot is verified.
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [get, create]
  # The disposal deadline outlives its Database, and ends when it is removed from the spec.
  - apiGroups: [batch]
    resources: [cronjobs]
    verbs: [list, create, patch, delete]
  # Why a StatefulSet gets no pod, a full quota for one, is told nowhere else.
  - apiGroups: [""]
    resources: [events]
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ ternary "RoleBinding" "ClusterRoleBinding" (ne $namespace "") }}
metadata:
  name: {{ $name }}-objects
  {{- with $namespace }}
  namespace: {{ . }}
  {{- end }}
  labels: {{- $labels | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: {{ ternary "Role" "ClusterRole" (ne $namespace "") }}, name: {{ $name }}-objects }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ $.Release.Namespace }} }
---
{{- end }}
{{- if .Values.databases.snapshotsAcrossNamespaces }}
# A snapshot is brought into another namespace by an object that belongs to none. Whoever may make these reaches every snapshot of the storage.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-snapshots
  labels: {{- $labels | nindent 4 }}
rules:
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents]
    verbs: [get, create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}-snapshots
  labels: {{- $labels | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}-snapshots }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace }} }
---
{{- end }}
# Which replica works. A verb "create" cannot be limited to a name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-lease
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ $name }}]
    verbs: [get, update]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-lease
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-lease }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace }} }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: {{ .Values.databases.replicaCount }}
  revisionHistoryLimit: 3
  selector:
    matchLabels:
      app.kubernetes.io/instance: {{ .Release.Name }}
      app.kubernetes.io/component: databases
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      # Variables of Services (REGENT_WEBHOOK_PORT) would be taken for options.
      enableServiceLinks: false
      securityContext: {{- include "regent.podSecurityContext" . | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: databases
          image: {{ include "regent.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/regent-controller, databases]
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: REGENT_WATCH_NAMESPACES, value: {{ join "," .Values.watchNamespaces | quote }} }
            - { name: REGENT_IMAGE, value: {{ include "regent.image" . | quote }} }
            - { name: REGENT_LEASE, value: {{ $name }} }
            {{- with (.Values.databases).backup }}
            {{- if .store }}
            - { name: REGENT_BACKUP_STORE, value: {{ .store | quote }} }
            - { name: REGENT_BACKUP_SECRET, value: {{ .secret | quote }} }
            - { name: REGENT_BACKUP_KEY_SECRET, value: {{ .keySecret | quote }} }
            {{- end }}
            {{- end }}
            - { name: REGENT_LOG_FORMAT, value: json }
            - { name: RUST_LOG, value: {{ .Values.logLevel | quote }} }
          ports:
            - { name: health, containerPort: 8080 }
          readinessProbe:
            httpGet: { path: /healthz, port: health }
            periodSeconds: 5
          livenessProbe:
            httpGet: { path: /healthz, port: health }
            initialDelaySeconds: 10
            periodSeconds: 10
            failureThreshold: 6
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          resources: {{- toYaml .Values.databases.resources | nindent 12 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app.kubernetes.io/instance: {{ .Release.Name | quote }}, app.kubernetes.io/component: databases }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-metrics
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "regent.labels" . | nindent 4 }}
    regent.dev/metrics: controller
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: databases
  ports:
    - { name: metrics, port: 8080, targetPort: health }
---
# The controller makes the same check. It is no rule of the CRD, whose cost limit would need a maximum length for `keep`.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-disposal
  labels: {{- $labels | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - { apiGroups: [regent.dev], apiVersions: ["*"], operations: [CREATE, UPDATE], resources: [databases] }
  matchConditions:
    - name: has-deadline
      expression: has(object.spec.backup) && has(object.spec.backup.disposeAfter)
  variables:
    - name: days
      expression: int(string(object.spec.backup.disposeAfter).replace('d', ''))
    # The first match counts, so the defaults come last.
    - name: keep
      expression: string(object.spec.backup.?keep.orValue('')) + ' 7d 4w 12m'
  validations:
    - expression: >-
        variables.days > int(variables.keep.find('[0-9]+d').replace('d', '')) &&
        variables.days >= 7 * int(variables.keep.find('[0-9]+w').replace('w', '')) &&
        variables.days >= 30 * int(variables.keep.find('[0-9]+m').replace('m', ''))
      message: >-
        backup.disposeAfter contradicts backup.keep, which is 7d 4w 12m by default: raise the deadline or shorten the retention,
        for example to "7d 4w 3m" for 90d
    - expression: >-
        !has(object.spec.backup.fullEveryDays) ||
        variables.days > int(variables.keep.find('[0-9]+d').replace('d', '')) + object.spec.backup.fullEveryDays
      message: backup.disposeAfter must exceed the days of backup.keep plus fullEveryDays, because incremental backups need their full backup
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-disposal
  labels: {{- $labels | nindent 4 }}
spec:
  policyName: {{ $name }}-disposal
  validationActions: [Deny]
---
# A manifest that is deleted by mistake deletes no database. The exception keeps a namespace from terminating forever.
# The policy outlives the release, as the databases do.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-protected
  labels: {{- $labels | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - { apiGroups: [regent.dev], apiVersions: ["*"], operations: [DELETE], resources: [databases] }
  validations:
    - expression: "!oldObject.spec.protected || has(namespaceObject.metadata.deletionTimestamp)"
      messageExpression: >-
        "this database is protected: kubectl -n " + oldObject.metadata.namespace + " patch database " + oldObject.metadata.name +
        " --type merge -p '{\"spec\":{\"protected\":false}}' lets it go"
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-protected
  labels: {{- $labels | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
spec:
  policyName: {{ $name }}-protected
  validationActions: [Deny]
---
# Each Database of the namespace is a parameter. Errors are ignored, or no namespace could be deleted once the CRD is gone.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-protected-namespace
  labels: {{- $labels | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
spec:
  failurePolicy: Ignore
  paramKind: { apiVersion: regent.dev/v1alpha1, kind: Database }
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [namespaces] }
  validations:
    - expression: "!params.spec.protected || has(oldObject.metadata.deletionTimestamp)"
      messageExpression: >-
        "its database " + params.metadata.name + " is protected: kubectl -n " + oldObject.metadata.name + " patch database " +
        params.metadata.name + " --type merge -p '{\"spec\":{\"protected\":false}}' lets it go"
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-protected-namespace
  labels: {{- $labels | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
spec:
  policyName: {{ $name }}-protected-namespace
  paramRef: { selector: {}, parameterNotFoundAction: Allow }
  validationActions: [Deny]
{{- end }}
