{{- $cluster := include "database.cluster" . }}
# Everything else that the cluster needs (Services, EndpointSlices, Secret, agents' Role, PodDisruptionBudget) is made by Regent's
# controller, which also removes it with this StatefulSet.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $cluster }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "database.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  # Made by the controller: headless, and it names pods that are not ready yet.
  serviceName: {{ $cluster }}-peers
  # All at once: after a power cut no member waits for another one's pod.
  podManagementPolicy: Parallel
  revisionHistoryLimit: 3
  updateStrategy: { type: RollingUpdate }
  # A member counts as updated when it has been up for this long, so that it attaches before the next one goes.
  minReadySeconds: 10
  persistentVolumeClaimRetentionPolicy: {{- toYaml .Values.persistentVolumeClaimRetentionPolicy | nindent 4 }}
  selector:
    matchLabels: {{- include "database.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "database.podLabels" . | nindent 8 }}
        regent.dev/inject: enabled
        regent.dev/cluster: {{ $cluster }}
        # A mesh takes the pod's traffic before its proxy runs, and a member could not start.
        sidecar.istio.io/inject: "false"
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{- end }}
      annotations:
        regent.dev/engine: {{ .Values.engine }}
        regent.dev/container: database
        linkerd.io/inject: disabled
        {{- with .Values.entrypoint }}
        regent.dev/entrypoint: {{ toJson . | quote }}
        {{- end }}
        {{- with .Values.settings }}
        regent.dev/settings: {{ toJson . | quote }}
        {{- end }}
        {{- with .Values.serverSettings }}
        regent.dev/server-settings: {{ toJson . | quote }}
        {{- end }}
        {{- if ne .Values.repoint.mode "endpointSlice" }}
        regent.dev/repoint: {{ .Values.repoint.mode }}
        {{- end }}
        {{- with .Values.repoint.endpoint }}
        regent.dev/router-endpoint: {{ eq . "router" | quote }}
        {{- end }}
        {{- with include "database.backups" . }}{{ . | nindent 8 }}{{- end }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{- end }}
    spec:
      # Regent's webhook takes it away. A pod that is made while there is none waits for ever, instead of running without an agent.
      schedulingGates: [{ name: regent.dev/inject }]
      serviceAccountName: {{ include "database.account" . }}
      # The agent gets a token of its own; the database needs none.
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      securityContext:
        {{- /* OpenShift gives the pod a user. */}}
        {{- $own := and .Values.entrypoint (not (.Capabilities.APIVersions.Has "security.openshift.io/v1")) }}
        {{- with .Values.user | default (ternary 999 0 (not (empty $own))) }}
        runAsUser: {{ int64 . }}
        runAsGroup: {{ int64 . }}
        fsGroup: {{ int64 . }}
        {{- end }}
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      containers:
        - name: database
          image: {{ include "database.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          # The image's own variables: Regent reads them when it makes the first database. The password is Regent's.
          env:
            {{- if eq .Values.engine "postgres" }}
            - { name: POSTGRES_USER, value: {{ .Values.application.user | quote }} }
            - { name: POSTGRES_DB, value: {{ .Values.application.database | quote }} }
            {{- else }}
            - { name: {{ upper .Values.engine }}_USER, value: {{ .Values.application.user | quote }} }
            - { name: {{ upper .Values.engine }}_DATABASE, value: {{ .Values.application.database | quote }} }
            {{- end }}
          ports:
            - { name: db, containerPort: {{ include "database.port" . }} }
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: {{ include "database.mount" . }} }
            - { name: tmp, mountPath: /tmp }
            {{- if eq .Values.engine "postgres" }}
            - { name: shm, mountPath: /dev/shm }
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        {{- with (.Values.backup).volume }}
        - name: regent-backup
          {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- with (.Values.backup).scratch }}
        - name: regent-scratch
          {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- if eq .Values.engine "postgres" }}
        # Parallel queries share memory here, and a container has 64 MiB of it. It counts to the container's limit.
        - { name: shm, emptyDir: { medium: Memory } }
        {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if .Values.topologySpread.key }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ .Values.topologySpread.key }}
          whenUnsatisfiable: {{ .Values.topologySpread.whenUnsatisfiable }}
          labelSelector:
            matchLabels: {{- include "database.selectorLabels" . | nindent 14 }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {{- include "database.selectorLabels" . | nindent 10 }}
      spec:
        accessModes: {{- toYaml .Values.storage.accessModes | nindent 10 }}
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.storage.size }} } }
    {{- if .Values.storage.raft.size }}
    - metadata:
        name: regent-raft
        labels: {{- include "database.selectorLabels" . | nindent 10 }}
      spec:
        accessModes: {{- toYaml .Values.storage.accessModes | nindent 10 }}
        {{- with .Values.storage.raft.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.storage.raft.size }} } }
    {{- end }}
