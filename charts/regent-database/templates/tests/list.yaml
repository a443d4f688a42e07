{{- /* helm test: the members answer, and one of them is primary. */}}
{{- $cluster := include "database.cluster" . }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $cluster }}-test
  namespace: {{ .Release.Namespace }}
  labels:
    app.kubernetes.io/name: {{ .Values.engine }}-test
    app.kubernetes.io/instance: {{ .Release.Name }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext: { runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, seccompProfile: { type: RuntimeDefault } }
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets: {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: list
      image: {{ required "test.image: the image of Regent, for helm test" .Values.test.image }}
      command: [/regentctl, --address, "{{ $cluster }}-peers.{{ .Release.Namespace }}.svc:8008", list, --serving]
      securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
