# A StatefulSet as people write one, without the example chart: its pods start one after the other, behind a headless Service of its own
# that does not name pods before they are ready; the application's account comes from a Secret, and the image has no name for the user.
apiVersion: v1
kind: Service
metadata: { name: nodes }
spec:
  clusterIP: None
  selector: { app: demo }
  ports: [{ name: db, port: 5432 }]
---
apiVersion: v1
kind: Secret
metadata: { name: shop }
stringData: { password: "with a blank at its end " }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: demo }
spec:
  replicas: 3
  serviceName: nodes
  selector: { matchLabels: { app: demo } }
  template:
    metadata:
      labels: { app: demo, regent.dev/inject: enabled }
      annotations:
        regent.dev/agent-user: own
    spec:
      securityContext: { runAsUser: 1234, fsGroup: 1234 }
      containers:
        - name: db
          image: postgres:17
          env:
            - { name: POSTGRES_USER, value: shop }
            - { name: POSTGRES_PASSWORD, valueFrom: { secretKeyRef: { name: shop, key: password } } }
          ports: [{ containerPort: 5432 }]
          readinessProbe: { exec: { command: [pg_isready, -U, shop] } }
          volumeMounts: [{ name: data, mountPath: /var/lib/postgresql/data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 1Gi } }
