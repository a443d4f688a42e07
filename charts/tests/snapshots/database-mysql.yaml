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
    helm.sh/chart: regent-database-0.16.0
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
        - podSelector: {}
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
    helm.sh/chart: regent-database-0.16.0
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
    helm.sh/chart: regent-database-0.16.0
spec:
  replicas: 3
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
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: tmp
    spec:
      # Regent's webhook takes it away. A pod that is made while there is none waits for ever, instead of running without an agent.
      schedulingGates: [{ name: regent.dev/inject }]
      serviceAccountName: shop
      # The agent gets a token of its own; the database needs none.
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 120
      securityContext:
        fsGroupChangePolicy: OnRootMismatch
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: database
          image: docker.io/library/mysql:9.7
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
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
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
        resources: { requests: { storage: 10Gi } }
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
  enableServiceLinks: false
  securityContext: { runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, seccompProfile: { type: RuntimeDefault } }
  containers:
    - name: list
      image: regent:0.16.0
      command: [/regentctl, --address, "shop-peers.shop.svc:8008", list, --serving]
      securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
