{{- if (.Values.rest).enabled }}
{{- if not (.Values.databases).enabled }}{{ fail "rest.enabled needs databases.enabled: it serves the kind Database" }}{{ end }}
{{- $name := printf "%s-rest" (include "regent.fullname" .) }}
{{- $labels := include "regent.labels" . | replace "component: controller" "component: rest" }}
{{- $gateway := and (.Values.console).enabled (printf "%s-gateway" (include "regent.fullname" .)) }}
{{- $oidc := and $gateway ((.Values.console).oidc).issuer .Values.console.oidc | default dict }}
# Databases by HTTP. It has no right and no token: callers bring their own, and the API server judges them.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  type: {{ .Values.rest.service.type }}
  selector:
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: rest
  ports:
    - { name: https, port: 443, targetPort: https }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: {{ .Values.rest.replicaCount }}
  revisionHistoryLimit: 3
  selector:
    matchLabels:
      app.kubernetes.io/instance: {{ .Release.Name }}
      app.kubernetes.io/component: rest
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      # Variables of Services (REGENT_REST_PORT) would be taken for options.
      enableServiceLinks: false
      securityContext: {{- include "regent.podSecurityContext" . | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: rest
          image: {{ include "regent.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/regent-controller, rest]
          env:
            - { name: REGENT_REST_CERT_DIR, value: /var/run/regent/tls }
            - { name: REGENT_API_SERVER_CA, value: /var/run/regent/api/ca.crt }
            {{- if $gateway }}
            - { name: REGENT_GATEWAY, value: "{{ $gateway }}:443" }
            - { name: REGENT_GATEWAY_CA, value: /var/run/regent/gateway/ca.crt }
            {{- end }}
            {{- with $oidc }}
            - { name: REGENT_OIDC_ISSUER, value: {{ .issuer | quote }} }
            - { name: REGENT_OIDC_CLIENT_ID, value: {{ required "console.oidc.issuer needs clientId" .clientId | quote }} }
            - { name: REGENT_OIDC_REDIRECT_URL, value: {{ required "console.oidc.issuer needs redirectUrl" .redirectUrl | quote }} }
            - { name: REGENT_OIDC_SCOPES, value: {{ prepend (.scopes | default (list "email" "profile")) "openid" | uniq | join " " | quote }} }
            - { name: REGENT_OIDC_DIR, value: /var/run/regent/oidc }
            {{- end }}
            - { name: REGENT_LOG_FORMAT, value: json }
            - { name: RUST_LOG, value: {{ .Values.logLevel | quote }} }
          ports:
            - { name: https, containerPort: 8443 }
            - { name: health, containerPort: 8080 }
          readinessProbe:
            httpGet: { path: /readyz, port: health }
            periodSeconds: 5
          livenessProbe:
            httpGet: { path: /healthz, port: health }
            periodSeconds: 10
            failureThreshold: 6
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          resources: {{- toYaml .Values.rest.resources | nindent 12 }}
          volumeMounts:
            - { name: tls, mountPath: /var/run/regent/tls, readOnly: true }
            - { name: api, mountPath: /var/run/regent/api, readOnly: true }
            {{- if $gateway }}
            - { name: gateway, mountPath: /var/run/regent/gateway, readOnly: true }
            {{- end }}
            {{- if $oidc.secret }}
            - { name: oidc, mountPath: /var/run/regent/oidc, readOnly: true }
            {{- end }}
      volumes:
        # The CA's key, which may stand beside them, stays where it is.
        - name: tls
          secret:
            secretName: {{ .Values.rest.certificateSecret | default $name }}
            defaultMode: 0440
            items: [{ key: tls.crt, path: tls.crt }, { key: tls.key, path: tls.key }]
        - { name: api, configMap: { name: kube-root-ca.crt } }
        {{- if $gateway }}
        - { name: gateway, secret: { secretName: {{ $gateway }}, items: [{ key: ca.crt, path: ca.crt }] } }
        {{- end }}
        {{- with $oidc.secret }}
        - { name: oidc, secret: { secretName: {{ . | quote }}, defaultMode: 0440 } }
        {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/instance: {{ .Release.Name }}
      app.kubernetes.io/component: rest
  policyTypes: [Ingress]
  ingress:
    - ports:
        - { protocol: TCP, port: https }
      {{- with .Values.rest.from }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
