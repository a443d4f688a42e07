{{- $name := include "regent.fullname" . }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "regent.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicaCount }}
  revisionHistoryLimit: 3
  strategy:
    # A new controller answers before an old one goes: the webhook is never without one.
    {{- if .Values.hostNetwork }}
    # Two would want the same ports of a node.
    rollingUpdate: { maxUnavailable: 1, maxSurge: 0 }
    {{- else }}
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
    {{- end }}
  selector:
    matchLabels: {{- include "regent.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "regent.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "regent.serviceAccount" . }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      {{- if .Values.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      securityContext: {{- include "regent.podSecurityContext" . | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      containers:
        - name: controller
          image: {{ include "regent.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/regent-controller]
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: REGENT_IMAGE, value: {{ include "regent.image" . | quote }} }
            - { name: REGENT_IMAGE_PULL_POLICY, value: {{ .Values.image.pullPolicy | quote }} }
            - { name: REGENT_AGENT_RESOURCES, value: {{ .Values.agent.resources | toJson | quote }} }
            - { name: REGENT_SLICE_PORT, value: {{ .Values.agent.endpoint | quote }} }
            {{- if ne (int .Values.agent.proxiesSyncSeconds) 1 }}
            - { name: REGENT_PROXIES_SYNC_SECONDS, value: {{ .Values.agent.proxiesSyncSeconds | quote }} }
            {{- end }}
            {{- if include "regent.assignedUsers" . }}
            - { name: REGENT_ASSIGNED_USERS, value: "true" }
            {{- end }}
            - { name: REGENT_WATCH_NAMESPACES, value: {{ join "," .Values.watchNamespaces | quote }} }
            - { name: REGENT_HTTP_PORT, value: {{ .Values.metrics.port | quote }} }
            - { name: REGENT_LEASE, value: {{ $name | quote }} }
            {{- if .Values.webhook.enabled }}
            - { name: REGENT_WEBHOOK_PORT, value: {{ .Values.webhook.port | quote }} }
            - { name: REGENT_WEBHOOK_SERVICE, value: {{ include "regent.webhookService" . | quote }} }
            {{- if .Values.webhook.certManager.enabled }}
            - { name: REGENT_WEBHOOK_CERT_DIR, value: /var/run/regent/tls }
            {{- else }}
            - { name: REGENT_WEBHOOK_CONFIGURATION, value: {{ $name | quote }} }
            {{- end }}
            {{- end }}
            - { name: REGENT_WEBHOOK_SECRET, value: {{ include "regent.secret" . | quote }} }
            {{- if (.Values.console).enabled }}
            - { name: REGENT_GATEWAY_SECRET, value: {{ $name }}-gateway }
            {{- end }}
            {{- if and (.Values.rest).enabled (not .Values.rest.certificateSecret) }}
            - { name: REGENT_REST_SECRET, value: {{ $name }}-rest }
            - { name: REGENT_REST_HOSTS, value: {{ prepend .Values.rest.hosts (printf "%s-rest.%s.svc" $name .Release.Namespace) | join "," | quote }} }
            {{- end }}
            - { name: REGENT_WATCH_POLICIES, value: {{ .Values.admissionPolicy.enabled | quote }} }
            - { name: REGENT_LOG_FORMAT, value: json }
            - { name: RUST_LOG, value: {{ .Values.logLevel | quote }} }
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{- end }}
          ports:
            - { name: metrics, containerPort: {{ .Values.metrics.port }} }
            {{- if .Values.webhook.enabled }}
            - { name: webhook, containerPort: {{ .Values.webhook.port }} }
            {{- end }}
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 5
          livenessProbe:
            httpGet: { path: /healthz, port: metrics }
            initialDelaySeconds: 10
            periodSeconds: 10
            failureThreshold: 6
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          {{- if and .Values.webhook.enabled .Values.webhook.certManager.enabled }}
          volumeMounts:
            - { name: tls, mountPath: /var/run/regent/tls, readOnly: true }
          {{- end }}
      {{- if and .Values.webhook.enabled .Values.webhook.certManager.enabled }}
      volumes:
        - name: tls
          secret: { secretName: {{ $name }}-webhook, defaultMode: 0440 }
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if .Values.affinity }}
      affinity: {{- toYaml .Values.affinity | nindent 8 }}
      {{- else if eq .Values.antiAffinity "hard" }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "regent.selectorLabels" . | nindent 18 }}
              # Only those of the same release step, or a rolling update would need one node more.
              matchLabelKeys: [pod-template-hash]
      {{- else if eq .Values.antiAffinity "soft" }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "regent.selectorLabels" . | nindent 20 }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- toYaml . | nindent 8 }}
      {{- end }}
