{{- if .Values.webhook.enabled }}
{{- $name := include "regent.fullname" . }}
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: {{ $name }}
  labels: {{- include "regent.labels" . | nindent 4 }}
  annotations:
    # AKS writes the namespaces of every webhook anew, and helm would find them changed by somebody else.
    admissions.enforcer/disabled: "true"
    {{- if .Values.webhook.certManager.enabled }}
    cert-manager.io/inject-ca-from: {{ .Release.Namespace }}/{{ $name }}-webhook
    {{- end }}
webhooks:
  - name: inject.regent.dev
    admissionReviewVersions: [v1]
    # A refusal is told by an Event, but not that of a dry run.
    sideEffects: NoneOnDryRun
    # Failing hurts nobody who did not ask: only pods that carry the label come here.
    failurePolicy: {{ .Values.webhook.failurePolicy }}
    timeoutSeconds: {{ .Values.webhook.timeoutSeconds }}
    # Other webhooks may add containers afterwards; the patch is the same the second time.
    reinvocationPolicy: IfNeeded
    matchPolicy: Equivalent
    objectSelector:
      matchLabels: { regent.dev/inject: enabled }
    {{- include "regent.webhookScope" . }}
    rules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [pods]
        scope: Namespaced
    {{- include "regent.webhookClient" . }}
  # A template whose pods would be refused is refused itself: Kubernetes ends a running pod first, and would not get the next one.
  # A new StatefulSet has none to lose, and need not wait for a controller.
  {{- range $operation, $failurePolicy := dict "CREATE" "Ignore" "UPDATE" .Values.webhook.failurePolicy }}
  - name: {{ lower $operation }}.template.regent.dev
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: {{ $failurePolicy }}
    timeoutSeconds: {{ $.Values.webhook.timeoutSeconds }}
    matchPolicy: Equivalent
    # Failing hurts nobody else: what does not ask for Regent, and did not, does not come here, nor does scaling, or the end of a StatefulSet.
    matchConditions:
      - name: asks-for-regent
        expression: >-
          [object{{ if eq $operation "UPDATE" }}, oldObject{{ end }}].exists(set,
          has(set.spec.template.metadata) && has(set.spec.template.metadata.labels) &&
          'regent.dev/inject' in set.spec.template.metadata.labels &&
          set.spec.template.metadata.labels['regent.dev/inject'] == 'enabled')
      {{- if eq $operation "UPDATE" }}
      - name: changes-the-template
        expression: object.spec.template != oldObject.spec.template
      {{- end }}
    {{- include "regent.webhookScope" $ }}
    rules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [{{ $operation }}]
        resources: [statefulsets]
        scope: Namespaced
    {{- include "regent.webhookClient" $ }}
  {{- end }}
  {{- if (.Values.databases).enabled }}
  # Records the author of each change for the audit log. No change waits for a controller that is down.
  - name: author.regent.dev
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Ignore
    timeoutSeconds: {{ min 3 .Values.webhook.timeoutSeconds }}
    matchPolicy: Equivalent
    matchConditions:
      - name: not-the-reconciler
        expression: request.userInfo.username != 'system:serviceaccount:{{ .Release.Namespace }}:{{ $name }}-databases'
    {{- include "regent.webhookScope" . }}
    rules:
      - apiGroups: [regent.dev]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [databases, backups]
        scope: Namespaced
    {{- include "regent.webhookClient" . }}
  {{- end }}
{{- end }}
