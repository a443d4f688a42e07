# The default values of the first release. Do not change them.
image:
  repository: regent
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
nameOverride: ""
fullnameOverride: ""
replicaCount: 2
watchNamespaces: []
serviceAccount:
  create: true
  name: ""
  annotations: {}
rbac:
  create: true
logLevel: info
extraEnv: []
podAnnotations: {}
podLabels: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: { type: RuntimeDefault }
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
resources:
  requests: { cpu: 20m, memory: 48Mi }
  limits: { memory: 192Mi }
nodeSelector: {}
tolerations: []
antiAffinity: soft
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""
hostNetwork: false
pdb:
  enabled: true
  maxUnavailable: 1
agent:
  resources:
    requests: { cpu: 50m, memory: 64Mi }
    limits: { cpu: "1", memory: 256Mi }
  endpoint: database
webhook:
  enabled: true
  port: 9443
  failurePolicy: Fail
  timeoutSeconds: 10
  namespaceSelector: {}
  certManager:
    enabled: false
    issuerRef: {}
admissionPolicy:
  enabled: true
  breakGlass: true
networkPolicy:
  enabled: true
  metricsFrom: []
metrics:
  port: 8080
  serviceMonitor:
    enabled: false
    interval: 30s
    labels: {}
  podMonitor:
    enabled: false
    interval: 10s
    labels: {}
  prometheusRule:
    enabled: false
    labels: {}
  grafanaDashboard:
    enabled: false
    labels: { grafana_dashboard: "1" }
