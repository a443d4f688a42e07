---
# Source: regent/templates/service.yaml
apiVersion: v1
kind: Service
metadata:
  name: regent-metrics
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
    regent.dev/metrics: controller
spec:
  # Each controller is scraped by itself.
  clusterIP: None
  selector:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
  ports:
    - { name: metrics, port: 8080, targetPort: metrics }
---
# Source: regent/templates/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: regent
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
spec:
  replicas: 2
  revisionHistoryLimit: 3
  strategy:
    # A new controller answers before an old one goes: the webhook is never without one.
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  selector:
    matchLabels:
      app.kubernetes.io/name: regent
      app.kubernetes.io/instance: regent
      app.kubernetes.io/component: controller
  template:
    metadata:
      labels:
        app.kubernetes.io/name: regent
        app.kubernetes.io/instance: regent
        app.kubernetes.io/component: controller
        app.kubernetes.io/version: "0.16.0"
        app.kubernetes.io/part-of: regent
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: regent-0.16.0
    spec:
      serviceAccountName: mine
      automountServiceAccountToken: true
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: controller
          image: regent:0.16.0
          imagePullPolicy: IfNotPresent
          command: [/regent-controller]
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: REGENT_IMAGE, value: "regent:0.16.0" }
            - { name: REGENT_IMAGE_PULL_POLICY, value: "IfNotPresent" }
            - { name: REGENT_AGENT_RESOURCES, value: "{\"limits\":{\"cpu\":\"1\",\"memory\":\"256Mi\"},\"requests\":{\"cpu\":\"200m\",\"memory\":\"64Mi\"}}" }
            - { name: REGENT_SLICE_PORT, value: "database" }
            - { name: REGENT_WATCH_NAMESPACES, value: "" }
            - { name: REGENT_HTTP_PORT, value: "8080" }
            - { name: REGENT_LEASE, value: "regent" }
            - { name: REGENT_WEBHOOK_SECRET, value: "regent-controller" }
            - { name: REGENT_WATCH_POLICIES, value: "false" }
            - { name: REGENT_LOG_FORMAT, value: json }
            - { name: RUST_LOG, value: "info" }
          ports:
            - { name: metrics, containerPort: 8080 }
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 5
          livenessProbe:
            httpGet: { path: /healthz, port: metrics }
            initialDelaySeconds: 10
            periodSeconds: 10
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          resources:
            limits:
              memory: 192Mi
            requests:
              cpu: 20m
              memory: 48Mi
---
# Source: regent/templates/tests/ready.yaml
apiVersion: v1
kind: Pod
metadata:
  name: regent-test
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: test
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  # Variables of Services (REGENT_WEBHOOK_PORT) would be taken for options.
  enableServiceLinks: false
  securityContext:
    fsGroup: 65532
    runAsGroup: 65532
    runAsNonRoot: true
    runAsUser: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: ready
      image: regent:0.16.0
      imagePullPolicy: IfNotPresent
      command:
        - /regent-controller
        - check
        - --url
        - http://regent-metrics.regent-system.svc:8080/readyz
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop:
          - ALL
        readOnlyRootFilesystem: true
      resources:
        limits:
          memory: 192Mi
        requests:
          cpu: 20m
          memory: 48Mi
