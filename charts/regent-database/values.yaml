# -- mysql, mariadb or postgres.
engine: postgres
# -- Image of the database. Empty repository and tag: the official image of the engine, at the version in templates/_helpers.tpl.
image:
  repository: ""
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
# -- Server program and its first arguments, for an image that Regent does not know: ["/usr/local/bin/postgres"]
entrypoint: []

fullnameOverride: ""
# -- Members. One more than twice the number that may fail at a time: 3, 5.
replicas: 3

# -- Made in the first database only. The password is in the Secret <cluster>-regent, key `application`.
application:
  user: app
  database: app
# -- Cluster settings at the first start, as in docs/reference/configuration.md: { durability: strict }. Later: `regentctl config set`.
settings: {}

# -- Settings of the server itself, name: text: { max_connections: "300" }. Those that Regent owns are refused (docs/reference/configuration.md).
serverSettings: {}

repoint:
  # -- How clients are led to the primary: endpointSlice, serviceSelector or podLabel (docs/kubernetes/statefulsets.md).
  mode: endpointSlice
  # -- endpointSlice only: the primary's `database` port or its `router` port. Empty: what the controller was given.
  endpoint: ""

storage:
  size: 10Gi
  # -- Empty: the cluster's default class.
  className: ""
  accessModes: [ReadWriteOnce]
  # -- A volume of its own for the agent's Raft log, away from the database's writes. Empty size: a folder on the data volume.
  raft: { size: "", className: "" }
# -- What happens to the volumes when the release is removed, and when it is scaled down.
persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }

backup:
  # -- Where log and copies go: s3://bucket/path, gs://…, az://…; file:///backups with `volume`. Empty: there are no backups (docs/backup/backups.md).
  store: ""
  # -- Secret with the store's options: aws_access_key_id and so on.
  secret: ""
  # -- Secret whose entry `key` is a key of age: everything is encrypted by it.
  keySecret: ""
  # -- How often the new end of the log is stored, seconds: the most that the loss of all members at once costs.
  intervalSeconds: 5
  # -- When a copy is made: "02:30 Europe/Berlin", or a line of cron. Empty: some time of the night.
  at: ""
  # -- When a restore drill runs: a schedule as above, or "off". Empty: daily, an hour before a base backup.
  drillAt: ""
  # -- How long backups are kept: days, weeks, months.
  keep: 7d 4w 12m
  # -- Memory of the container that makes them. Empty: 512Mi for PostgreSQL, else 1Gi.
  memory: ""
  # -- A volume that all pods share, mounted at /backups: { nfs: { server: …, path: … } }.
  volume: {}
  # -- A volume of each pod's own on which copies are made, if not beside the data: { ephemeral: { volumeClaimTemplate: { spec: … } } }.
  scratch: {}
# -- A new cluster begins with this backup: s3://bucket/path/NAMESPACE/CLUSTER, with ?at=2026-11-21T10:00:00Z for an instant (docs/backup/pitr.md).
from:
  url: ""
  # -- If not those of `backup`.
  secret: ""
  keySecret: ""

resources:
  requests: { cpu: 250m, memory: 512Mi }
  limits: { memory: 1Gi }
# -- Time for a switchover and a clean stop before the pod is killed, seconds.
terminationGracePeriodSeconds: 120

# -- User of the database and of the agent. 0: the image's, which the webhook sets; with an `entrypoint` 999, as the official images. On OpenShift
# its own, which depends on the namespace.
user: 0
podSecurityContext:
  runAsNonRoot: true
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
securityContext:
  allowPrivilegeEscalation: false
  capabilities: { drop: [ALL] }

serviceAccount:
  create: true
  name: ""
  annotations: {}
podAnnotations:
  # An autoscaler may take the node away: /tmp may be lost.
  cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: tmp
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
topologySpread:
  # -- Label of nodes over which members are spread. Empty: none.
  key: kubernetes.io/hostname
  # -- DoNotSchedule, or ScheduleAnyway: then two members may share a node, and fail with it.
  whenUnsatisfiable: ScheduleAnyway

networkPolicy:
  enabled: true
  # -- Who may reach the database and router ports: peers of a NetworkPolicy. Empty: all pods of the namespace.
  clients: []
  # -- Who may reach the API and metrics port (8008), besides the members: empty means everybody, which the controller, Prometheus
  # and the kubelet's probes need.
  api: []

test:
  # -- Image of Regent, for `helm test`.
  image: regent:0.1.0
