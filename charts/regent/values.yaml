# -- Image of the controller, and of the agent that is injected into database pods.
image:
  repository: regent
  # -- Empty: the chart's appVersion.
  tag: ""
  # -- sha256:… Overrides the tag.
  digest: ""
  pullPolicy: IfNotPresent
# -- Image pull Secrets of the controller's pods. Database pods use their own.
imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""

# -- Number of controllers. The leader reconciles, and all of them serve the webhook.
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
# -- Security context of the controller's pods. The IDs are omitted on OpenShift, which assigns them per namespace.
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
# -- `soft` prefers separate nodes for the controllers, `hard` requires them, and `none` sets no rule.
antiAffinity: soft
# -- Overrides `antiAffinity`.
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""
# -- Enable if the control plane cannot reach pods, as on EKS with a custom CNI. `webhook.port` and `metrics.port` are then opened
# on the node.
hostNetwork: false

pdb:
  enabled: true
  maxUnavailable: 1

agent:
  # -- Resources of the injected agent. In a Guaranteed pod, requests equal limits: the memory limit and at least 250m of CPU.
  # With the `router` endpoint, such a pod gets the full CPU limit.
  resources:
    # The CPU request is the agent's weight beside a busy server. It uses about a tenth of it.
    requests: { cpu: 200m, memory: 64Mi }
    # Limits are set so that a ResourceQuota admits the pod.
    limits: { cpu: "1", memory: 256Mi }
  # -- Target port of the primary's EndpointSlice: `database` or `router`. The router forwards connections that still arrive at
  # the former primary, but an agent restart drops its sessions. The pod annotation `regent.dev/router-endpoint` overrides this.
  endpoint: database
  # -- kube-proxy's `minSyncPeriod` in seconds. A planned switchover waits until the proxies can follow immediately. Use 10 on GKE
  # without Dataplane V2.
  proxiesSyncSeconds: 1

# -- The `Database` resource. Its controller is a separate Deployment that can create pods and read Secrets.
databases:
  enabled: false
  # -- Only the leader reconciles. With one replica, changes and status updates stop for five minutes if its node is lost.
  replicaCount: 2
  # -- Image prefixes that any editor can use in a Database's `image`, such as registry.example.org/library/. Other images require
  # permission to create pods.
  images: []
  # -- Default backup repository. Each Database gets its own directory and can opt out with `backup: {store: none}`. A change
  # starts a rolling update of every Database that uses the default.
  backup:
    # -- s3://bucket/path, gs://bucket/path or az://container/path. Empty: no backups unless a Database configures them.
    store: ""
    # -- Secret with the repository's options, in each Database's namespace. Limit its credentials to that namespace's directory.
    secret: ""
    # -- Secret with the encryption key, also in each namespace.
    keySecret: ""
  # -- Allow restoring a snapshot from another namespace. The user needs read access to Databases and Secrets there. This lets the
  # Database controller create VolumeSnapshotContents.
  snapshotsAcrossNamespaces: false
  resources:
    requests: { cpu: 20m, memory: 48Mi }
    limits: { memory: 192Mi }

# -- The Database API (/api/v1/databases). Callers are authorized by their own Kubernetes tokens. Requires `databases.enabled`.
rest:
  enabled: false
  replicaCount: 2
  service: { type: ClusterIP }
  # -- Additional names and addresses for the certificate, such as those of a LoadBalancer or a TLS passthrough Ingress.
  hosts: []
  # -- Your own Secret with tls.crt and tls.key. Empty: Regent creates one, and clients trust its ca.crt.
  certificateSecret: ""
  # -- NetworkPolicy peers allowed to connect. Empty: all.
  from: []
  resources:
    requests: { cpu: 20m, memory: 32Mi }
    limits: { memory: 128Mi }

# -- The web console, on the Service of the Database API. It adds a gateway that can read Secrets. Requires `rest.enabled`.
console:
  enabled: false
  # -- Number of gateways.
  replicaCount: 2
  oidc:
    # -- OpenID Connect issuer that the API server trusts. Empty: users log in with a token.
    issuer: ""
    clientId: ""
    # -- The console's URL in the browser, such as https://db.example.org/.
    redirectUrl: ""
    scopes: [openid, email, profile]
    # -- Secret with the optional keys `client-secret` and `ca.crt`.
    secret: ""
  resources:
    requests: { cpu: 20m, memory: 32Mi }
    limits: { memory: 512Mi }

webhook:
  enabled: true
  port: 9443
  # -- `Fail` rejects new pods labeled for injection while no controller responds. Other pods are not affected.
  failurePolicy: Fail
  timeoutSeconds: 10
  # -- Additional selector for the namespaces in which pods are injected.
  namespaceSelector: {}
  certManager:
    # -- Use cert-manager. Otherwise the controller issues and rotates the certificate.
    enabled: false
    # -- Empty: the chart creates a self-signed issuer.
    issuerRef: {}

admissionPolicy:
  # -- Install the admission policies, which reject an older epoch in a primary's EndpointSlice. Enable them in only one release
  # per Kubernetes cluster.
  enabled: true
  # -- Let the controller's account lower an epoch, if the update names the old epoch and empties the slice.
  breakGlass: true

networkPolicy:
  enabled: true
  # -- NetworkPolicy peers allowed on the metrics port. Empty: all.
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
