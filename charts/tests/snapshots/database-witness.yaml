---
# Source: regent-database/templates/witness.yaml
# A third vote without a database. Regent's webhook fills in the container, and keeps the pod off the members' nodes.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: shop-witness
  namespace: shop
  labels:
    app.kubernetes.io/name: postgres
    app.kubernetes.io/instance: shop
    app.kubernetes.io/component: database
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-database-0.16.0
spec:
  replicas: 1
  serviceName: shop-peers
  # Otherwise one upgrade could restart the witness and a member together, and lose the quorum.
  updateStrategy: { type: OnDelete }
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: postgres
      app.kubernetes.io/instance: shop
      regent.dev/witness: "true"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: postgres
        app.kubernetes.io/instance: shop
        app.kubernetes.io/component: witness
        app.kubernetes.io/part-of: shop
        regent.dev/inject: enabled
        regent.dev/witness: "true"
        sidecar.istio.io/inject: "false"
      annotations:
        regent.dev/engine: postgres
        linkerd.io/inject: disabled
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: tmp
    spec:
      schedulingGates: [{ name: regent.dev/inject }]
      serviceAccountName: shop
      automountServiceAccountToken: false
      securityContext:
        fsGroupChangePolicy: OnRootMismatch
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      nodeSelector: {"size":"small"}
      containers: [{ name: regent-agent, image: auto }]
  volumeClaimTemplates:
    - metadata: { name: regent-raft }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 1Gi } }
