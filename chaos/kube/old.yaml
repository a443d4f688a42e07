# A database as people have it before they know of Regent: one pod with years of data. Its init container does what the entrypoint of the
# official image does, which the test's images lack. test-backups.sh fills in the words in capitals.
apiVersion: v1
kind: Service
metadata: { name: NAME }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: NAME }
  ports: [{ name: db, port: 3306 }]
---
apiVersion: v1
kind: ConfigMap
metadata: { name: NAME-settings }
data:
  my.cnf: |
    [mysqld]
    wait_timeout = 7777
  postgresql.conf: |
    listen_addresses = '*'
    lock_timeout = 7777
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: NAME }
spec:
  replicas: 1
  serviceName: NAME
  selector: { matchLabels: { app: NAME } }
  template:
    metadata:
      labels: { app: NAME LABELS }
      annotations:
        # As in patient.yaml: it is asked what happens, not how fast.
        regent.dev/settings: '{"lease_ms": 9000, "rpc_timeout_ms": 900, "stop_budget_ms": 2250, "kill_budget_ms": 900, "health_budget_ms": 4500}'
        ANNOTATIONS
    spec:
      securityContext: { runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch }
      initContainers:
        - name: first
          image: IMAGE
          command:
            - sh
            - -ec
            - |
              case $(cat /etc/hostname) in *-[PODS]) ;; *) exit 0 ;; esac
              if [ -e MOUNT/regent ] || [ -e MOUNT/before-regent ] || [ -d FOLDER/mysql ] || [ -s FOLDER/PG_VERSION ]; then exit 0; fi
              FIRST
          volumeMounts: [{ name: data, mountPath: MOUNT }]
      containers:
        - name: db
          image: IMAGE
          args: ARGS
          env: [{ name: PGDATA, value: FOLDER }]
          volumeMounts: [{ name: data, mountPath: MOUNT }, { name: settings, mountPath: /etc/settings }]
      volumes: [{ name: settings, configMap: { name: NAME-settings } }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 1Gi } }
