# The default values of the first release. Do not change them.
engine: postgres
image:
  repository: ""
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
entrypoint: []
fullnameOverride: ""
replicas: 3
application:
  user: app
  database: app
settings: {}
serverSettings: {}
repoint:
  mode: endpointSlice
  endpoint: ""
storage:
  size: 10Gi
  className: ""
  accessModes: [ReadWriteOnce]
  raft: { size: "", className: "" }
persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
resources:
  requests: { cpu: 250m, memory: 512Mi }
  limits: { memory: 1Gi }
terminationGracePeriodSeconds: 120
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
  cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: tmp
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
topologySpread:
  key: kubernetes.io/hostname
  whenUnsatisfiable: ScheduleAnyway
networkPolicy:
  enabled: true
  clients: []
  api: []
test:
  image: regent:0.1.0
