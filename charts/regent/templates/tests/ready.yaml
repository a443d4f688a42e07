{{- /* helm test: the controllers are reached through their Service and say that they are ready. */}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "regent.fullname" . }}-test
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "regent.labels" . | nindent 4 | replace "app.kubernetes.io/component: controller" "app.kubernetes.io/component: test" }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  # Variables of Services (REGENT_WEBHOOK_PORT) would be taken for options.
  enableServiceLinks: false
  securityContext: {{- toYaml .Values.podSecurityContext | nindent 4 }}
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets: {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: ready
      image: {{ include "regent.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command:
        - /regent-controller
        - check
        - --url
        - http://{{ include "regent.fullname" . }}-metrics.{{ .Release.Namespace }}.svc:{{ .Values.metrics.port }}/readyz
      securityContext: {{- toYaml .Values.securityContext | nindent 8 }}
      resources: {{- toYaml .Values.resources | nindent 8 }}
