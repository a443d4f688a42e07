{{- with .Values.metrics.serviceMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "regent.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "regent.labels" $ | nindent 4 }}
    {{- with .labels }}{{ toYaml . | nindent 4 }}{{- end }}
spec:
  selector:
    matchLabels:
      {{- include "regent.selectorLabels" $ | nindent 6 }}
      regent.dev/metrics: controller
  endpoints:
    # Figures of a Database name its own namespace.
    - { port: metrics, interval: {{ .interval }}, honorLabels: true }
{{- end }}
{{- end }}
{{- with .Values.metrics.podMonitor }}
{{- if .enabled }}
{{- $monitor := . }}
{{- range $kind := ternary (list "agents" "proxies" "exporters") (list "agents") (($.Values.databases).enabled | default false) }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "regent.fullname" $ }}-{{ $kind }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "regent.labels" $ | nindent 4 }}
    {{- with $monitor.labels }}{{ toYaml . | nindent 4 }}{{- end }}
spec:
  namespaceSelector:
    {{- if $.Values.watchNamespaces }}
    matchNames: {{- toYaml $.Values.watchNamespaces | nindent 6 }}
    {{- else }}
    any: true
    {{- end }}
  {{- if eq $kind "proxies" }}
  selector:
    matchExpressions: [{ key: regent.dev/proxy, operator: Exists }]
  podMetricsEndpoints:
    - { port: status, interval: {{ $monitor.interval }} }
  {{- else if eq $kind "exporters" }}
  selector:
    matchLabels: { regent.dev/inject: enabled, app.kubernetes.io/component: database }
  podMetricsEndpoints:
    - { port: exporter, interval: {{ $monitor.interval }} }
  {{- else }}
  selector:
    matchLabels: { regent.dev/inject: enabled }
  podMetricsEndpoints:
    # By number: the agent is an init container, and some versions of the operator find named ports of ordinary ones only.
    - portNumber: 8008
      path: /metrics
      interval: {{ $monitor.interval }}
      # The agent says itself which cluster and member it is.
      honorLabels: true
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
