---
# Source: regent-database/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: shop
  namespace: shop
  labels:
    app.kubernetes.io/name: mysql
    app.kubernetes.io/instance: shop
    app.kubernetes.io/component: database
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-database-0.4.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: mysql
      app.kubernetes.io/instance: shop
  policyTypes: [Ingress]
  ingress:
    # Members among themselves: Raft, replication, copies of the data, each other's routers.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: mysql
              app.kubernetes.io/instance: shop
    # Clients: the server, and the router for writes and for reads.
    - ports:
        - { protocol: TCP, port: 3306 }
        - { protocol: TCP, port: 6001 }
        - { protocol: TCP, port: 6002 }
      from:
        - podSelector:
            matchLabels:
              app: web
    # Health, metrics, and regentctl: changes need the token.
    - ports:
        - { protocol: TCP, port: 8008 }
---
# Source: regent-database/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: shop
  namespace: shop
  labels:
    app.kubernetes.io/name: mysql
    app.kubernetes.io/instance: shop
    app.kubernetes.io/component: database
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-database-0.4.0
automountServiceAccountToken: false
---
# Source: regent-database/templates/statefulset.yaml
# Everything else that the cluster needs (Services, EndpointSlices, Secret, agents' Role, PodDisruptionBudget) is made by Regent's
# controller, which also removes it with this StatefulSet.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: shop
  namespace: shop
  labels:
    app.kubernetes.io/name: mysql
    app.kubernetes.io/instance: shop
    app.kubernetes.io/component: database
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-database-0.4.0
spec:
  replicas: 5
  # Made by the controller: headless, and it names pods that are not ready yet.
  serviceName: shop-peers
  # All at once: after a power cut no member waits for another one's pod.
  podManagementPolicy: Parallel
  revisionHistoryLimit: 3
  updateStrategy: { type: RollingUpdate }
  # A member counts as updated when it has been up for this long, so that it attaches before the next one goes.
  minReadySeconds: 10
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: mysql
      app.kubernetes.io/instance: shop
  template:
    metadata:
      labels:
        app.kubernetes.io/name: mysql
        app.kubernetes.io/instance: shop
        app.kubernetes.io/component: database
        app.kubernetes.io/part-of: shop
        regent.dev/inject: enabled
        regent.dev/cluster: shop
        # A mesh takes the pod's traffic before its proxy runs, and a member could not start.
        sidecar.istio.io/inject: "false"
      annotations:
        regent.dev/engine: mysql
        regent.dev/container: database
        linkerd.io/inject: disabled
        regent.dev/entrypoint: "[\"/usr/sbin/mysqld\"]"
        regent.dev/settings: "{\"durability\":\"strict\"}"
        regent.dev/server-settings: "{\"max_connections\":\"300\"}"
        regent.dev/repoint: serviceSelector
        regent.dev/backup-at: "02:30 Europe/Berlin"
        regent.dev/backup-cpu: "4"
        regent.dev/backup-full-every-days: "7"
        regent.dev/backup-interval: "5"
        regent.dev/backup-keep: "7d 4w 12m"
        regent.dev/backup-max-rate-mb: "100"
        regent.dev/backup-method: "copy"
        regent.dev/backup-replay-cache-mb: "1024"
        regent.dev/backup-store: "file:///backups"
        regent.dev/backup-threads: "4"
        regent.dev/from: "s3://old/shop?at=2026-11-21T10:00:00Z"
        regent.dev/from-secret: "old-keys"
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: tmp
    spec:
      # Regent's webhook takes it away. A pod that is made while there is none waits for ever, instead of running without an agent.
      schedulingGates: [{ name: regent.dev/inject }]
      serviceAccountName: shop
      # The agent gets a token of its own; the database needs none.
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsUser: 1001
        runAsGroup: 1001
        fsGroup: 1001
        fsGroupChangePolicy: OnRootMismatch
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: database
          image: registry.example/percona:8.4
          imagePullPolicy: IfNotPresent
          # The image's own variables: Regent reads them when it makes the first database. The password is Regent's.
          env:
            - { name: MYSQL_USER, value: "app" }
            - { name: MYSQL_DATABASE, value: "app" }
          ports:
            - { name: db, containerPort: 3306 }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 250m
              memory: 512Mi
          volumeMounts:
            - { name: data, mountPath: /var/lib/mysql }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: regent-backup
          nfs:
            path: /b
            server: nas
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: mysql
              app.kubernetes.io/instance: shop
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          app.kubernetes.io/name: mysql
          app.kubernetes.io/instance: shop
      spec:
        accessModes:
          - ReadWriteOnce
        storageClassName: fast
        resources: { requests: { storage: 10Gi } }
    - metadata:
        name: regent-raft
        labels:
          app.kubernetes.io/name: mysql
          app.kubernetes.io/instance: shop
      spec:
        accessModes:
          - ReadWriteOnce
        resources: { requests: { storage: 1Gi } }
---
# Source: regent-database/templates/tests/list.yaml
apiVersion: v1
kind: Pod
metadata:
  name: shop-test
  namespace: shop
  labels:
    app.kubernetes.io/name: mysql-test
    app.kubernetes.io/instance: shop
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  securityContext: { runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, seccompProfile: { type: RuntimeDefault } }
  containers:
    - name: list
      image: regent:0.4.0
      command: [/regentctl, --address, "shop-peers.shop.svc:8008", list, --serving]
      securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
