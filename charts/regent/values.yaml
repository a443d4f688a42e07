# -- Image of the controller, and of the agent that is injected into database pods.
image:
  repository: regent
  # -- Empty: the chart's appVersion.
  tag: ""
  # -- sha256:…; wins over the tag.
  digest: ""
  pullPolicy: IfNotPresent
# -- Secrets for pulling the image, of the controller's pods. Database pods use their own.
imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""

# -- Controllers. One works, the others stand by; all of them answer the webhook.
replicaCount: 2

# -- Namespaces whose pods may be injected. Empty: all, with a ClusterRole. Otherwise a Role in each of them.
watchNamespaces: []

serviceAccount:
  create: true
  # -- Empty: the release's full name.
  name: ""
  annotations: {}
rbac:
  create: true

# -- `info`, or a filter such as `info,regent_controller=debug`.
logLevel: info
extraEnv: []
podAnnotations: {}
podLabels: {}
# -- Of the controllers. On OpenShift these ids are left out: it gives each namespace its own.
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
# -- `soft`: controllers prefer different nodes. `hard`: they must. `none`.
antiAffinity: soft
# -- Replaces what `antiAffinity` makes.
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""
# -- Where the control plane cannot reach pods (EKS with a CNI of your own): then `webhook.port` and `metrics.port` are ports of the node.
hostNetwork: false

pdb:
  enabled: true
  maxUnavailable: 1

agent:
  # -- Resources of the injected agent. Where the pod is of class Guaranteed, it asks for its limit of memory, and for at least 250m of CPU
  # as its limit (with the endpoint `router`, for its limit of CPU).
  resources:
    requests: { cpu: 50m, memory: 64Mi }
    # Fixed, so that a pod under a quota is admitted.
    limits: { cpu: "1", memory: 256Mi }
  # -- Port that the primary's EndpointSlice names: `database`, or `router` (then a connection that still arrives at the old
  # pod is forwarded instead of refused, but a restart of the agent cuts sessions). A pod's annotation `regent.dev/router-endpoint` wins.
  endpoint: database
  # -- How often kube-proxies carry out changes, seconds (their `minSyncPeriod`): a primary that hands over waits until they can follow at
  # once. 10 on GKE without Dataplane V2.
  proxiesSyncSeconds: 1

# -- The kind `Database`: a database by one object. It brings a Deployment of its own, which may make pods and read Secrets.
databases:
  enabled: false
  # -- One works. With no other, nothing is changed or told for five minutes after the loss of its node.
  replicaCount: 2
  # -- Beginnings of image names that everybody may choose as `image` of a Database: registry.example.org/library/. Others need the right to
  # make pods.
  images: []
  # -- Where the backups of databases go that name no store. Each has its own folder there; `backup: {store: none}` renounces them. A change
  # replaces the pods of all that it is for, one by one.
  backup:
    # -- s3://bucket/path, gs://bucket/path or az://container/path. Empty: no backups where a Database does not ask for them.
    store: ""
    # -- Name of the Secret with the store's options. Each namespace has one of its own, with keys for its own folder only.
    secret: ""
    # -- Name of the Secret with the key by which everything is encrypted, of each namespace as well.
    keySecret: ""
  # -- Whether a Database may begin with a snapshot of another namespace. Its maker must be allowed to read Databases and Secrets there; Regent's
  # process for databases gets the right to make VolumeSnapshotContents.
  snapshotsAcrossNamespaces: false
  resources:
    requests: { cpu: 20m, memory: 48Mi }
    limits: { memory: 192Mi }

# -- Databases by HTTP (/api/v1/databases), each caller with the rights of his own Kubernetes token. Needs `databases`.
rest:
  enabled: false
  replicaCount: 2
  service: { type: ClusterIP }
  # -- Further names and addresses of its certificate: of an Ingress that hands TLS on, of a LoadBalancer.
  hosts: []
  # -- Secret with tls.crt and tls.key that somebody else keeps. Empty: Regent makes one; its ca.crt is what clients trust.
  certificateSecret: ""
  # -- Who may come in: peers of a NetworkPolicy. Empty: all.
  from: []
  resources:
    requests: { cpu: 20m, memory: 32Mi }
    limits: { memory: 128Mi }

webhook:
  enabled: true
  port: 9443
  # -- `Fail` refuses new pods that ask for injection while no controller answers; other pods never notice.
  failurePolicy: Fail
  timeoutSeconds: 10
  # -- Further conditions on a pod's namespace.
  namespaceSelector: {}
  certManager:
    # -- Certificate by cert-manager instead of the controller's own, which rotates by itself.
    enabled: false
    # -- Empty: a self-signed issuer is made.
    issuerRef: {}

admissionPolicy:
  # -- The API server itself refuses an older epoch in a primary's EndpointSlice. One such policy serves the whole cluster.
  enabled: true
  # -- The controller's account may set an epoch back, if it says from which one and empties the slice in the same write.
  breakGlass: true

networkPolicy:
  enabled: true
  # -- Who may scrape the metrics port: peers of a NetworkPolicy. Empty: all.
  metricsFrom: []

metrics:
  port: 8080
  serviceMonitor:
    enabled: false
    interval: 30s
    labels: {}
  # -- Scrapes the injected agents.
  podMonitor:
    enabled: false
    interval: 10s
    labels: {}
  prometheusRule:
    enabled: false
    labels: {}
  grafanaDashboard:
    enabled: false
    # -- Labels by which Grafana's sidecar finds the ConfigMap.
    labels: { grafana_dashboard: "1" }
