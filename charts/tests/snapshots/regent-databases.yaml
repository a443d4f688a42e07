---
# Source: regent/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: regent
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: regent
      app.kubernetes.io/instance: regent
      app.kubernetes.io/component: controller
  policyTypes: [Ingress]
  ingress:
    # The API server's address is no pod's and differs from cluster to cluster; TLS is what protects this port.
    - ports:
        - { protocol: TCP, port: webhook }
    - ports:
        - { protocol: TCP, port: metrics }
---
# Source: regent/templates/pdb.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: regent
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: regent
      app.kubernetes.io/instance: regent
      app.kubernetes.io/component: controller
---
# Source: regent/templates/databases.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: regent-databases
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
---
# Source: regent/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: regent
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
automountServiceAccountToken: false
---
# Source: regent/templates/databases.yaml
# The kind Database, and who sees to it: a process of its own, because it may make pods and read Secrets. Databases run on without it.
{
  "apiVersion": "apiextensions.k8s.io/v1",
  "kind": "CustomResourceDefinition",
  "metadata": {
    "annotations": {
      "helm.sh/resource-policy": "keep"
    },
    "name": "databases.regent.dev"
  },
  "spec": {
    "group": "regent.dev",
    "names": {
      "categories": [
        "all"
      ],
      "kind": "Database",
      "plural": "databases",
      "singular": "database"
    },
    "scope": "Namespaced",
    "versions": [
      {
        "additionalPrinterColumns": [
          {
            "jsonPath": ".spec.engine",
            "name": "Engine",
            "type": "string"
          },
          {
            "jsonPath": ".status.version",
            "name": "Version",
            "type": "string"
          },
          {
            "jsonPath": ".status.serving",
            "name": "Serving",
            "type": "string"
          },
          {
            "jsonPath": ".status.copies",
            "name": "Copies",
            "type": "string"
          },
          {
            "jsonPath": ".status.recovery.latest",
            "name": "Restorable",
            "type": "date"
          },
          {
            "jsonPath": ".status.says",
            "name": "Says",
            "type": "string"
          },
          {
            "jsonPath": ".metadata.creationTimestamp",
            "name": "Age",
            "type": "date"
          }
        ],
        "name": "v1alpha1",
        "schema": {
          "openAPIV3Schema": {
            "description": "A MySQL, MariaDB or PostgreSQL database that survives the loss of a node.",
            "properties": {
              "spec": {
                "description": "The desired state of the database. Only `engine` is required.",
                "properties": {
                  "backup": {
                    "description": "Backup configuration. Default: the installation's backup repository, if it has one.",
                    "nullable": true,
                    "properties": {
                      "at": {
                        "description": "Base backup schedule: \"02:30 Europe/Berlin\", or a cron expression. Default: a time at night.",
                        "nullable": true,
                        "type": "string"
                      },
                      "claim": {
                        "description": "PersistentVolumeClaim that is the repository, instead of `store`. Several members need ReadWriteMany.",
                        "maxLength": 253,
                        "nullable": true,
                        "pattern": "^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$",
                        "type": "string"
                      },
                      "cpu": {
                        "description": "CPU limit of the container that runs backups, drills and in-place restores. Default: \"1\".",
                        "nullable": true,
                        "pattern": "^([0-9]+m|[0-9]+(\\.[0-9]{1,3})?)$",
                        "type": "string"
                      },
                      "disposeAfter": {
                        "description": "Disposal deadline in days: \"90d\". A CronJob deletes older backups from the repository, even the last one, and also after\nthis Database is deleted. `keep` must fit within it. Volumes and snapshots are not deleted. Default: none.",
                        "nullable": true,
                        "pattern": "^[1-9][0-9]{0,4}d$",
                        "type": "string"
                      },
                      "drillAt": {
                        "description": "When a restore drill runs: a schedule as for `at`, or \"off\". Default: daily, an hour before a base backup.",
                        "nullable": true,
                        "type": "string"
                      },
                      "dumpAt": {
                        "description": "When a replica takes a logical dump: a schedule as for `at`, or \"off\". Default: \"off\".",
                        "nullable": true,
                        "type": "string"
                      },
                      "fullEveryDays": {
                        "description": "Days between full backups. The backups in between are incremental. Default: every backup is full.",
                        "format": "int32",
                        "maximum": 365.0,
                        "minimum": 1.0,
                        "nullable": true,
                        "type": "integer"
                      },
                      "keep": {
                        "description": "Retention in days, weeks and months: \"7d 4w 12m\".",
                        "nullable": true,
                        "type": "string"
                      },
                      "keySecret": {
                        "description": "Secret with the key that encrypts all backups.",
                        "nullable": true,
                        "type": "string"
                      },
                      "maxRateMB": {
                        "description": "MiB per second that a base backup reads and a restore drill writes. Default: no limit.",
                        "format": "int32",
                        "maximum": 1000000.0,
                        "minimum": 1.0,
                        "nullable": true,
                        "type": "integer"
                      },
                      "memory": {
                        "description": "Its memory limit. Default: 512Mi for PostgreSQL, otherwise 1Gi, plus what `threads` and `replayCacheMB` need.",
                        "nullable": true,
                        "pattern": "^[1-9][0-9]*(Mi|Gi)$",
                        "type": "string"
                      },
                      "method": {
                        "description": "copy verifies a temporary copy, then uploads it. stream needs no space for a copy; MySQL does not support it. Default: copy.",
                        "enum": [
                          "copy",
                          "stream"
                        ],
                        "nullable": true,
                        "type": "string"
                      },
                      "replayCacheMB": {
                        "description": "Database cache in MiB while a restore replays WAL or binlog. Default: derived from `memory`.",
                        "format": "int32",
                        "maximum": 1000000.0,
                        "minimum": 32.0,
                        "nullable": true,
                        "type": "integer"
                      },
                      "scratch": {
                        "description": "A volume for the temporary copies of backups and drills. Default: they use the data volume.",
                        "nullable": true,
                        "properties": {
                          "storage": {
                            "description": "Its size: that of the data, plus a tenth, plus a day of WAL or binlog.",
                            "pattern": "^[1-9][0-9]*(Mi|Gi|Ti)$",
                            "type": "string"
                          },
                          "storageClass": {
                            "description": "Its StorageClass. Default: that of the data volumes.",
                            "nullable": true,
                            "type": "string"
                          }
                        },
                        "required": [
                          "storage"
                        ],
                        "type": "object"
                      },
                      "scrubAt": {
                        "description": "When the repository is scrubbed: a schedule as for `at`, or \"off\". Default: 7 days after the last scrub.",
                        "nullable": true,
                        "type": "string"
                      },
                      "scrubRateMB": {
                        "description": "MiB per second that a scrub downloads. Default: 32.",
                        "format": "int32",
                        "maximum": 1000000.0,
                        "minimum": 1.0,
                        "nullable": true,
                        "type": "integer"
                      },
                      "secret": {
                        "description": "Secret with the repository's options and credentials, and ca.crt for a private CA. Default: the identity of the pods'\nservice account.",
                        "nullable": true,
                        "type": "string"
                      },
                      "store": {
                        "default": "",
                        "description": "Backup repository: s3://bucket/path, gs://bucket/path or az://container/path; none disables backups. Empty: the\ninstallation's repository.",
                        "type": "string"
                      },
                      "threads": {
                        "description": "Threads that compress and encrypt. Each needs 50Mi. Default: derived from `cpu` and `memory`.",
                        "format": "int32",
                        "maximum": 64.0,
                        "minimum": 1.0,
                        "nullable": true,
                        "type": "integer"
                      }
                    },
                    "type": "object"
                  },
                  "cpu": {
                    "default": "1",
                    "description": "CPU request of each member: \"2\", \"500m\".",
                    "pattern": "^([0-9]+m|[0-9]+(\\.[0-9]{1,3})?)$",
                    "type": "string",
                    "x-kubernetes-validations": [
                      {
                        "message": "a server needs at least cpu: 100m",
                        "rule": "quantity(self).isGreaterThan(quantity('0'))"
                      }
                    ]
                  },
                  "durability": {
                    "default": "sync",
                    "description": "Durability of acknowledged writes. Applies only at creation; change it later with `regentctl config set durability=…`.",
                    "enum": [
                      "sync",
                      "strict",
                      "async"
                    ],
                    "type": "string",
                    "x-kubernetes-validations": [
                      {
                        "message": "durability applies only at creation; to change it, run regentctl config set durability=…",
                        "rule": "self == oldSelf"
                      }
                    ]
                  },
                  "engine": {
                    "description": "Database engine: mysql, mariadb or postgres. Immutable.",
                    "enum": [
                      "mysql",
                      "mariadb",
                      "postgres"
                    ],
                    "type": "string",
                    "x-kubernetes-validations": [
                      {
                        "message": "the engine cannot change: create another Database",
                        "rule": "self == oldSelf"
                      }
                    ]
                  },
                  "firstSchema": {
                    "description": "ConfigMap with the initial schema: scripts (*.sql, *.sh, *.sql.gz) that run once, in name order, when a new database is\ncreated.",
                    "nullable": true,
                    "type": "string"
                  },
                  "from": {
                    "description": "Source to bootstrap from: another database, a backup or a backup repository. Default: an empty database.",
                    "nullable": true,
                    "properties": {
                      "at": {
                        "description": "Point in time to restore to: 2026-11-21T10:00:00Z. Default: the end of the archive.",
                        "nullable": true,
                        "type": "string"
                      },
                      "backup": {
                        "description": "Backup object to restore. With `at`, it must be a snapshot, and archived WAL or binlog is replayed on it.",
                        "nullable": true,
                        "type": "string"
                      },
                      "claim": {
                        "description": "PersistentVolumeClaim that holds `store`, which is then file:///backups/NAMESPACE/NAME. Default: that of `backup`.",
                        "maxLength": 253,
                        "nullable": true,
                        "pattern": "^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$",
                        "type": "string"
                      },
                      "database": {
                        "description": "Source Database. It is not changed.",
                        "nullable": true,
                        "type": "string"
                      },
                      "keySecret": {
                        "description": "Secret with that repository's encryption key. Default: that of `backup`.",
                        "nullable": true,
                        "type": "string"
                      },
                      "namespace": {
                        "description": "The namespace of `database` or `backup`. Default: this one. In another one you must be allowed to read Databases and Secrets.",
                        "nullable": true,
                        "type": "string"
                      },
                      "secret": {
                        "description": "Secret with that repository's credentials. Default: that of `backup`.",
                        "nullable": true,
                        "type": "string"
                      },
                      "store": {
                        "description": "For a Database that no longer exists: its folder in the backup repository and a point in time,\ns3://bucket/path/NAMESPACE/NAME?at=2026-11-21T10:00:00Z.",
                        "nullable": true,
                        "type": "string"
                      }
                    },
                    "type": "object"
                  },
                  "image": {
                    "description": "Image repository without a tag, such as a mirror. Default: the official image.",
                    "nullable": true,
                    "pattern": "^[a-z0-9][-a-zA-Z0-9._/:]*$",
                    "type": "string"
                  },
                  "members": {
                    "default": 3,
                    "description": "Number of servers: 2n+1 tolerate n failures. 1 tolerates none; 2 keep the data after one failure, but stop accepting\nwrites unless they have a witness.",
                    "format": "int32",
                    "maximum": 7.0,
                    "minimum": 1.0,
                    "type": "integer"
                  },
                  "memory": {
                    "default": "2Gi",
                    "description": "Memory of each server. Cache sizes and the connection limit are derived from it.",
                    "pattern": "^[0-9]+(Mi|Gi)$",
                    "type": "string",
                    "x-kubernetes-validations": [
                      {
                        "message": "a server needs at least 512Mi of memory",
                        "rule": "quantity(self).compareTo(quantity('512Mi')) >= 0"
                      }
                    ]
                  },
                  "notifications": {
                    "description": "Receivers of notifications about failovers, quorum loss and failed backups. A change starts a rolling update.",
                    "items": {
                      "description": "A receiver of notifications.",
                      "properties": {
                        "format": {
                          "description": "slack for a Slack-compatible incoming webhook, or webhook for signed JSON.",
                          "enum": [
                            "slack",
                            "webhook"
                          ],
                          "type": "string"
                        },
                        "secret": {
                          "description": "Secret with the receiver's `url`, the signing `key` of a webhook, and optionally a `ca.crt` to trust.",
                          "maxLength": 63,
                          "pattern": "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$",
                          "type": "string"
                        }
                      },
                      "required": [
                        "format",
                        "secret"
                      ],
                      "type": "object"
                    },
                    "maxItems": 8,
                    "type": "array",
                    "x-kubernetes-list-map-keys": [
                      "secret"
                    ],
                    "x-kubernetes-list-type": "map"
                  },
                  "performance": {
                    "description": "Whether the agents sample sessions and statements for the console. A change starts a rolling update.",
                    "type": "boolean"
                  },
                  "pod": {
                    "description": "Merged into the pod template: {spec: {tolerations: […]}, metadata: {annotations: {…}}}. Users who cannot create pods in\nthe namespace may only set scheduling fields.",
                    "type": "object",
                    "x-kubernetes-preserve-unknown-fields": true
                  },
                  "protected": {
                    "default": true,
                    "description": "Whether deleting this object is refused. The volumes outlive it in any case.",
                    "type": "boolean"
                  },
                  "proxy": {
                    "description": "Set to {} to run proxies behind the Service NAME-proxy. They keep client sessions open across switchovers, resizes and\nnode drains. Default: no proxies.",
                    "nullable": true,
                    "properties": {
                      "customSettings": {
                        "description": "PostgreSQL: custom settings whose names the application computes, such as app.tenant.",
                        "items": {
                          "pattern": "^[A-Za-z_][A-Za-z0-9_]*(\\.[A-Za-z_][A-Za-z0-9_]*)+$",
                          "type": "string"
                        },
                        "maxItems": 64,
                        "type": "array"
                      },
                      "image": {
                        "description": "Regent image with its tag. Default: that of the installation, so an upgrade of Regent replaces the proxies.",
                        "nullable": true,
                        "pattern": "^[a-z0-9][-a-zA-Z0-9._/:@]*$",
                        "type": "string"
                      },
                      "nodeSelector": {
                        "additionalProperties": {
                          "type": "string"
                        },
                        "description": "Labels of the nodes that may run proxies.",
                        "type": "object"
                      },
                      "replicas": {
                        "default": 2,
                        "description": "Number of proxy pods.",
                        "format": "int32",
                        "maximum": 16.0,
                        "minimum": 1.0,
                        "type": "integer"
                      },
                      "resources": {
                        "description": "Resources of each proxy. Default: requests of 100m CPU and 64Mi, and a memory limit of 1Gi.",
                        "nullable": true,
                        "properties": {
                          "limits": {
                            "default": {},
                            "description": "What the container may use.",
                            "properties": {
                              "cpu": {
                                "description": "CPU: \"2\", \"500m\".",
                                "nullable": true,
                                "pattern": "^([0-9]+m|[0-9]+(\\.[0-9]{1,3})?)$",
                                "type": "string"
                              },
                              "memory": {
                                "description": "Memory: 256Mi, 1Gi.",
                                "nullable": true,
                                "pattern": "^[0-9]+(Mi|Gi)$",
                                "type": "string"
                              }
                            },
                            "type": "object"
                          },
                          "requests": {
                            "default": {},
                            "description": "What the scheduler reserves.",
                            "properties": {
                              "cpu": {
                                "description": "CPU: \"2\", \"500m\".",
                                "nullable": true,
                                "pattern": "^([0-9]+m|[0-9]+(\\.[0-9]{1,3})?)$",
                                "type": "string"
                              },
                              "memory": {
                                "description": "Memory: 256Mi, 1Gi.",
                                "nullable": true,
                                "pattern": "^[0-9]+(Mi|Gi)$",
                                "type": "string"
                              }
                            },
                            "type": "object"
                          }
                        },
                        "type": "object"
                      },
                      "tolerations": {
                        "description": "Tolerations of the proxy pods.",
                        "items": {
                          "type": "object",
                          "x-kubernetes-preserve-unknown-fields": true
                        },
                        "type": "array"
                      }
                    },
                    "type": "object"
                  },
                  "restarts": {
                    "description": "Maintenance window for restarts: \"Sun 02:00-05:00 Europe/Berlin\", \"Sat,Sun 22:00-04:00\" (UTC). Default: any time. A\nrollout that has started runs to completion.",
                    "nullable": true,
                    "pattern": "^((Mon|Tue|Wed|Thu|Fri|Sat|Sun)(,(Mon|Tue|Wed|Thu|Fri|Sat|Sun))* )?([01][0-9]|2[0-3]):[0-5][0-9]-([01][0-9]|2[0-3]):[0-5][0-9]( [A-Za-z]+(/[-+A-Za-z0-9_]+)*)?$",
                    "type": "string"
                  },
                  "restoreTo": {
                    "description": "Restores in place, once for each new value: a point in time (2026-11-21T10:00:00Z), latest, or before and a transaction.\nThen set done, which deletes the pre-restore data, or undo. A value set at creation is ignored. See status.restore.",
                    "nullable": true,
                    "type": "string"
                  },
                  "running": {
                    "default": true,
                    "description": "Set to false to stop all servers cleanly. The data is retained.",
                    "type": "boolean"
                  },
                  "serviceAccount": {
                    "description": "The pods' ServiceAccount, for workload identity. A change starts a rolling update.",
                    "nullable": true,
                    "properties": {
                      "annotations": {
                        "additionalProperties": {
                          "type": "string"
                        },
                        "default": {},
                        "description": "Its annotations, such as eks.amazonaws.com/role-arn. With azure.workload.identity/client-id, the pods also get the label\nthat Azure requires.",
                        "type": "object"
                      }
                    },
                    "type": "object"
                  },
                  "settings": {
                    "additionalProperties": {
                      "type": "string"
                    },
                    "description": "Database parameters: {max_connections: \"500\"}. They override those derived from cpu and memory.",
                    "type": "object"
                  },
                  "snapshots": {
                    "description": "Scheduled snapshots of a replica's volume. Default: snapshots only on request.",
                    "nullable": true,
                    "properties": {
                      "class": {
                        "description": "VolumeSnapshotClass. Default: the default one of the volume's driver.",
                        "nullable": true,
                        "type": "string"
                      },
                      "every": {
                        "description": "Interval between snapshots: 30m, 6h, 1d.",
                        "pattern": "^[1-9][0-9]{0,3}[mhd]$",
                        "type": "string"
                      },
                      "keep": {
                        "default": 7,
                        "description": "Number of verified snapshots to retain.",
                        "format": "int32",
                        "maximum": 1000.0,
                        "minimum": 1.0,
                        "type": "integer"
                      }
                    },
                    "required": [
                      "every"
                    ],
                    "type": "object"
                  },
                  "storage": {
                    "default": "10Gi",
                    "description": "Size of each member's volume. It can only grow, but an increase that no volume has reached can be reverted.",
                    "pattern": "^[0-9]+(Mi|Gi|Ti)$",
                    "type": "string",
                    "x-kubernetes-validations": [
                      {
                        "message": "a server needs at least 256Mi of storage",
                        "rule": "quantity(self).compareTo(quantity('256Mi')) >= 0"
                      }
                    ]
                  },
                  "storageClass": {
                    "description": "StorageClass of the volumes. Default: the cluster's default.",
                    "nullable": true,
                    "type": "string"
                  },
                  "storageLimit": {
                    "description": "Limit for automatic expansion: volumes grow by a quarter whenever one is 80 % full. Default: no automatic expansion.",
                    "nullable": true,
                    "pattern": "^[0-9]+(Mi|Gi|Ti)$",
                    "type": "string"
                  },
                  "version": {
                    "description": "Server version, as a tag of the official image: \"8.4\", \"17\". Default: the newest tested version at creation, which is then\nkept. Raising it starts an upgrade; a major upgrade waits for your confirmation.",
                    "nullable": true,
                    "pattern": "^[0-9]+(\\.[0-9]+){0,2}$",
                    "type": "string"
                  },
                  "witness": {
                    "description": "Set to {} with `members: 2` to run a small pod on a third node that only votes. Any one of the three may then fail.",
                    "nullable": true,
                    "properties": {
                      "nodeSelector": {
                        "additionalProperties": {
                          "type": "string"
                        },
                        "description": "Labels of the nodes that may run it. It never shares a node with a member.",
                        "type": "object"
                      },
                      "storage": {
                        "default": "1Gi",
                        "description": "Size of its volume. Immutable.",
                        "maxLength": 5,
                        "pattern": "^[1-9][0-9]{0,2}Gi$",
                        "type": "string"
                      },
                      "storageClass": {
                        "description": "StorageClass of its volume. Default: that of the members. Immutable.",
                        "maxLength": 253,
                        "nullable": true,
                        "type": "string"
                      },
                      "tolerations": {
                        "description": "Tolerations of its pod.",
                        "items": {
                          "type": "object",
                          "x-kubernetes-preserve-unknown-fields": true
                        },
                        "type": "array"
                      }
                    },
                    "type": "object"
                  }
                },
                "required": [
                  "engine"
                ],
                "type": "object",
                "x-kubernetes-validations": [
                  {
                    "message": "`from` applies only at creation: to restore, create another Database with `from`",
                    "rule": "!has(self.from) || (has(oldSelf.from) && self.from == oldSelf.from)"
                  },
                  {
                    "message": "volumes cannot change their class: create another Database with `from`",
                    "rule": "has(self.storageClass) == has(oldSelf.storageClass) && (!has(self.storageClass) || self.storageClass == oldSelf.storageClass)"
                  },
                  {
                    "message": "firstSchema applies only at creation: change the schema with SQL",
                    "rule": "has(self.firstSchema) == has(oldSelf.firstSchema) && (!has(self.firstSchema) || self.firstSchema == oldSelf.firstSchema)"
                  },
                  {
                    "message": "storageLimit is the largest size, and cannot be below storage",
                    "rule": "!has(self.storageLimit) || quantity(self.storageLimit).compareTo(quantity(self.storage)) >= 0"
                  },
                  {
                    "message": "`from` takes exactly one source: a database, a backup, or a cluster's folder in a backup repository",
                    "rule": "!has(self.from) || [has(self.from.database), has(self.from.backup), has(self.from.store)].exists_one(given, given)"
                  },
                  {
                    "message": "`from.at` needs `database` or a snapshot: with `store`, append ?at=… to the folder",
                    "rule": "!has(self.from) || !has(self.from.at) || !has(self.from.store)"
                  },
                  {
                    "message": "`from.claim` needs the folder on that volume: set `from.store` to file:///backups/NAMESPACE/NAME",
                    "rule": "!has(self.from) || !has(self.from.claim) || (has(self.from.store) && self.from.store.startsWith('file:///backups/'))"
                  },
                  {
                    "message": "backups have one repository: remove `backup.store` or `backup.claim`",
                    "rule": "!has(self.backup) || !has(self.backup.claim) || self.backup.store in ['', 'none'] || self.backup.store.startsWith('file:///backups')"
                  },
                  {
                    "message": "MySQL cannot stream a backup: set `backup.scratch` to keep the copy off the data volume",
                    "rule": "self.engine != 'mysql' || !has(self.backup) || !has(self.backup.method) || self.backup.method == 'copy'"
                  },
                  {
                    "message": "a witness is the third vote of two members: set `members: 2`, or remove `witness`",
                    "rule": "!has(self.witness) || self.members == 2"
                  },
                  {
                    "message": "only a third member can replace the witness: set `members: 3` in the same change",
                    "rule": "has(self.witness) || !has(oldSelf.witness) || self.members >= 3"
                  },
                  {
                    "message": "the witness's volume cannot change: keep its `storage` and `storageClass`",
                    "rule": "!has(self.witness) || !has(oldSelf.witness) || (self.witness.storage == oldSelf.witness.storage && has(self.witness.storageClass) == has(oldSelf.witness.storageClass) && (!has(self.witness.storageClass) || self.witness.storageClass == oldSelf.witness.storageClass))"
                  }
                ]
              },
              "status": {
                "default": {
                  "observedGeneration": -1
                },
                "description": "The observed state of the database.",
                "nullable": true,
                "properties": {
                  "accounts": {
                    "additionalProperties": {
                      "type": "string"
                    },
                    "default": {},
                    "description": "The accounts of its applications, and the Secrets that have their passwords.",
                    "type": "object"
                  },
                  "audited": {
                    "description": "The IDs of the entries in the annotation regent.dev/changes that the audit log has.",
                    "items": {
                      "type": "string"
                    },
                    "type": "array"
                  },
                  "backup": {
                    "description": "Effective backup configuration, from `spec.backup` or the installation's defaults.",
                    "nullable": true,
                    "properties": {
                      "at": {
                        "description": "Base backup schedule: \"02:30 Europe/Berlin\", or a cron expression. Default: a time at night.",
                        "nullable": true,
                        "type": "string"
                      },
                      "claim": {
                        "description": "PersistentVolumeClaim that is the repository, instead of `store`. Several members need ReadWriteMany.",
                        "maxLength": 253,
                        "nullable": true,
                        "pattern": "^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$",
                        "type": "string"
                      },
                      "cpu": {
                        "description": "CPU limit of the container that runs backups, drills and in-place restores. Default: \"1\".",
                        "nullable": true,
                        "pattern": "^([0-9]+m|[0-9]+(\\.[0-9]{1,3})?)$",
                        "type": "string"
                      },
                      "disposeAfter": {
                        "description": "Disposal deadline in days: \"90d\". A CronJob deletes older backups from the repository, even the last one, and also after\nthis Database is deleted. `keep` must fit within it. Volumes and snapshots are not deleted. Default: none.",
                        "nullable": true,
                        "pattern": "^[1-9][0-9]{0,4}d$",
                        "type": "string"
                      },
                      "drillAt": {
                        "description": "When a restore drill runs: a schedule as for `at`, or \"off\". Default: daily, an hour before a base backup.",
                        "nullable": true,
                        "type": "string"
                      },
                      "dumpAt": {
                        "description": "When a replica takes a logical dump: a schedule as for `at`, or \"off\". Default: \"off\".",
                        "nullable": true,
                        "type": "string"
                      },
                      "fullEveryDays": {
                        "description": "Days between full backups. The backups in between are incremental. Default: every backup is full.",
                        "format": "int32",
                        "maximum": 365.0,
                        "minimum": 1.0,
                        "nullable": true,
                        "type": "integer"
                      },
                      "keep": {
                        "description": "Retention in days, weeks and months: \"7d 4w 12m\".",
                        "nullable": true,
                        "type": "string"
                      },
                      "keySecret": {
                        "description": "Secret with the key that encrypts all backups.",
                        "nullable": true,
                        "type": "string"
                      },
                      "maxRateMB": {
                        "description": "MiB per second that a base backup reads and a restore drill writes. Default: no limit.",
                        "format": "int32",
                        "maximum": 1000000.0,
                        "minimum": 1.0,
                        "nullable": true,
                        "type": "integer"
                      },
                      "memory": {
                        "description": "Its memory limit. Default: 512Mi for PostgreSQL, otherwise 1Gi, plus what `threads` and `replayCacheMB` need.",
                        "nullable": true,
                        "pattern": "^[1-9][0-9]*(Mi|Gi)$",
                        "type": "string"
                      },
                      "method": {
                        "description": "copy verifies a temporary copy, then uploads it. stream needs no space for a copy; MySQL does not support it. Default: copy.",
                        "enum": [
                          "copy",
                          "stream"
                        ],
                        "nullable": true,
                        "type": "string"
                      },
                      "replayCacheMB": {
                        "description": "Database cache in MiB while a restore replays WAL or binlog. Default: derived from `memory`.",
                        "format": "int32",
                        "maximum": 1000000.0,
                        "minimum": 32.0,
                        "nullable": true,
                        "type": "integer"
                      },
                      "scratch": {
                        "description": "A volume for the temporary copies of backups and drills. Default: they use the data volume.",
                        "nullable": true,
                        "properties": {
                          "storage": {
                            "description": "Its size: that of the data, plus a tenth, plus a day of WAL or binlog.",
                            "pattern": "^[1-9][0-9]*(Mi|Gi|Ti)$",
                            "type": "string"
                          },
                          "storageClass": {
                            "description": "Its StorageClass. Default: that of the data volumes.",
                            "nullable": true,
                            "type": "string"
                          }
                        },
                        "required": [
                          "storage"
                        ],
                        "type": "object"
                      },
                      "scrubAt": {
                        "description": "When the repository is scrubbed: a schedule as for `at`, or \"off\". Default: 7 days after the last scrub.",
                        "nullable": true,
                        "type": "string"
                      },
                      "scrubRateMB": {
                        "description": "MiB per second that a scrub downloads. Default: 32.",
                        "format": "int32",
                        "maximum": 1000000.0,
                        "minimum": 1.0,
                        "nullable": true,
                        "type": "integer"
                      },
                      "secret": {
                        "description": "Secret with the repository's options and credentials, and ca.crt for a private CA. Default: the identity of the pods'\nservice account.",
                        "nullable": true,
                        "type": "string"
                      },
                      "store": {
                        "default": "",
                        "description": "Backup repository: s3://bucket/path, gs://bucket/path or az://container/path; none disables backups. Empty: the\ninstallation's repository.",
                        "type": "string"
                      },
                      "threads": {
                        "description": "Threads that compress and encrypt. Each needs 50Mi. Default: derived from `cpu` and `memory`.",
                        "format": "int32",
                        "maximum": 64.0,
                        "minimum": 1.0,
                        "nullable": true,
                        "type": "integer"
                      }
                    },
                    "type": "object"
                  },
                  "binding": {
                    "description": "The connection Secret, for service bindings.",
                    "nullable": true,
                    "properties": {
                      "name": {
                        "description": "Its name.",
                        "type": "string"
                      }
                    },
                    "required": [
                      "name"
                    ],
                    "type": "object"
                  },
                  "conditions": {
                    "default": [],
                    "description": "Serving, Redundant, Settled, Recoverable, and their summary: Ready, with Reconciling or Stalled while it is false.",
                    "items": {
                      "description": "A status condition.",
                      "properties": {
                        "lastTransitionTime": {
                          "description": "When the status last changed, RFC 3339.",
                          "type": "string"
                        },
                        "message": {
                          "description": "The cause and the remedy.",
                          "type": "string"
                        },
                        "reason": {
                          "description": "A stable reason code.",
                          "type": "string"
                        },
                        "status": {
                          "description": "True or False.",
                          "type": "string"
                        },
                        "type": {
                          "description": "Its name, such as Ready.",
                          "type": "string"
                        }
                      },
                      "required": [
                        "lastTransitionTime",
                        "message",
                        "reason",
                        "status",
                        "type"
                      ],
                      "type": "object"
                    },
                    "type": "array"
                  },
                  "copies": {
                    "default": "",
                    "description": "Members that have all data, out of the desired number.",
                    "type": "string"
                  },
                  "dataVersion": {
                    "description": "Version reported by the latest primary; empty before the first start.",
                    "nullable": true,
                    "type": "string"
                  },
                  "observedGeneration": {
                    "default": 0,
                    "description": "The generation of `spec` that this status describes.",
                    "format": "int64",
                    "type": "integer"
                  },
                  "passwords": {
                    "description": "The last password rotation requested by the annotation regent.dev/new-passwords.",
                    "nullable": true,
                    "properties": {
                      "asked": {
                        "description": "The annotation's value.",
                        "type": "string"
                      },
                      "says": {
                        "description": "Progress or outcome, and when the old passwords expire.",
                        "type": "string"
                      }
                    },
                    "required": [
                      "asked",
                      "says"
                    ],
                    "type": "object"
                  },
                  "proxy": {
                    "description": "The address of the proxies, if spec.proxy is set.",
                    "nullable": true,
                    "properties": {
                      "host": {
                        "description": "Host name of their Service.",
                        "type": "string"
                      },
                      "port": {
                        "description": "Port of their Service.",
                        "format": "int32",
                        "type": "integer"
                      },
                      "ready": {
                        "description": "Number of ready proxy pods.",
                        "format": "int64",
                        "type": "integer"
                      }
                    },
                    "required": [
                      "host",
                      "port",
                      "ready"
                    ],
                    "type": "object"
                  },
                  "recovery": {
                    "description": "The point-in-time recovery window.",
                    "nullable": true,
                    "properties": {
                      "earliest": {
                        "description": "Earliest restorable time, RFC 3339.",
                        "type": "string"
                      },
                      "gaps": {
                        "default": 0,
                        "description": "Intervals in between that cannot be restored.",
                        "format": "int32",
                        "type": "integer"
                      },
                      "latest": {
                        "description": "Latest restorable time.",
                        "type": "string"
                      }
                    },
                    "required": [
                      "earliest",
                      "latest"
                    ],
                    "type": "object"
                  },
                  "restore": {
                    "description": "The last in-place restore requested by spec.restoreTo or the annotation regent.dev/restore.",
                    "nullable": true,
                    "properties": {
                      "asked": {
                        "description": "The requested value.",
                        "type": "string"
                      },
                      "beside": {
                        "default": "",
                        "description": "The annotation's value at that time. It is ignored until it changes.",
                        "type": "string"
                      },
                      "by": {
                        "default": "",
                        "description": "The pod that runs the restore.",
                        "type": "string"
                      },
                      "earlier": {
                        "default": [],
                        "description": "Values requested earlier, so that reapplying an old manifest does not start a restore.",
                        "items": {
                          "type": "string"
                        },
                        "type": "array"
                      },
                      "field": {
                        "default": "",
                        "description": "The last processed value of spec.restoreTo.",
                        "type": "string"
                      },
                      "number": {
                        "default": "",
                        "description": "The restore's ID on that member; empty while unknown.",
                        "type": "string"
                      },
                      "over": {
                        "default": false,
                        "description": "Whether the restore has finished.",
                        "type": "boolean"
                      },
                      "says": {
                        "description": "Progress or outcome.",
                        "type": "string"
                      }
                    },
                    "required": [
                      "asked",
                      "says"
                    ],
                    "type": "object"
                  },
                  "says": {
                    "default": "",
                    "description": "The current problem and its remedy; empty if there is none.",
                    "type": "string"
                  },
                  "serving": {
                    "default": "",
                    "description": "The primary's pod; \"none\" if there is none.",
                    "type": "string"
                  },
                  "settings": {
                    "additionalProperties": {
                      "type": "string"
                    },
                    "default": {},
                    "description": "The database parameters that this object sets, and the source of each.",
                    "type": "object"
                  },
                  "storage": {
                    "default": "",
                    "description": "Size of each member's volume, which may have grown beyond `spec.storage`.",
                    "type": "string"
                  },
                  "switchover": {
                    "description": "The last switchover requested by the annotation regent.dev/switchover.",
                    "nullable": true,
                    "properties": {
                      "asked": {
                        "description": "The annotation's value.",
                        "type": "string"
                      },
                      "from": {
                        "description": "The pod that was primary when the switchover was requested. Set until another pod is primary.",
                        "nullable": true,
                        "type": "string"
                      },
                      "says": {
                        "description": "Progress or outcome.",
                        "type": "string"
                      },
                      "waiting": {
                        "description": "Set while the switchover waits for a replica or a lock.",
                        "nullable": true,
                        "properties": {
                          "blocker": {
                            "default": "",
                            "description": "What blocked the last attempt.",
                            "type": "string"
                          },
                          "primary": {
                            "description": "The pod of the primary. The request is dropped if another pod becomes primary.",
                            "type": "string"
                          },
                          "since": {
                            "description": "The time of the first attempt.",
                            "type": "string"
                          }
                        },
                        "required": [
                          "primary",
                          "since"
                        ],
                        "type": "object"
                      }
                    },
                    "required": [
                      "asked",
                      "says"
                    ],
                    "type": "object"
                  },
                  "upgrade": {
                    "description": "Progress of a major upgrade, until all servers have the new version.",
                    "nullable": true,
                    "properties": {
                      "asked": {
                        "default": "",
                        "description": "The last processed value of the confirmation annotation (PostgreSQL).",
                        "type": "string"
                      },
                      "failed": {
                        "default": "",
                        "description": "Why the last upgrade attempt failed (PostgreSQL).",
                        "type": "string"
                      },
                      "from": {
                        "description": "The previous version.",
                        "type": "string"
                      },
                      "says": {
                        "description": "Progress, and any confirmation that is needed.",
                        "type": "string"
                      },
                      "since": {
                        "description": "When it was requested, RFC 3339.",
                        "type": "string"
                      },
                      "to": {
                        "description": "The target version.",
                        "type": "string"
                      }
                    },
                    "required": [
                      "from",
                      "says",
                      "since",
                      "to"
                    ],
                    "type": "object"
                  },
                  "version": {
                    "default": "",
                    "description": "Version of the servers.",
                    "type": "string"
                  },
                  "volumes": {
                    "description": "Size of the largest existing volume: `spec.storage` cannot be less.",
                    "nullable": true,
                    "type": "string"
                  }
                },
                "type": "object"
              }
            },
            "required": [
              "spec"
            ],
            "title": "Database",
            "type": "object",
            "x-kubernetes-validations": [
              {
                "message": "a database name has at most 40 lower-case letters, digits and '-', and starts with a letter: Service names are derived from it",
                "rule": "self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$')"
              },
              {
                "message": "a volume cannot shrink: create another Database with `from`",
                "rule": "self.spec.storage == oldSelf.spec.storage || quantity(self.spec.storage).compareTo(quantity(oldSelf.spec.storage)) >= 0 || (has(self.status) && has(self.status.volumes) && quantity(self.spec.storage).compareTo(quantity(self.status.volumes)) >= 0)"
              }
            ]
          }
        },
        "served": true,
        "storage": true,
        "subresources": {
          "status": {}
        }
      }
    ]
  }
}
---
# Source: regent/templates/databases.yaml
{
  "apiVersion": "apiextensions.k8s.io/v1",
  "kind": "CustomResourceDefinition",
  "metadata": {
    "annotations": {
      "helm.sh/resource-policy": "keep"
    },
    "name": "backups.regent.dev"
  },
  "spec": {
    "group": "regent.dev",
    "names": {
      "kind": "Backup",
      "plural": "backups",
      "singular": "backup"
    },
    "scope": "Namespaced",
    "versions": [
      {
        "additionalPrinterColumns": [
          {
            "jsonPath": ".spec.database",
            "name": "Database",
            "type": "string"
          },
          {
            "jsonPath": ".spec.method",
            "name": "Method",
            "type": "string"
          },
          {
            "jsonPath": ".status.state",
            "name": "State",
            "type": "string"
          },
          {
            "jsonPath": ".status.at",
            "name": "Restores",
            "type": "string"
          },
          {
            "jsonPath": ".status.stored",
            "name": "Stored",
            "type": "string"
          },
          {
            "jsonPath": ".status.says",
            "name": "Says",
            "type": "string"
          },
          {
            "jsonPath": ".metadata.creationTimestamp",
            "name": "Age",
            "type": "date"
          }
        ],
        "name": "v1alpha1",
        "schema": {
          "openAPIV3Schema": {
            "description": "A base backup of a Database in its backup repository, or a volume snapshot.",
            "properties": {
              "spec": {
                "description": "A full backup of a database. Creating this object starts a backup; scheduled backups appear automatically. The Database's\n`backup.keep` sets the retention. Deleting this object keeps a base backup, but deletes a snapshot.",
                "properties": {
                  "database": {
                    "description": "The Database, in this namespace.",
                    "type": "string",
                    "x-kubernetes-validations": [
                      {
                        "message": "the database of a backup cannot change: create another Backup",
                        "rule": "self == oldSelf"
                      }
                    ]
                  },
                  "method": {
                    "default": "copy",
                    "description": "copy: a base backup in the backup repository. snapshot: a snapshot of a replica's volume; it takes seconds, and stays in\nthe volume's storage system.",
                    "enum": [
                      "copy",
                      "snapshot"
                    ],
                    "type": "string",
                    "x-kubernetes-validations": [
                      {
                        "message": "the method of a backup cannot change: create another Backup",
                        "rule": "self == oldSelf"
                      }
                    ]
                  },
                  "snapshotClass": {
                    "description": "VolumeSnapshotClass of a snapshot. Default: the default one of the volume's driver.",
                    "nullable": true,
                    "type": "string"
                  }
                },
                "required": [
                  "database"
                ],
                "type": "object"
              },
              "status": {
                "default": {
                  "conditions": [
                    {
                      "lastTransitionTime": "1970-01-01T00:00:00Z",
                      "message": "waiting for the Database named in spec.database to run",
                      "reason": "Pending",
                      "status": "False",
                      "type": "Ready"
                    },
                    {
                      "lastTransitionTime": "1970-01-01T00:00:00Z",
                      "message": "waiting for the Database named in spec.database to run",
                      "reason": "Pending",
                      "status": "True",
                      "type": "Reconciling"
                    }
                  ],
                  "says": "waiting for the Database named in spec.database to run"
                },
                "description": "The status of a backup.",
                "nullable": true,
                "properties": {
                  "asked": {
                    "default": "",
                    "description": "When it was requested, RFC 3339; empty for a scheduled backup.",
                    "type": "string"
                  },
                  "at": {
                    "default": "",
                    "description": "The earliest time to which it can be restored, RFC 3339.",
                    "type": "string"
                  },
                  "by": {
                    "default": "",
                    "description": "The member that took it.",
                    "type": "string"
                  },
                  "conditions": {
                    "description": "Ready, with Reconciling or Stalled while it is false.",
                    "items": {
                      "description": "A status condition.",
                      "properties": {
                        "lastTransitionTime": {
                          "description": "When the status last changed, RFC 3339.",
                          "type": "string"
                        },
                        "message": {
                          "description": "The cause and the remedy.",
                          "type": "string"
                        },
                        "reason": {
                          "description": "A stable reason code.",
                          "type": "string"
                        },
                        "status": {
                          "description": "True or False.",
                          "type": "string"
                        },
                        "type": {
                          "description": "Its name, such as Ready.",
                          "type": "string"
                        }
                      },
                      "required": [
                        "lastTransitionTime",
                        "message",
                        "reason",
                        "status",
                        "type"
                      ],
                      "type": "object"
                    },
                    "type": "array"
                  },
                  "founding": {
                    "default": "",
                    "description": "Backup history ID, if a restore or upgrade has since replaced the data; empty for the current history.",
                    "type": "string"
                  },
                  "id": {
                    "default": "",
                    "description": "Its ID in the backup repository.",
                    "type": "string"
                  },
                  "says": {
                    "default": "",
                    "description": "What it is waiting for; empty once it is complete.",
                    "type": "string"
                  },
                  "state": {
                    "default": "",
                    "description": "Waiting, Making, Ready, or Verified: a server was started on the stored backup and read it. A snapshot is Taken until it\nis verified, Failed if verification fails, and Ready if verification could not run. A base backup is Unusable while it is\ndamaged or needs another key.",
                    "type": "string"
                  },
                  "stored": {
                    "default": "",
                    "description": "Its size in the backup repository; for a snapshot, the size of its volume.",
                    "type": "string"
                  },
                  "version": {
                    "default": "",
                    "description": "That member's server version. A restore needs the same major version.",
                    "type": "string"
                  }
                },
                "type": "object"
              }
            },
            "required": [
              "spec"
            ],
            "title": "Backup",
            "type": "object"
          }
        },
        "served": true,
        "storage": true,
        "subresources": {
          "status": {}
        }
      }
    ]
  }
}
---
# Source: regent/templates/people.yaml
# What people may do with databases. Whoever makes one says where its pods run; what they run only whoever may make pods, too.
# Whoever may view or edit a namespace by Kubernetes' own roles may do the same with its databases.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: regent-view
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [regent.dev]
    resources: [databases, backups]
    verbs: [get, list, watch]
---
# Source: regent/templates/people.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: regent-edit
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [regent.dev]
    resources: [databases, backups]
    verbs: [get, list, watch, create, update, patch, delete]
---
# Source: regent/templates/people.yaml
# And how applications connect, and `kubectl regent`: passwords and ways into pods.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: regent-admin
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
rules:
  - apiGroups: [regent.dev]
    resources: [databases, backups]
    verbs: [get, list, watch, create, update, patch, delete]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list]
  - apiGroups: [""]
    resources: [pods/portforward]
    verbs: [get, create]
---
# Source: regent/templates/rbac.yaml
# The CA's bundle of its own webhook, by name.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: regent-webhook
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
rules:
  - apiGroups: [admissionregistration.k8s.io]
    resources: [mutatingwebhookconfigurations]
    resourceNames: [regent]
    verbs: [get, patch]
---
# Source: regent/templates/rbac.yaml
# Notices when the policies that refuse older epochs are gone.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: regent-policies
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
rules:
  - apiGroups: [admissionregistration.k8s.io]
    resources: [validatingadmissionpolicies, validatingadmissionpolicybindings]
    resourceNames: [regent-primary-epoch, regent-primary-epoch-service]
    verbs: [get]
---
# Source: regent/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: regent-webhook
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: regent-webhook }
subjects:
  - { kind: ServiceAccount, name: regent, namespace: regent-system }
---
# Source: regent/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: regent-policies
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: regent-policies }
subjects:
  - { kind: ServiceAccount, name: regent, namespace: regent-system }
---
# Source: regent/templates/databases.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: regent-databases-objects
  namespace: shop
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
rules:
  - apiGroups: [regent.dev]
    resources: [databases]
    verbs: [list, watch]
  - apiGroups: [regent.dev]
    resources: [databases/status, backups/status]
    verbs: [patch]
  # One object for each copy in the store; those of copies that are gone go, too.
  - apiGroups: [regent.dev]
    resources: [backups]
    verbs: [list, watch, create, patch, delete]
  # Owner references remove what is made: no member is ever deleted here.
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch]
  # The objects of spec.proxy are deleted when the field is removed.
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, create, patch, delete]
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [get, create, patch, delete]
  - apiGroups: [""]
    resources: [services]
    verbs: [get, create, patch, delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, create, patch, delete]
  # The application's password comes from the cluster's Secret, and goes into one that applications can use.
  - apiGroups: [""]
    resources: [serviceaccounts, secrets]
    verbs: [get, create, patch]
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [list, create, patch]
  # A snapshot goes with its Backup: where only who may delete an object may say so, that needs it.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [get, create, update, delete]
  # A copy of each snapshot is verified.
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [get, create]
  # The disposal deadline outlives its Database, and ends when it is removed from the spec.
  - apiGroups: [batch]
    resources: [cronjobs]
    verbs: [list, create, patch, delete]
  # Why a StatefulSet gets no pod, a full quota for one, is told nowhere else.
  - apiGroups: [""]
    resources: [events]
    verbs: [list]
---
# Source: regent/templates/databases.yaml
# Which replica works. A verb "create" cannot be limited to a name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: regent-databases-lease
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [regent-databases]
    verbs: [get, update]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
---
# Source: regent/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: regent-databases
  namespace: shop
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
rules:
# Watches its databases, and labels their pods with their role.
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, patch]
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get, list, watch]
# The objects of each database. Owner references remove them: nothing is ever deleted here.
- apiGroups: [""]
  resources: [services]
  verbs: [get, list, watch, create, update, patch]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, list, create, patch]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [roles, rolebindings]
  verbs: [get, create, patch]
# Made once with the first passwords; never read, never changed.
- apiGroups: [""]
  resources: [secrets]
  verbs: [create]
# Also given to agents, on their own objects by name.
- apiGroups: [""]
  resources: [configmaps]
  verbs: [get, create, update]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [get, list, watch, create, update]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices/restricted]
  verbs: [create]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create, patch]
---
# Source: regent/templates/rbac.yaml
# Its own namespace: which controller works, and the webhook's certificate. A verb "create" cannot be limited to a name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: regent
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [regent]
    verbs: [get, update]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  # The webhook's certificate, and the key from which the tokens of members' APIs are derived.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [regent-controller]
    verbs: [get, update]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
---
# Source: regent/templates/databases.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: regent-databases-objects
  namespace: shop
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: regent-databases-objects }
subjects:
  - { kind: ServiceAccount, name: regent-databases, namespace: regent-system }
---
# Source: regent/templates/databases.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: regent-databases-lease
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: regent-databases-lease }
subjects:
  - { kind: ServiceAccount, name: regent-databases, namespace: regent-system }
---
# Source: regent/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: regent-databases
  namespace: shop
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: regent-databases }
subjects:
  - { kind: ServiceAccount, name: regent, namespace: regent-system }
---
# Source: regent/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: regent
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: regent }
subjects:
  - { kind: ServiceAccount, name: regent, namespace: regent-system }
---
# Source: regent/templates/databases.yaml
apiVersion: v1
kind: Service
metadata:
  name: regent-databases-metrics
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
    regent.dev/metrics: controller
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
  ports:
    - { name: metrics, port: 8080, targetPort: health }
---
# Source: regent/templates/service.yaml
apiVersion: v1
kind: Service
metadata:
  name: regent-webhook
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  selector:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
  ports:
    - { name: webhook, port: 443, targetPort: webhook }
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
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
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
# Source: regent/templates/databases.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: regent-databases
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  replicas: 2
  revisionHistoryLimit: 3
  selector:
    matchLabels:
      app.kubernetes.io/instance: regent
      app.kubernetes.io/component: databases
  template:
    metadata:
      labels:
        app.kubernetes.io/name: regent
        app.kubernetes.io/instance: regent
        app.kubernetes.io/component: databases
        app.kubernetes.io/version: "0.4.0"
        app.kubernetes.io/part-of: regent
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: regent-0.4.0
    spec:
      serviceAccountName: regent-databases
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
        - name: databases
          image: regent:0.4.0
          imagePullPolicy: IfNotPresent
          command: [/regent-controller, databases]
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: REGENT_WATCH_NAMESPACES, value: "shop" }
            - { name: REGENT_IMAGE, value: "regent:0.4.0" }
            - { name: REGENT_LEASE, value: regent-databases }
            - { name: REGENT_BACKUP_STORE, value: "s3://all/regent" }
            - { name: REGENT_BACKUP_SECRET, value: "backups" }
            - { name: REGENT_BACKUP_KEY_SECRET, value: "" }
            - { name: REGENT_LOG_FORMAT, value: json }
            - { name: RUST_LOG, value: "info" }
          ports:
            - { name: health, containerPort: 8080 }
          readinessProbe:
            httpGet: { path: /healthz, port: health }
            periodSeconds: 5
          livenessProbe:
            httpGet: { path: /healthz, port: health }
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
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app.kubernetes.io/instance: "regent", app.kubernetes.io/component: databases }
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
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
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
        app.kubernetes.io/version: "0.4.0"
        app.kubernetes.io/part-of: regent
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: regent-0.4.0
    spec:
      serviceAccountName: regent
      automountServiceAccountToken: true
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: controller
          image: regent:0.4.0
          imagePullPolicy: IfNotPresent
          command: [/regent-controller]
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: REGENT_IMAGE, value: "regent:0.4.0" }
            - { name: REGENT_IMAGE_PULL_POLICY, value: "IfNotPresent" }
            - { name: REGENT_AGENT_RESOURCES, value: "{\"limits\":{\"cpu\":\"1\",\"memory\":\"256Mi\"},\"requests\":{\"cpu\":\"50m\",\"memory\":\"64Mi\"}}" }
            - { name: REGENT_SLICE_PORT, value: "database" }
            - { name: REGENT_WATCH_NAMESPACES, value: "shop" }
            - { name: REGENT_HTTP_PORT, value: "8080" }
            - { name: REGENT_LEASE, value: "regent" }
            - { name: REGENT_WEBHOOK_PORT, value: "9443" }
            - { name: REGENT_WEBHOOK_SERVICE, value: "regent-webhook" }
            - { name: REGENT_WEBHOOK_CONFIGURATION, value: "regent" }
            - { name: REGENT_WEBHOOK_SECRET, value: "regent-controller" }
            - { name: REGENT_WATCH_POLICIES, value: "true" }
            - { name: REGENT_LOG_FORMAT, value: json }
            - { name: RUST_LOG, value: "info" }
          ports:
            - { name: metrics, containerPort: 8080 }
            - { name: webhook, containerPort: 9443 }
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
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: regent
                    app.kubernetes.io/instance: regent
                    app.kubernetes.io/component: controller
---
# Source: regent/templates/policy.yaml
# The API server itself lets the epoch of what leads to a primary only grow: a frozen agent that wakes up cannot take the Service
# back, not even after it has read the newest version of the object.
---
# Source: regent/templates/webhook.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: regent
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
  annotations:
    # AKS writes the namespaces of every webhook anew, and helm would find them changed by somebody else.
    admissions.enforcer/disabled: "true"
webhooks:
  - name: inject.regent.dev
    admissionReviewVersions: [v1]
    # A refusal is told by an Event, but not that of a dry run.
    sideEffects: NoneOnDryRun
    # Failing hurts nobody who did not ask: only pods that carry the label come here.
    failurePolicy: Fail
    timeoutSeconds: 10
    # Other webhooks may add containers afterwards; the patch is the same the second time.
    reinvocationPolicy: IfNeeded
    matchPolicy: Equivalent
    objectSelector:
      matchLabels: { regent.dev/inject: enabled }
    namespaceSelector:
      matchExpressions:
        - { key: kubernetes.io/metadata.name, operator: In, values: ["shop"] }
    rules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [pods]
        scope: Namespaced
    clientConfig:
      # The CA is put in by the controller, or by cert-manager.
      service:
        name: regent-webhook
        namespace: regent-system
        path: /inject
        port: 443
  # A template whose pods would be refused is refused itself: Kubernetes ends a running pod first, and would not get the next one.
  # A new StatefulSet has none to lose, and need not wait for a controller.
  - name: create.template.regent.dev
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Ignore
    timeoutSeconds: 10
    matchPolicy: Equivalent
    # Failing hurts nobody else: what does not ask for Regent, and did not, does not come here, nor does scaling, or the end of a StatefulSet.
    matchConditions:
      - name: asks-for-regent
        expression: >-
          [object].exists(set,
          has(set.spec.template.metadata) && has(set.spec.template.metadata.labels) &&
          'regent.dev/inject' in set.spec.template.metadata.labels &&
          set.spec.template.metadata.labels['regent.dev/inject'] == 'enabled')
    namespaceSelector:
      matchExpressions:
        - { key: kubernetes.io/metadata.name, operator: In, values: ["shop"] }
    rules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [statefulsets]
        scope: Namespaced
    clientConfig:
      # The CA is put in by the controller, or by cert-manager.
      service:
        name: regent-webhook
        namespace: regent-system
        path: /inject
        port: 443
  - name: update.template.regent.dev
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Fail
    timeoutSeconds: 10
    matchPolicy: Equivalent
    # Failing hurts nobody else: what does not ask for Regent, and did not, does not come here, nor does scaling, or the end of a StatefulSet.
    matchConditions:
      - name: asks-for-regent
        expression: >-
          [object, oldObject].exists(set,
          has(set.spec.template.metadata) && has(set.spec.template.metadata.labels) &&
          'regent.dev/inject' in set.spec.template.metadata.labels &&
          set.spec.template.metadata.labels['regent.dev/inject'] == 'enabled')
      - name: changes-the-template
        expression: object.spec.template != oldObject.spec.template
    namespaceSelector:
      matchExpressions:
        - { key: kubernetes.io/metadata.name, operator: In, values: ["shop"] }
    rules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets]
        scope: Namespaced
    clientConfig:
      # The CA is put in by the controller, or by cert-manager.
      service:
        name: regent-webhook
        namespace: regent-system
        path: /inject
        port: 443
  # Records the author of each change for the audit log. No change waits for a controller that is down.
  - name: author.regent.dev
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Ignore
    timeoutSeconds: 3
    matchPolicy: Equivalent
    matchConditions:
      - name: not-the-reconciler
        expression: request.userInfo.username != 'system:serviceaccount:regent-system:regent-databases'
    namespaceSelector:
      matchExpressions:
        - { key: kubernetes.io/metadata.name, operator: In, values: ["shop"] }
    rules:
      - apiGroups: [regent.dev]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [databases, backups]
        scope: Namespaced
    clientConfig:
      # The CA is put in by the controller, or by cert-manager.
      service:
        name: regent-webhook
        namespace: regent-system
        path: /inject
        port: 443
---
# Source: regent/templates/databases-backups.yaml
# Whoever chooses a backup repository gets the data, and whoever chooses a source runs its code in the pods. So any choice but the
# installation's default needs access to everything that opens the repositories.
#
# The cost limit of an expression allows two authorizer calls, so each Secret has its own validation.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: regent-databases-backups
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - { apiGroups: [regent.dev], apiVersions: ["*"], operations: [CREATE, UPDATE], resources: [databases] }
  variables:
    - name: disabled
      expression: "{'store': 'none', 'claim': '', 'secret': '', 'keySecret': ''}"
    - name: installation
      expression: >-
        {'store': "s3://all/regent", 'claim': '',
        'secret': "backups", 'keySecret': ""}
    - name: root
      expression: >-
        "s3://all/regent/"
    - name: repository
      expression: >-
        [object.spec.?backup.?store.orValue('') == '' && !object.spec.?backup.?claim.hasValue() ? variables.installation :
        {'store': string(object.spec.?backup.?store.orValue('')), 'secret': '', 'keySecret': ''}].map(base, {
        'store': base.store == '' ? (object.spec.?backup.?claim.hasValue() ? 'file:///backups' : 'none') : base.store,
        'claim': string(object.spec.?backup.?claim.orValue('')),
        'secret': string(object.spec.?backup.?secret.orValue(base.secret)),
        'keySecret': string(object.spec.?backup.?keySecret.orValue(base.keySecret))})[0]
    - name: previous
      expression: >-
        oldObject == null ? variables.disabled :
        [oldObject.spec.?backup.?store.orValue('') == '' && !oldObject.spec.?backup.?claim.hasValue() ? variables.installation :
        {'store': string(oldObject.spec.?backup.?store.orValue('')), 'secret': '', 'keySecret': ''}].map(base, {
        'store': base.store == '' ? (oldObject.spec.?backup.?claim.hasValue() ? 'file:///backups' : 'none') : base.store,
        'claim': string(oldObject.spec.?backup.?claim.orValue('')),
        'secret': string(oldObject.spec.?backup.?secret.orValue(base.secret)),
        'keySecret': string(oldObject.spec.?backup.?keySecret.orValue(base.keySecret))})[0]
    # `from` cannot change, but it inherits from a repository that can.
    - name: source
      expression: >-
        {'store': string(object.spec.?from.?store.orValue('none')).split('?')[0],
        'claim': string(object.spec.?from.?claim.orValue(variables.repository.store == 'none' ? '' : variables.repository.claim)),
        'secret': string(object.spec.?from.?secret.orValue(variables.repository.store == 'none' ? '' : variables.repository.secret)),
        'keySecret': string(object.spec.?from.?keySecret.orValue(variables.repository.store == 'none' ? '' : variables.repository.keySecret)),
        }
    - name: changes
      expression: oldObject == null || variables.repository != variables.previous
    - name: usesDefaults
      expression: >-
        [variables.repository, variables.previous].all(one, one == variables.installation || one == variables.disabled) &&
        ['claim', 'secret', 'keySecret'].all(field, variables.source[field] == variables.repository[field]) &&
        (variables.source.store == 'none' || variables.source.store.startsWith(variables.root + request.namespace + '/'))
    # A pod can mount any Secret and claim of its namespace.
    - name: exempt
      expression: >-
        !variables.changes || variables.usesDefaults ||
        authorizer.group('').resource('pods').namespace(request.namespace).check('create').allowed()
    # The directories that this request chooses.
    - name: written
      expression: >-
        variables.repository.store in ['none', variables.previous.store, variables.installation.store] ? '' :
        variables.repository.store + (variables.repository.store.endsWith('/') ? '' : '/') + request.namespace + '/' + string(object.metadata.name)
    - name: read
      expression: "oldObject != null || variables.source.store == 'none' ? '' : variables.source.store"
  validations:
    - expression: >-
        variables.exempt || variables.repository.secret == '' ||
        authorizer.group('').resource('secrets').namespace(request.namespace).name(variables.repository.secret).check('get').allowed()
      messageExpression: >-
        'choosing a backup repository or source affects its Secrets, so you must be allowed to read them: ' + variables.repository.secret
      reason: Forbidden
    - expression: >-
        variables.exempt || variables.repository.keySecret == '' ||
        authorizer.group('').resource('secrets').namespace(request.namespace).name(variables.repository.keySecret).check('get').allowed()
      messageExpression: >-
        'choosing a backup repository or source affects its Secrets, so you must be allowed to read them: ' + variables.repository.keySecret
      reason: Forbidden
    - expression: >-
        variables.exempt || variables.previous.secret == '' ||
        authorizer.group('').resource('secrets').namespace(request.namespace).name(variables.previous.secret).check('get').allowed()
      messageExpression: >-
        'choosing a backup repository or source affects its Secrets, so you must be allowed to read them: ' + variables.previous.secret
      reason: Forbidden
    - expression: >-
        variables.exempt || variables.previous.keySecret == '' ||
        authorizer.group('').resource('secrets').namespace(request.namespace).name(variables.previous.keySecret).check('get').allowed()
      messageExpression: >-
        'choosing a backup repository or source affects its Secrets, so you must be allowed to read them: ' + variables.previous.keySecret
      reason: Forbidden
    - expression: >-
        variables.exempt || variables.source.secret == '' ||
        authorizer.group('').resource('secrets').namespace(request.namespace).name(variables.source.secret).check('get').allowed()
      messageExpression: >-
        'choosing a backup repository or source affects its Secrets, so you must be allowed to read them: ' + variables.source.secret
      reason: Forbidden
    - expression: >-
        variables.exempt || variables.source.keySecret == '' ||
        authorizer.group('').resource('secrets').namespace(request.namespace).name(variables.source.keySecret).check('get').allowed()
      messageExpression: >-
        'choosing a backup repository or source affects its Secrets, so you must be allowed to read them: ' + variables.source.keySecret
      reason: Forbidden
    # The claim could hold another application's data.
    - expression: >-
        variables.exempt || [variables.repository.claim, variables.source.claim].all(name, name == '' ||
        authorizer.group('').resource('persistentvolumeclaims').namespace(request.namespace).name(name).check('update').allowed())
      message: a Database mounts the PersistentVolumeClaims that it names, so you must be allowed to update them
      reason: Forbidden
    - expression: >-
        variables.exempt || [variables.repository, variables.source].all(one, one.secret != '' ||
        one.store in ['none', variables.installation.store] || one.store.startsWith('file://')) ||
        authorizer.group('').resource('serviceaccounts').namespace(request.namespace).name(object.metadata.name).check('update').allowed() ||
        authorizer.group('').resource('secrets').namespace(request.namespace).name(object.metadata.name + '-regent').check('get').allowed()
      message: >-
        a backup repository without a Secret is opened with the pods' cloud identity, so you must be allowed to update the
        ServiceAccount with the Database's name, or to read the Secret NAME-regent
      reason: Forbidden
    # Directories are compared as text, so each may have only one spelling.
    - expression: >-
        [variables.written, variables.read].all(url, url == '' || url.startsWith('file://') ||
        (url.matches('^(s3|gs|az)://[a-z0-9][-a-z0-9._]*(/[^/]+)*/?$') && !url.matches('/[.][.]?(/|$)')))
      message: >-
        a backup repository needs a canonical URL such as s3://bucket/path, with a lower-case bucket and no empty, . or .. segment
    - expression: >-
        !variables.written.startsWith(variables.root) ||
        [variables.written.substring(size(variables.root)).split('/')[0]].all(owner, owner == request.namespace ||
        (authorizer.group('regent.dev').resource('databases').namespace(owner).check('get').allowed() &&
        authorizer.group('').resource('secrets').namespace(owner).check('get').allowed()))
      message: >-
        this directory of the default backup repository belongs to another namespace, so you must be allowed to read Databases and
        Secrets there
      reason: Forbidden
    - expression: >-
        !variables.read.startsWith(variables.root) ||
        [variables.read.substring(size(variables.root)).split('/')[0]].all(owner, owner == request.namespace ||
        (authorizer.group('regent.dev').resource('databases').namespace(owner).check('get').allowed() &&
        authorizer.group('').resource('secrets').namespace(owner).check('get').allowed()))
      message: >-
        this directory of the default backup repository belongs to another namespace, so you must be allowed to read Databases and
        Secrets there
      reason: Forbidden
---
# Source: regent/templates/databases-pods.yaml
# The pods of a Database are made with the rights of whoever sees to databases. So a person chooses of them what he could have done by
# himself: all, if he may make pods in that namespace; else where they run.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: regent-databases-pods
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - { apiGroups: [regent.dev], apiVersions: ["*"], operations: [CREATE, UPDATE], resources: [databases] }
  variables:
    - name: free
      expression: authorizer.group('').resource('pods').namespace(request.namespace).check('create').allowed()
    - name: pod
      expression: "has(object.spec.pod) ? object.spec.pod : {}"
    - name: places
      expression: "['nodeSelector', 'tolerations', 'affinity', 'topologySpreadConstraints']"
    - name: oldPod
      expression: "oldObject != null && has(oldObject.spec.pod) ? oldObject.spec.pod : {}"
  validations:
    # The old value counts too: it may name an encryption key or client authentication rules.
    - expression: >-
        variables.pod == variables.oldPod || [variables.pod, variables.oldPod].all(pod,
        pod.all(part, part in ['metadata', 'spec']) &&
        (!has(pod.metadata) || pod.metadata.all(part, part == 'annotations')) &&
        (!has(pod.metadata) || !has(pod.metadata.annotations) || pod.metadata.annotations.all(key, key == 'regent.dev/settings')) &&
        (!has(pod.spec) || pod.spec.all(part, part in variables.places))) || variables.free
      message: >-
        what the pods of a database run is for those who may make pods in this namespace; everybody may say nodeSelector, tolerations,
        affinity and topologySpreadConstraints, and the annotation regent.dev/settings
      reason: Forbidden
    - expression: >-
        !has(object.spec.image) || (oldObject != null && has(oldObject.spec.image) && object.spec.image == oldObject.spec.image) ||
        variables.free
      message: >-
        another image than the official one is for those who may make pods in this namespace, or for everybody from the places in
        databases.images of Regent's chart
      reason: Forbidden
    - expression: >-
        !object.spec.?proxy.?image.hasValue() || (oldObject != null && object.spec.?proxy.?image == oldObject.spec.?proxy.?image) ||
        variables.free
      message: proxy.image requires permission to create pods in this namespace
      reason: Forbidden
    # Its scripts run in the database's container.
    - expression: "oldObject != null || !has(object.spec.firstSchema) || variables.free"
      message: firstSchema runs programs in the pods of a database, so it is for those who may make pods in this namespace
      reason: Forbidden
    # By these a server runs programs, or takes libraries from anywhere. What its image has may be loaded by name.
    - expression: >-
        variables.free || !has(object.spec.settings) || object.spec.settings.all(name,
        !name.trim().lowerAscii().replace('-', '_').matches('(^|[._])(command|library|libraries)$|(library|control)_path$|^jit_provider$|^((loose|skip|disable|enable|maximum)_)*(plugin_d|bas|wsrep|init_[rs])') ||
        (name.lowerAscii().endsWith('_preload_libraries') && object.spec.settings[name].matches('^[A-Za-z0-9_, ]*$')) ||
        (oldObject != null && has(oldObject.spec.settings) && name in oldObject.spec.settings &&
        oldObject.spec.settings[name] == object.spec.settings[name]))
      message: >-
        settings by which the server runs programs, or loads libraries that its image does not have, are for those who may make pods in
        this namespace
      reason: Forbidden
    # A log file can be aimed at the server's configuration, and `init_connect` runs as every account. So this is an allow list:
    # numbers and words, which cannot spell a path, and the parameters whose text is known to be harmless.
    - expression: >-
        variables.free || !has(object.spec.settings) || object.spec.settings.all(name,
        (oldObject != null && oldObject.spec.?settings[?name] == object.spec.?settings[?name]) ||
        name.lowerAscii().replace('-', '_').matches('^(loose_)?((log_|cron[.])?timezone|default_time_zone|lc_[a-z_]+|log_line_prefix|search_path|default_text_search_config|ssl_ciphers?|(early_)?plugin_load(_add)?|performance_schema_instrument|ft_boolean_syntax)$') ||
        object.spec.settings[name].matches(name.lowerAscii().matches('init[-_]c') ?
        '^(?i)(SET NAMES [a-z0-9]+( COLLATE [a-z0-9_]+)?)?$' : '^([-+=,:%A-Za-z0-9_ ]|[.][0-9])*$'))
      message: settings with a file name, SQL or other free text require permission to create pods in this namespace
      reason: Forbidden
    - expression: >-
        !has(object.spec.notifications) || variables.free || object.spec.notifications.all(target,
        oldObject != null && has(oldObject.spec.notifications) && target in oldObject.spec.notifications) ||
        authorizer.group('').resource('secrets').namespace(request.namespace).check('get').allowed()
      message: a notification target is a Secret, so you must be allowed to read the namespace's Secrets to add one
      reason: Forbidden
    - expression: >-
        !has(object.spec.serviceAccount) || (oldObject != null && object.spec.?serviceAccount == oldObject.spec.?serviceAccount) ||
        authorizer.group('').resource('serviceaccounts').namespace(request.namespace).name(object.metadata.name).check('update').allowed()
      message: serviceAccount grants a cloud identity, so you must be allowed to update the ServiceAccount with the Database's name
      reason: Forbidden
    # Who begins with a database of another namespace has its data, and the keys of its store.
    - expression: >-
        oldObject != null || !has(object.spec.from) || !has(object.spec.from.namespace) || object.spec.from.namespace == request.namespace ||
        (authorizer.group('regent.dev').resource('databases').namespace(object.spec.from.namespace).check('get').allowed() &&
        authorizer.group('').resource('secrets').namespace(object.spec.from.namespace).check('get').allowed())
      message: from.namespace is for those who may read Databases and Secrets there
      reason: Forbidden
---
# Source: regent/templates/databases-rights.yaml
# Who sees to databases writes its own objects. Of others it writes the application's password in a cluster's Secret and the size of a member's
# volume, it makes volumes out of snapshots alone, and nothing that it runs reaches a node.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: regent-databases-objects
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [serviceaccounts, secrets, persistentvolumeclaims] }
      - { apiGroups: [apps], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [statefulsets] }
      - { apiGroups: [batch], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [jobs] }
      - { apiGroups: [batch], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [cronjobs] }
      - { apiGroups: [networking.k8s.io], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [networkpolicies] }
      - { apiGroups: [apps], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [deployments] }
      - { apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [services] }
      - { apiGroups: [policy], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [poddisruptionbudgets] }
  matchConditions:
    - name: sees-to-databases
      expression: request.userInfo.username == 'system:serviceaccount:regent-system:regent-databases'
  variables:
    - name: kind
      expression: request.resource.resource
    - name: marks
      expression: >-
        oldObject != null && object.metadata.?labels == oldObject.metadata.?labels &&
        object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences && object.metadata.?finalizers == oldObject.metadata.?finalizers
    # It may also add a proxy token, but not replace one.
    - name: password
      expression: >-
        variables.kind == 'secrets' && variables.marks && object.metadata.name.endsWith('-regent') && object.type == oldObject.type &&
        object.?data.orValue({}).all(key, key == 'application' || (key == 'proxy-token' && !(key in oldObject.?data.orValue({}))) ||
        (has(oldObject.data) && key in oldObject.data && object.data[key] == oldObject.data[key])) &&
        oldObject.?data.orValue({}).all(key, has(object.data) && key in object.data)
    # Of its spec Kubernetes itself lets nothing else change. One annotation says what it holds.
    - name: size
      expression: >-
        variables.kind == 'persistentvolumeclaims' && variables.marks && has(object.metadata.labels) &&
        'regent.dev/cluster' in object.metadata.labels && [[object, oldObject], [oldObject, object]].all(pair,
        pair[0].metadata.?annotations.orValue({}).all(key, key == 'regent.dev/data' ||
        pair[1].metadata.?annotations[?key] == pair[0].metadata.?annotations[?key]))
    # The first member of a database that begins with a snapshot.
    - name: begins
      expression: >-
        variables.kind == 'persistentvolumeclaims' && oldObject == null && object.spec.?dataSource.?kind.orValue('') == 'VolumeSnapshot'
    - name: privileged
      expression: >-
        has(namespaceObject.metadata.labels) && 'pod-security.kubernetes.io/enforce' in namespaceObject.metadata.labels &&
        namespaceObject.metadata.labels['pod-security.kubernetes.io/enforce'] == 'privileged'
  validations:
    - expression: >-
        variables.password || variables.size || variables.begins || (variables.kind != 'persistentvolumeclaims' && [object, oldObject].all(one, one == null ||
        (has(one.metadata.labels) && 'app.kubernetes.io/managed-by' in one.metadata.labels &&
        one.metadata.labels['app.kubernetes.io/managed-by'] == 'regent-databases')))
      message: who sees to databases may write its own objects only, the application's password and the size of a member's volume
      reason: Forbidden
    - expression: >-
        variables.kind != 'networkpolicies' || object != null || 'regent.dev/proxy' in oldObject.metadata.?labels.orValue({})
      message: the Database controller may delete the NetworkPolicy of a proxy only
      reason: Forbidden
    # What an administrator has changed, such as the type, may stay.
    - expression: >-
        variables.kind != 'services' || object == null || ('regent.dev/proxy' in object.spec.?selector.orValue({}) &&
        (oldObject == null ? object.spec.type == 'ClusterIP' && size(object.spec.?externalIPs.orValue([])) == 0
        : object.spec.type == oldObject.spec.type && object.spec.?externalName == oldObject.spec.?externalName &&
        object.spec.?externalIPs == oldObject.spec.?externalIPs))
      message: a Service of the Database controller must select proxies and stay inside the cluster
      reason: Forbidden
    - expression: >-
        variables.kind != 'poddisruptionbudgets' || object == null || 'regent.dev/proxy' in object.spec.?selector.?matchLabels.orValue({})
      message: a PodDisruptionBudget of the Database controller must select proxies
      reason: Forbidden
    # Another type has Kubernetes put an account's token into it.
    - expression: >-
        variables.kind != 'secrets' || variables.password || object.type.startsWith('servicebinding.io/') || object.type == 'Opaque'
      message: who sees to databases may make Secrets for applications and stores only
      reason: Forbidden
    - expression: >-
        !(variables.kind in ['statefulsets', 'deployments', 'jobs', 'cronjobs']) || object == null || variables.privileged ||
        [variables.kind == 'cronjobs' ? object.spec.jobTemplate.spec.template.spec : object.spec.template.spec].all(pod, !pod.?hostPID.orValue(false) &&
        !pod.?hostIPC.orValue(false) && !pod.?hostNetwork.orValue(false) && pod.?volumes.orValue([]).all(volume, !has(volume.hostPath)) &&
        (pod.containers + pod.?initContainers.orValue([])).all(one, !one.?securityContext.?privileged.orValue(false) &&
        one.?securityContext.?capabilities.?add.orValue([]).all(right, right in ['CHOWN', 'DAC_OVERRIDE', 'FOWNER', 'FSETID', 'IPC_LOCK', 'KILL',
        'NET_BIND_SERVICE', 'SETGID', 'SETUID', 'SYS_NICE'])))
      message: >-
        no pod of a Database reaches its node, unless the namespace has the label pod-security.kubernetes.io/enforce: privileged
      reason: Forbidden
---
# Source: regent/templates/databases.yaml
# The controller makes the same check. It is no rule of the CRD, whose cost limit would need a maximum length for `keep`.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: regent-databases-disposal
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - { apiGroups: [regent.dev], apiVersions: ["*"], operations: [CREATE, UPDATE], resources: [databases] }
  matchConditions:
    - name: has-deadline
      expression: has(object.spec.backup) && has(object.spec.backup.disposeAfter)
  variables:
    - name: days
      expression: int(string(object.spec.backup.disposeAfter).replace('d', ''))
    # The first match counts, so the defaults come last.
    - name: keep
      expression: string(object.spec.backup.?keep.orValue('')) + ' 7d 4w 12m'
  validations:
    - expression: >-
        variables.days > int(variables.keep.find('[0-9]+d').replace('d', '')) &&
        variables.days >= 7 * int(variables.keep.find('[0-9]+w').replace('w', '')) &&
        variables.days >= 30 * int(variables.keep.find('[0-9]+m').replace('m', ''))
      message: >-
        backup.disposeAfter contradicts backup.keep, which is 7d 4w 12m by default: raise the deadline or shorten the retention,
        for example to "7d 4w 3m" for 90d
    - expression: >-
        !has(object.spec.backup.fullEveryDays) ||
        variables.days > int(variables.keep.find('[0-9]+d').replace('d', '')) + object.spec.backup.fullEveryDays
      message: backup.disposeAfter must exceed the days of backup.keep plus fullEveryDays, because incremental backups need their full backup
---
# Source: regent/templates/databases.yaml
# A manifest that is deleted by mistake deletes no database. A namespace that goes takes its databases along.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: regent-databases-protected
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - { apiGroups: [regent.dev], apiVersions: ["*"], operations: [DELETE], resources: [databases] }
  validations:
    - expression: "!oldObject.spec.protected || has(namespaceObject.metadata.deletionTimestamp)"
      messageExpression: >-
        "this database is protected: kubectl -n " + oldObject.metadata.namespace + " patch database " + oldObject.metadata.name +
        " --type merge -p '{\"spec\":{\"protected\":false}}' lets it go"
      reason: Forbidden
---
# Source: regent/templates/policy.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: regent-primary-epoch
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  failurePolicy: Fail
  matchConstraints:
    # Matches if the old or the new object does: taking the label away is judged too.
    # Not app.kubernetes.io/managed-by, which Kubernetes copies from a Service to the slices that it makes itself.
    objectSelector:
      matchLabels: { endpointslice.kubernetes.io/managed-by: regent.dev }
    resourceRules:
      - apiGroups: ["discovery.k8s.io"]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [endpointslices]
  variables:
    - name: labels
      expression: "has(object.metadata.labels) ? object.metadata.labels : {}"
    - name: oldLabels
      expression: "has(oldObject.metadata.labels) ? oldObject.metadata.labels : {}"
    - name: notes
      expression: "has(object.metadata.annotations) ? object.metadata.annotations : {}"
    - name: oldNotes
      expression: "has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {}"
    - name: epoch
      expression: "'regent.dev/epoch' in variables.notes ? variables.notes['regent.dev/epoch'] : ''"
    - name: oldEpoch
      expression: "'regent.dev/epoch' in variables.oldNotes ? variables.oldNotes['regent.dev/epoch'] : ''"
    - name: holder
      expression: "'regent.dev/holder' in variables.notes ? variables.notes['regent.dev/holder'] : ''"
    - name: oldHolder
      expression: "'regent.dev/holder' in variables.oldNotes ? variables.oldNotes['regent.dev/holder'] : ''"
    - name: numeric
      expression: "variables.epoch.matches('^(0|[1-9][0-9]{0,17})$')"
    - name: oldNumeric
      expression: "variables.oldEpoch.matches('^(0|[1-9][0-9]{0,17})$')"
    # Setting it back takes the controller's account, the epoch that is given up, and an object that leads nowhere: a mistake or
    # an old write is never all three.
    - name: reset
      expression: >-
        request.userInfo.username == 'system:serviceaccount:regent-system:regent' &&
        'regent.dev/reset-from' in variables.notes && variables.notes['regent.dev/reset-from'] == variables.oldEpoch &&
        variables.holder == '' && (!has(object.endpoints) || object.endpoints == null || size(object.endpoints) == 0)
  validations:
    - expression: >-
        ['endpointslice.kubernetes.io/managed-by', 'app.kubernetes.io/managed-by', 'kubernetes.io/service-name'].all(name,
        name in variables.labels && (!(name in variables.oldLabels) || variables.labels[name] == variables.oldLabels[name])) &&
        variables.labels['endpointslice.kubernetes.io/managed-by'] == 'regent.dev'
      message: the labels by which Regent knows this object must stay as they are
      reason: Forbidden
    - expression: >-
        variables.numeric
      message: the annotation regent.dev/epoch must be there and be a number
      reason: Invalid
    - expression: >-
        variables.reset || !variables.numeric || !variables.oldNumeric || int(variables.epoch) > int(variables.oldEpoch) ||
        (variables.epoch == variables.oldEpoch && variables.holder == variables.oldHolder)
      messageExpression: >-
        'epoch ' + variables.epoch + ' of "' + variables.holder + '" comes after epoch ' + variables.oldEpoch + ' of "' +
        variables.oldHolder + '": it may only grow, and has one holder'
      message: the epoch may only grow, and has one holder
      reason: Forbidden
---
# Source: regent/templates/policy.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: regent-primary-epoch-service
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  failurePolicy: Fail
  matchConstraints:
    # Matches if the old or the new object does: taking the label away is judged too.
    objectSelector:
      matchLabels: { app.kubernetes.io/managed-by: regent }
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [services]
  variables:
    - name: labels
      expression: "has(object.metadata.labels) ? object.metadata.labels : {}"
    - name: oldLabels
      expression: "has(oldObject.metadata.labels) ? oldObject.metadata.labels : {}"
    - name: notes
      expression: "has(object.metadata.annotations) ? object.metadata.annotations : {}"
    - name: oldNotes
      expression: "has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {}"
    - name: epoch
      expression: "'regent.dev/epoch' in variables.notes ? variables.notes['regent.dev/epoch'] : ''"
    - name: oldEpoch
      expression: "'regent.dev/epoch' in variables.oldNotes ? variables.oldNotes['regent.dev/epoch'] : ''"
    - name: holder
      expression: "'regent.dev/holder' in variables.notes ? variables.notes['regent.dev/holder'] : ''"
    - name: oldHolder
      expression: "'regent.dev/holder' in variables.oldNotes ? variables.oldNotes['regent.dev/holder'] : ''"
    - name: numeric
      expression: "variables.epoch.matches('^(0|[1-9][0-9]{0,17})$')"
    - name: oldNumeric
      expression: "variables.oldEpoch.matches('^(0|[1-9][0-9]{0,17})$')"
    # Setting it back takes the controller's account, the epoch that is given up, and an object that leads nowhere: a mistake or
    # an old write is never all three.
    - name: reset
      expression: >-
        request.userInfo.username == 'system:serviceaccount:regent-system:regent' &&
        'regent.dev/reset-from' in variables.notes && variables.notes['regent.dev/reset-from'] == variables.oldEpoch &&
        variables.holder == '' && (!has(object.spec.selector) || object.spec.selector == null || size(object.spec.selector) == 0)
  validations:
    - expression: >-
        ['app.kubernetes.io/managed-by'].all(name,
        name in variables.labels && (!(name in variables.oldLabels) || variables.labels[name] == variables.oldLabels[name])) &&
        variables.labels['app.kubernetes.io/managed-by'] == 'regent'
      message: the labels by which Regent knows this object must stay as they are
      reason: Forbidden
    - expression: >-
        variables.numeric || !('regent.dev/epoch' in variables.oldNotes || 'regent.dev/epoch' in variables.notes)
      message: the annotation regent.dev/epoch must be there and be a number
      reason: Invalid
    - expression: >-
        variables.reset || !variables.numeric || !variables.oldNumeric || int(variables.epoch) > int(variables.oldEpoch) ||
        (variables.epoch == variables.oldEpoch && variables.holder == variables.oldHolder)
      messageExpression: >-
        'epoch ' + variables.epoch + ' of "' + variables.holder + '" comes after epoch ' + variables.oldEpoch + ' of "' +
        variables.oldHolder + '": it may only grow, and has one holder'
      message: the epoch may only grow, and has one holder
      reason: Forbidden
---
# Source: regent/templates/rights.yaml
# The controller writes objects of Regent's, and no others.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: regent-controller-objects
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [services, configmaps, secrets] }
      - { apiGroups: [discovery.k8s.io], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [endpointslices] }
      - { apiGroups: [policy], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [poddisruptionbudgets] }
      - { apiGroups: [rbac.authorization.k8s.io], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [roles, rolebindings] }
  matchConditions:
    - name: is-the-controller
      expression: request.userInfo.username == 'system:serviceaccount:regent-system:regent'
  variables:
    - name: kind
      expression: request.resource.resource
    - name: labels
      expression: "has(object.metadata.labels) ? object.metadata.labels : {}"
    - name: cluster
      expression: "'regent.dev/cluster' in variables.labels ? variables.labels['regent.dev/cluster'] : ''"
    # Its own Secret, with the webhook's certificate.
    - name: own
      expression: >-
        variables.kind == 'secrets' && object.metadata.namespace == 'regent-system' &&
        object.metadata.name == 'regent-controller'
  validations:
    - expression: >-
        variables.own || [object, oldObject].all(one, one == null || (has(one.metadata.labels) &&
        'app.kubernetes.io/managed-by' in one.metadata.labels && one.metadata.labels['app.kubernetes.io/managed-by'] == 'regent'))
      message: Regent's controller may write objects of Regent's only
      reason: Forbidden
    # Another type has Kubernetes put an account's token into it.
    - expression: variables.kind != 'secrets' || object.type == 'Opaque'
      message: Regent's controller may make plain Secrets only
      reason: Forbidden
    - expression: >-
        variables.kind != 'endpointslices' || !has(object.endpoints) || object.endpoints == null || size(object.endpoints) == 0 ||
        (oldObject != null && has(oldObject.endpoints) && object.endpoints == oldObject.endpoints)
      message: Regent's controller may take endpoints out of a slice, and put none in
      reason: Forbidden
    - expression: >-
        variables.kind != 'services' || (oldObject != null && object.spec.?selector == oldObject.spec.?selector) ||
        !has(object.spec.selector) || object.spec.selector == null || object.spec.selector.all(key,
        (key == 'regent.dev/cluster' && object.spec.selector[key] == variables.cluster) || (key == 'regent.dev/role' &&
        'regent.dev/cluster' in object.spec.selector) || (key == 'statefulset.kubernetes.io/pod-name' && object.spec.selector[key] == ''))
      message: Regent's controller may lead a Service to the pods of its own cluster only
      reason: Forbidden
    - expression: >-
        variables.kind != 'services' || (oldObject == null
        ? object.spec.type != 'ExternalName' && size(object.spec.?externalIPs.orValue([])) == 0
        : (object.spec.type != 'ExternalName' || oldObject.spec.type == 'ExternalName') &&
        object.spec.?externalName == oldObject.spec.?externalName && object.spec.?externalIPs == oldObject.spec.?externalIPs)
      message: Regent's controller may lead no Service out of the cluster, nor foreign addresses into one
      reason: Forbidden
    # What agents get, and nobody can be given more through the controller.
    - expression: >-
        variables.kind != 'roles' || !has(object.rules) || object.rules == null || object.rules.all(rule,
        rule.resources.all(resource, resource in ['events', 'pods', 'endpointslices/restricted']) ||
        size(rule.?resourceNames.orValue([])) > 0 && (rule.resources.all(resource, resource == 'statefulsets') ||
        rule.resourceNames.all(name, name in [variables.cluster + '-regent', variables.cluster + '-primary',
        variables.cluster + '-primary-v4', variables.cluster + '-primary-v6'])))
      message: Regent's controller may give rights on the objects of one cluster only, by their names
      reason: Forbidden
    - expression: >-
        variables.kind != 'rolebindings' || object.?subjects.orValue([]).all(subject,
        subject.kind == 'ServiceAccount' && subject.?namespace.orValue('') == object.metadata.namespace)
      message: Regent's controller may give rights to service accounts of the same namespace only
      reason: Forbidden
---
# Source: regent/templates/rights.yaml
# Of a pod it writes one label.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: regent-controller-pods
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods] }
  matchConditions:
    - name: is-the-controller
      expression: request.userInfo.username == 'system:serviceaccount:regent-system:regent'
  variables:
    - name: labels
      expression: "has(object.metadata.labels) ? object.metadata.labels : {}"
    - name: oldLabels
      expression: "has(oldObject.metadata.labels) ? oldObject.metadata.labels : {}"
  validations:
    - expression: object.spec == oldObject.spec
      message: Regent's controller may not change what runs in a pod
      reason: Forbidden
    - expression: >-
        variables.labels.all(name, name == 'regent.dev/role' || (name in variables.oldLabels && variables.labels[name] == variables.oldLabels[name])) &&
        variables.oldLabels.all(name, name == 'regent.dev/role' || name in variables.labels) &&
        object.metadata.?annotations == oldObject.metadata.?annotations &&
        object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences &&
        object.metadata.?finalizers == oldObject.metadata.?finalizers
      message: Regent's controller may write the label regent.dev/role of a pod only
      reason: Forbidden
---
# Source: regent/templates/rights.yaml
# Whoever has rights by a RoleBinding of Regent's: the accounts of database pods.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: regent-agents
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  # It looks at everybody's pods: a fault of it must keep nobody from theirs.
  failurePolicy: Ignore
  paramKind: { apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding }
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods, services] }
  matchConditions:
    - name: is-an-account
      expression: request.userInfo.username.startsWith('system:serviceaccount:')
  variables:
    - name: agent
      expression: >-
        params.?subjects.orValue([]).exists(subject, subject.kind == 'ServiceAccount' &&
        request.userInfo.username == 'system:serviceaccount:' + subject.?namespace.orValue('') + ':' + subject.name)
    - name: ours
      expression: >-
        has(oldObject.metadata.labels) && 'app.kubernetes.io/managed-by' in oldObject.metadata.labels &&
        oldObject.metadata.labels['app.kubernetes.io/managed-by'] == 'regent'
  validations:
    - expression: "!variables.agent || request.resource.resource != 'pods' || object.spec == oldObject.spec"
      message: the account of a database's pods may not change what runs in a pod
      reason: Forbidden
    - expression: >-
        !variables.agent || request.resource.resource != 'services' || !variables.ours || (object.spec.type == oldObject.spec.type &&
        object.spec.?externalName == oldObject.spec.?externalName && object.spec.?externalIPs == oldObject.spec.?externalIPs)
      message: the account of a database's pods may not lead its Service out of the cluster, nor foreign addresses into it
      reason: Forbidden
---
# Source: regent/templates/rights.yaml
# Of its webhook it writes whom the API server trusts, not what is sent there.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: regent-controller-webhook
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - { apiGroups: [admissionregistration.k8s.io], apiVersions: [v1], operations: [UPDATE], resources: [mutatingwebhookconfigurations] }
  matchConditions:
    - name: is-the-controller
      expression: request.userInfo.username == 'system:serviceaccount:regent-system:regent'
  validations:
    - expression: >-
        size(object.?webhooks.orValue([])) == size(oldObject.?webhooks.orValue([])) && object.?webhooks.orValue([]).all(new,
        oldObject.webhooks.exists(old, new.name == old.name && new.?rules == old.?rules &&
        new.clientConfig.?service == old.clientConfig.?service && new.clientConfig.?url == old.clientConfig.?url &&
        new.?objectSelector == old.?objectSelector && new.?namespaceSelector == old.?namespaceSelector &&
        new.?matchConditions == old.?matchConditions && new.?matchPolicy == old.?matchPolicy &&
        new.?failurePolicy == old.?failurePolicy && new.?timeoutSeconds == old.?timeoutSeconds &&
        new.?sideEffects == old.?sideEffects && new.?reinvocationPolicy == old.?reinvocationPolicy))
      message: Regent's controller may write the CA of its webhook only
      reason: Forbidden
---
# Source: regent/templates/databases-backups.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: regent-databases-backups
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  policyName: regent-databases-backups
  validationActions: [Deny]
---
# Source: regent/templates/databases-pods.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: regent-databases-pods
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  policyName: regent-databases-pods
  validationActions: [Deny]
---
# Source: regent/templates/databases-rights.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: regent-databases-objects
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  policyName: regent-databases-objects
  validationActions: [Deny]
---
# Source: regent/templates/databases.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: regent-databases-disposal
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  policyName: regent-databases-disposal
  validationActions: [Deny]
---
# Source: regent/templates/databases.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: regent-databases-protected
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: databases
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  policyName: regent-databases-protected
  validationActions: [Deny]
---
# Source: regent/templates/policy.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: regent-primary-epoch
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  policyName: regent-primary-epoch
  validationActions: [Deny]
---
# Source: regent/templates/policy.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: regent-primary-epoch-service
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  policyName: regent-primary-epoch-service
  validationActions: [Deny]
---
# Source: regent/templates/rights.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: regent-controller-objects
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  policyName: regent-controller-objects
  validationActions: [Deny]
---
# Source: regent/templates/rights.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: regent-controller-pods
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  policyName: regent-controller-pods
  validationActions: [Deny]
---
# Source: regent/templates/rights.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: regent-agents
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  policyName: regent-agents
  validationActions: [Deny]
  paramRef:
    selector:
      matchLabels: { app.kubernetes.io/managed-by: regent }
    parameterNotFoundAction: Allow
---
# Source: regent/templates/rights.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: regent-controller-webhook
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
spec:
  policyName: regent-controller-webhook
  validationActions: [Deny]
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
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  securityContext:
    fsGroup: 65532
    runAsGroup: 65532
    runAsNonRoot: true
    runAsUser: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: ready
      image: regent:0.4.0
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
