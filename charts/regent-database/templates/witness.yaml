{{- if (.Values.witness).enabled }}
{{- $cluster := include "database.cluster" . }}
{{- if not (has (int .Values.replicas) (list 2 3)) }}
{{- fail "witness.enabled needs replicas: 2, or 3 while a third member replaces the witness" }}
{{- end }}
# A third vote without a database. Regent's webhook fills in the container, and keeps the pod off the members' nodes.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $cluster }}-witness
  namespace: {{ .Release.Namespace }}
  labels: {{- include "database.labels" . | nindent 4 }}
spec:
  replicas: 1
  serviceName: {{ $cluster }}-peers
  # Otherwise one upgrade could restart the witness and a member together, and lose the quorum.
  updateStrategy: { type: OnDelete }
  persistentVolumeClaimRetentionPolicy: {{- toYaml .Values.persistentVolumeClaimRetentionPolicy | nindent 4 }}
  selector:
    matchLabels:
      {{- include "database.selectorLabels" . | nindent 6 }}
      regent.dev/witness: "true"
  template:
    metadata:
      labels:
        {{- include "database.podLabels" . | replace "component: database" "component: witness" | nindent 8 }}
        regent.dev/inject: enabled
        regent.dev/witness: "true"
        sidecar.istio.io/inject: "false"
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{- end }}
      annotations:
        regent.dev/engine: {{ .Values.engine }}
        linkerd.io/inject: disabled
        {{- with .Values.settings }}
        regent.dev/settings: {{ toJson . | quote }}
        {{- end }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{- end }}
    spec:
      schedulingGates: [{ name: regent.dev/inject }]
      serviceAccountName: {{ include "database.account" . }}
      automountServiceAccountToken: false
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $field, $value := merge (pick .Values "imagePullSecrets" "priorityClassName") (pick .Values.witness "nodeSelector" "tolerations") }}
      {{- with $value }}
      {{ $field }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      containers: [{ name: regent-agent, image: auto }]
  volumeClaimTemplates:
    - metadata: { name: regent-raft }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.witness.storageClass | default .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.witness.storage | default "1Gi" }} } }
{{- end }}
