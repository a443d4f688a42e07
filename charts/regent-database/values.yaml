# -- mysql, mariadb or postgres.
engine: postgres
# -- Database image. Empty repository and tag: the engine's official image, at the version in templates/_helpers.tpl.
image:
  repository: ""
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
# -- Server binary and first arguments, for an image that Regent does not recognize: ["/usr/local/bin/postgres"]
entrypoint: []

fullnameOverride: ""
# -- Number of members. 3 tolerate one failure, and 5 tolerate two.
replicas: 3
witness:
  # -- With `replicas: 2`, run a small pod on a third node that only votes (docs/kubernetes/witness.md).
  enabled: false
  storage: 1Gi
  # -- Empty: `storage.className`.
  storageClass: ""
  nodeSelector: {}
  tolerations: []

# -- Account and database created at bootstrap. The password is in the Secret <cluster>-regent, key `application`.
application:
  user: app
  database: app
# -- Cluster settings at bootstrap (docs/reference/configuration.md): { durability: strict }. Change them later with
# `regentctl config set`.
settings: {}

# -- Database parameters, as strings: { max_connections: "300" }. Parameters that Regent manages are rejected
# (docs/operate/database-parameters.md).
serverSettings: {}

repoint:
  # -- How the Service follows the primary: endpointSlice, serviceSelector or podLabel (docs/connect/connection-strings.md).
  mode: endpointSlice
  # -- Target port in endpointSlice mode: `database` or `router`. Empty: the controller's `agent.endpoint`.
  endpoint: ""

storage:
  size: 10Gi
  # -- Empty: the cluster's default class.
  className: ""
  accessModes: [ReadWriteOnce]
  # -- Separate volume that isolates the Raft log from database I/O. Empty size: a directory on the data volume.
  raft: { size: "", className: "" }
# -- What happens to the volumes when the release is removed, and when it is scaled down.
persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }

backup:
  # -- Backup repository: s3://bucket/path, gs://…, az://…, or file:///backups with `volume`. Empty: no backups
  # (docs/backup/backups.md).
  store: ""
  # -- Secret with the repository's options and credentials, such as aws_access_key_id.
  secret: ""
  # -- Secret with an age key in the entry `key`. It encrypts all backups.
  keySecret: ""
  # -- Seconds between WAL or binlog uploads. This is the RPO if all members are lost at once.
  intervalSeconds: 5
  # -- Base backup schedule: "02:30 Europe/Berlin" or a cron expression. Empty: Regent picks a time at night.
  at: ""
  # -- When a restore drill runs: a schedule as above, or "off". Empty: daily, an hour before a base backup.
  drillAt: ""
  # -- When the repository is scrubbed: a schedule as above, or "off". Empty: 7 days after the last scrub.
  scrubAt: ""
  # -- MiB per second that a scrub downloads. 0: 32.
  scrubRateMB: 0
  # -- When a replica takes a logical dump: a schedule as above. Empty: never.
  dumpAt: ""
  # -- Retention in days, weeks and months.
  keep: 7d 4w 12m
  # -- Disposal deadline, such as 90d: running pods delete older backups, even the last one. `keep` must fit within it.
  disposeAfter: ""
  # -- Days between full backups; those in between are incremental (docs/backup/large-databases.md). 0: all are full.
  fullEveryDays: 0
  # -- `stream` needs no space for a temporary copy. MySQL supports only `copy`. Empty: copy.
  method: ""
  # -- Threads that compress and encrypt. 0: derived from `cpu` and `memory`.
  threads: 0
  # -- MiB per second that a base backup reads and a restore drill writes. 0: no limit.
  maxRateMB: 0
  # -- Database cache in MiB during the replay of a restore, at least 32. 0: derived from `memory`.
  replayCacheMB: 0
  # -- CPU limit of the backup container. Empty: 1.
  cpu: ""
  # -- Its memory limit. Empty: 512Mi for PostgreSQL, otherwise 1Gi, plus what `threads` and `replayCacheMB` need.
  memory: ""
  # -- A volume that all pods share, mounted at /backups: { nfs: { server: …, path: … } }.
  volume: {}
  # -- Per-pod scratch volume for base backups: { ephemeral: { volumeClaimTemplate: { spec: … } } }. Empty: the data volume.
  scratch: {}
# -- Backup to bootstrap from: s3://bucket/path/NAMESPACE/CLUSTER. Append ?at=2026-11-21T10:00:00Z for point-in-time recovery
# (docs/backup/pitr.md).
from:
  url: ""
  # -- Empty: the Secrets of `backup`.
  secret: ""
  keySecret: ""

resources:
  requests: { cpu: 250m, memory: 512Mi }
  limits: { memory: 1Gi }
# -- Time for a switchover and a clean stop before the pod is killed, seconds.
terminationGracePeriodSeconds: 120

# -- User ID of the database and the agent. 0: the image's user, or 999 with an `entrypoint`, as in the official images. On
# OpenShift, 0 means the ID assigned to the namespace.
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
  # The autoscaler may evict the pod, because /tmp is disposable.
  cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: tmp
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
topologySpread:
  # -- Node label across which members are spread. Empty: no constraint.
  key: kubernetes.io/hostname
  # -- DoNotSchedule or ScheduleAnyway. With ScheduleAnyway, two members can share a node and fail together.
  whenUnsatisfiable: ScheduleAnyway

networkPolicy:
  enabled: true
  # -- NetworkPolicy peers allowed on the database and router ports. Empty: all pods in the namespace.
  clients: []
  # -- NetworkPolicy peers allowed on the API and metrics port (8008), besides the members. Empty: all. The controller, Prometheus
  # and the kubelet's probes need access.
  api: []

test:
  # -- Image of Regent, for `helm test`.
  image: regent:0.16.0
