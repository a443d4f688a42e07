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
# Source: regent/templates/dashboard.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: regent-dashboard
  namespace: regent-system
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
    grafana_dashboard: "1"
data:
  regent.json: |-
    {
     "title": "Regent",
     "uid": "regent",
     "tags": [
      "regent",
      "database"
     ],
     "schemaVersion": 39,
     "version": 1,
     "editable": true,
     "refresh": "10s",
     "time": {
      "from": "now-1h",
      "to": "now"
     },
     "timezone": "browser",
     "annotations": {
      "list": [
       {
        "name": "Failovers",
        "datasource": {
         "type": "prometheus",
         "uid": "${datasource}"
        },
        "enable": true,
        "iconColor": "red",
        "expr": "max(changes(regent_epoch{namespace=\"$namespace\", cluster=\"$cluster\"}[1m])) > 0",
        "titleFormat": "New epoch"
       }
      ]
     },
     "templating": {
      "list": [
       {
        "name": "datasource",
        "type": "datasource",
        "query": "prometheus"
       },
       {
        "name": "namespace",
        "type": "query",
        "datasource": {
         "type": "prometheus",
         "uid": "${datasource}"
        },
        "query": {
         "query": "label_values(regent_build_info, namespace)",
         "refId": "namespace"
        },
        "definition": "label_values(regent_build_info, namespace)",
        "refresh": 2,
        "sort": 1,
        "includeAll": false,
        "multi": false
       },
       {
        "name": "cluster",
        "type": "query",
        "datasource": {
         "type": "prometheus",
         "uid": "${datasource}"
        },
        "query": {
         "query": "label_values(regent_build_info{namespace=\"$namespace\"}, cluster)",
         "refId": "cluster"
        },
        "definition": "label_values(regent_build_info{namespace=\"$namespace\"}, cluster)",
        "refresh": 2,
        "sort": 1,
        "includeAll": false,
        "multi": false
       }
      ]
     },
     "panels": [
      {
       "id": 1,
       "type": "row",
       "title": "Cluster",
       "collapsed": false,
       "gridPos": {
        "h": 1,
        "w": 24,
        "x": 0,
        "y": 0
       },
       "panels": []
      },
      {
       "id": 2,
       "type": "stat",
       "title": "Primary",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 4,
        "w": 4,
        "x": 0,
        "y": 1
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max by (member) (regent_primary{namespace=\"$namespace\", cluster=\"$cluster\"}) == 1",
         "legendFormat": "{{member}}",
         "instant": true
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short"
        },
        "overrides": []
       },
       "options": {
        "reduceOptions": {
         "calcs": [
          "lastNotNull"
         ]
        },
        "textMode": "name",
        "colorMode": "none"
       },
       "description": "Writable under a lease of the newest epoch."
      },
      {
       "id": 3,
       "type": "stat",
       "title": "Epoch",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 4,
        "w": 3,
        "x": 4,
        "y": 1
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max(regent_epoch{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "epoch",
         "instant": true
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short"
        },
        "overrides": []
       },
       "options": {
        "reduceOptions": {
         "calcs": [
          "lastNotNull"
         ]
        },
        "textMode": "auto",
        "colorMode": "none"
       }
      },
      {
       "id": 4,
       "type": "stat",
       "title": "Durability now",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 4,
        "w": 3,
        "x": 7,
        "y": 1
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max by (mode) (regent_sync_mode{namespace=\"$namespace\", cluster=\"$cluster\"}) == 1",
         "legendFormat": "{{mode}}",
         "instant": true
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short"
        },
        "overrides": []
       },
       "options": {
        "reduceOptions": {
         "calcs": [
          "lastNotNull"
         ]
        },
        "textMode": "name",
        "colorMode": "none"
       }
      },
      {
       "id": 5,
       "type": "stat",
       "title": "Agents heard",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 4,
        "w": 3,
        "x": 10,
        "y": 1
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "count(regent_build_info{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "agents",
         "instant": true
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short"
        },
        "overrides": []
       },
       "options": {
        "reduceOptions": {
         "calcs": [
          "lastNotNull"
         ]
        },
        "textMode": "auto",
        "colorMode": "none"
       }
      },
      {
       "id": 6,
       "type": "stat",
       "title": "May be appointed",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 4,
        "w": 3,
        "x": 13,
        "y": 1
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum(regent_candidate{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "members",
         "instant": true
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short"
        },
        "overrides": []
       },
       "options": {
        "reduceOptions": {
         "calcs": [
          "lastNotNull"
         ]
        },
        "textMode": "auto",
        "colorMode": "none"
       },
       "description": "The primary counts too: 1 means that no failover is possible."
      },
      {
       "id": 7,
       "type": "stat",
       "title": "Failovers in 24 h",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 4,
        "w": 4,
        "x": 16,
        "y": 1
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum(increase(regent_failovers_total{namespace=\"$namespace\", cluster=\"$cluster\"}[24h]))",
         "legendFormat": "failovers",
         "instant": true
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short"
        },
        "overrides": []
       },
       "options": {
        "reduceOptions": {
         "calcs": [
          "lastNotNull"
         ]
        },
        "textMode": "auto",
        "colorMode": "none"
       }
      },
      {
       "id": 8,
       "type": "stat",
       "title": "Longest last failover",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 4,
        "w": 4,
        "x": 20,
        "y": 1
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max(regent_last_failover_duration_seconds{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "duration",
         "instant": true
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s"
        },
        "overrides": []
       },
       "options": {
        "reduceOptions": {
         "calcs": [
          "lastNotNull"
         ]
        },
        "textMode": "auto",
        "colorMode": "none"
       },
       "description": "From the fault until writable; 0 for none since the agent's start."
      },
      {
       "id": 9,
       "type": "timeseries",
       "title": "Conditions that need a human",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 5,
        "w": 12,
        "x": 0,
        "y": 5
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (member, what) (regent_errors{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "{{member}}: {{what}}"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max(regent_paused{namespace=\"$namespace\", cluster=\"$cluster\"}) == 1",
         "legendFormat": "failover is paused"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 10,
       "type": "timeseries",
       "title": "Versions",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 5,
        "w": 12,
        "x": 12,
        "y": 5
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "count by (version) (regent_build_info{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "{{version}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 11,
       "type": "row",
       "title": "Members",
       "collapsed": false,
       "gridPos": {
        "h": 1,
        "w": 24,
        "x": 0,
        "y": 10
       },
       "panels": []
      },
      {
       "id": 12,
       "type": "state-timeline",
       "title": "Roles",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 8,
        "w": 12,
        "x": 0,
        "y": 11
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_role{namespace=\"$namespace\", cluster=\"$cluster\"} == 1",
         "legendFormat": "{{member}} {{role}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short"
        },
        "overrides": []
       },
       "options": {
        "showValue": "never",
        "mergeValues": true,
        "legend": {
         "showLegend": false
        }
       }
      },
      {
       "id": 13,
       "type": "timeseries",
       "title": "Writable servers",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 8,
        "w": 6,
        "x": 12,
        "y": 11
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_writable{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}} says writable"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_primary{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}} primary"
        },
        {
         "refId": "C",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max(regent_has_primary{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "appointed"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 14,
       "type": "timeseries",
       "title": "Server answers",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 8,
        "w": 6,
        "x": 18,
        "y": 11
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_db_up{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 15,
       "type": "timeseries",
       "title": "Replication lag, time",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 19
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_replication_lag_seconds{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 16,
       "type": "timeseries",
       "title": "Replication lag, bytes or transactions",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 19
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_replication_lag_bytes{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}} bytes"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_replication_lag_transactions{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}} transactions"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 17,
       "type": "timeseries",
       "title": "History written per second",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 19
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "rate(regent_position{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval])",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "description": "Bytes of WAL (PostgreSQL) or transactions."
      },
      {
       "id": 18,
       "type": "timeseries",
       "title": "Sync set",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 26
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max(regent_sync_members{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "members"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max(regent_sync_attached{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "attached"
        },
        {
         "refId": "C",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max(regent_sync_required_acks{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "needed by a commit"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 19,
       "type": "timeseries",
       "title": "Age of the leader's last report",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 26
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_report_age_seconds{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 20,
       "type": "timeseries",
       "title": "Health probes, 99th percentile",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 26
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "histogram_quantile(0.99, sum by (member, probe, le) (rate(regent_probe_duration_seconds_bucket{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval])))",
         "legendFormat": "{{member}} {{probe}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 21,
       "type": "timeseries",
       "title": "Health probes that failed, per second",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 33
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (member, probe, reason) (rate(regent_probe_failures_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval]))",
         "legendFormat": "{{member}} {{probe}} {{reason}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 22,
       "type": "row",
       "title": "Lease",
       "collapsed": false,
       "gridPos": {
        "h": 1,
        "w": 24,
        "x": 0,
        "y": 40
       },
       "panels": []
      },
      {
       "id": 23,
       "type": "timeseries",
       "title": "Time left of the lease",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 41
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_lease_remaining_seconds{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 24,
       "type": "timeseries",
       "title": "Renewals",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 41
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "histogram_quantile(0.5, sum by (le) (rate(regent_renew_duration_seconds_bucket{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval])))",
         "legendFormat": "median"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "histogram_quantile(0.99, sum by (le) (rate(regent_renew_duration_seconds_bucket{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval])))",
         "legendFormat": "99th percentile"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 25,
       "type": "timeseries",
       "title": "Renewals without a grant, per second",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 41
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (member, reason) (rate(regent_renew_failures_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval]))",
         "legendFormat": "{{member}} {{reason}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 26,
       "type": "timeseries",
       "title": "Fences",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 48
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (member, method, result) (increase(regent_fence_total{namespace=\"$namespace\", cluster=\"$cluster\"}[1h]))",
         "legendFormat": "{{member}} {{method}} {{result}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "description": "In the hour before."
      },
      {
       "id": 27,
       "type": "row",
       "title": "Changes of primary",
       "collapsed": false,
       "gridPos": {
        "h": 1,
        "w": 24,
        "x": 0,
        "y": 55
       },
       "panels": []
      },
      {
       "id": 28,
       "type": "timeseries",
       "title": "Failovers by reason",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 56
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (reason, result) (increase(regent_failovers_total{namespace=\"$namespace\", cluster=\"$cluster\"}[1h]))",
         "legendFormat": "{{reason}} {{result}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "description": "In the hour before; restarts in place included."
      },
      {
       "id": 29,
       "type": "timeseries",
       "title": "Switchovers",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 56
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (result) (increase(regent_switchovers_total{namespace=\"$namespace\", cluster=\"$cluster\"}[1h]))",
         "legendFormat": "{{result}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "description": "In the hour before."
      },
      {
       "id": 30,
       "type": "timeseries",
       "title": "Phases, 90th percentile",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 56
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "histogram_quantile(0.9, sum by (phase, le) (rate(regent_failover_phase_seconds_bucket{namespace=\"$namespace\", cluster=\"$cluster\"}[1h])))",
         "legendFormat": "{{phase}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 31,
       "type": "timeseries",
       "title": "Upper bound of what was lost",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 63
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max by (member) (regent_last_failover_lost_bytes{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "{{member}} bytes"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max by (member) (regent_last_failover_lost_transactions{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "{{member}} transactions"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 32,
       "type": "stat",
       "title": "Time since the last failover",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 4,
        "x": 8,
        "y": 63
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "time() - (max(regent_last_failover_timestamp_seconds{namespace=\"$namespace\", cluster=\"$cluster\"}) > 0)",
         "legendFormat": "since",
         "instant": true
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s"
        },
        "overrides": []
       },
       "options": {
        "reduceOptions": {
         "calcs": [
          "lastNotNull"
         ]
        },
        "textMode": "auto",
        "colorMode": "none"
       }
      },
      {
       "id": 33,
       "type": "timeseries",
       "title": "Returns of former primaries",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 6,
        "x": 12,
        "y": 63
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (member, method, result) (increase(regent_rejoin_total{namespace=\"$namespace\", cluster=\"$cluster\"}[1h]))",
         "legendFormat": "{{member}} {{method}} {{result}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "description": "In the hour before."
      },
      {
       "id": 34,
       "type": "timeseries",
       "title": "Time of a return, 90th percentile",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 6,
        "x": 18,
        "y": 63
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "histogram_quantile(0.9, sum by (le) (rate(regent_rejoin_duration_seconds_bucket{namespace=\"$namespace\", cluster=\"$cluster\"}[1h])))",
         "legendFormat": "return"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 35,
       "type": "timeseries",
       "title": "Progress of copies",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 70
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_rejoin_progress_ratio{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "percentunit",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 36,
       "type": "row",
       "title": "Raft",
       "collapsed": false,
       "gridPos": {
        "h": 1,
        "w": 24,
        "x": 0,
        "y": 77
       },
       "panels": []
      },
      {
       "id": 37,
       "type": "state-timeline",
       "title": "Leader",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 78
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_raft_is_leader{namespace=\"$namespace\", cluster=\"$cluster\"} == 1",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short"
        },
        "overrides": []
       },
       "options": {
        "showValue": "never",
        "mergeValues": true,
        "legend": {
         "showLegend": false
        }
       }
      },
      {
       "id": 38,
       "type": "timeseries",
       "title": "Agents that know a leader",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 78
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum(regent_raft_has_leader{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "agents"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 39,
       "type": "timeseries",
       "title": "Changes of leader, term",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 78
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (member) (increase(regent_raft_leader_changes_total{namespace=\"$namespace\", cluster=\"$cluster\"}[1h]))",
         "legendFormat": "{{member}} changes in 1 h"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max(regent_raft_term{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "term"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 40,
       "type": "timeseries",
       "title": "Committed entries not applied",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 85
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_raft_commit_index{namespace=\"$namespace\", cluster=\"$cluster\"} - regent_raft_applied_index{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 41,
       "type": "timeseries",
       "title": "Sync of the Raft log, 99th percentile",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 85
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "histogram_quantile(0.99, sum by (member, le) (rate(regent_raft_fsync_duration_seconds_bucket{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval])))",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 42,
       "type": "row",
       "title": "Router",
       "collapsed": false,
       "gridPos": {
        "h": 1,
        "w": 24,
        "x": 0,
        "y": 92
       },
       "panels": []
      },
      {
       "id": 43,
       "type": "timeseries",
       "title": "Connections",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 93
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (member, port) (regent_router_connections{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "{{member}} {{port}}"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (member, port) (regent_router_held_connections{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "{{member}} {{port}} held"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 44,
       "type": "timeseries",
       "title": "New connections per second",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 93
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (port) (rate(regent_router_connections_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval]))",
         "legendFormat": "{{port}}"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (port) (rate(regent_router_held_connections_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval]))",
         "legendFormat": "{{port}} held"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 45,
       "type": "timeseries",
       "title": "Refused, cut, failed, per second",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 93
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (port, reason) (rate(regent_router_refused_connections_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval]))",
         "legendFormat": "{{port}} refused: {{reason}}"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (port) (rate(regent_router_cut_connections_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval]))",
         "legendFormat": "{{port}} cut"
        },
        {
         "refId": "C",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (port) (rate(regent_router_connect_failures_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval]))",
         "legendFormat": "{{port}} connect failed"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 46,
       "type": "timeseries",
       "title": "Bytes per second",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 100
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (port, direction) (rate(regent_router_bytes_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval]))",
         "legendFormat": "{{port}} {{direction}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "Bps",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 47,
       "type": "row",
       "title": "Service",
       "collapsed": false,
       "gridPos": {
        "h": 1,
        "w": 24,
        "x": 0,
        "y": 107
       },
       "panels": []
      },
      {
       "id": 48,
       "type": "timeseries",
       "title": "The Service names the primary",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 108
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_published{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max(regent_published_epoch{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "published epoch"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "description": "Absent where there is no primary."
      },
      {
       "id": 49,
       "type": "timeseries",
       "title": "From writable to published",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 108
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "histogram_quantile(0.5, sum by (le) (rate(regent_publish_seconds_bucket{namespace=\"$namespace\", cluster=\"$cluster\"}[1h])))",
         "legendFormat": "median"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "histogram_quantile(0.99, sum by (le) (rate(regent_publish_seconds_bucket{namespace=\"$namespace\", cluster=\"$cluster\"}[1h])))",
         "legendFormat": "99th percentile"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 50,
       "type": "timeseries",
       "title": "Attempts that failed",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 108
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (member, reason) (increase(regent_publish_errors_total{namespace=\"$namespace\", cluster=\"$cluster\"}[1h]))",
         "legendFormat": "{{member}} {{reason}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "description": "In the hour before. A conflict is followed by another look; newer_epoch is how a stale agent gives up."
      },
      {
       "id": 51,
       "type": "timeseries",
       "title": "Events",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 115
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (result) (increase(regent_events_total{namespace=\"$namespace\", cluster=\"$cluster\"}[1h]))",
         "legendFormat": "{{result}}"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum(increase(regent_events_dropped_total{namespace=\"$namespace\", cluster=\"$cluster\"}[1h]))",
         "legendFormat": "dropped"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "description": "In the hour before."
      },
      {
       "id": 52,
       "type": "row",
       "title": "Controller (all clusters)",
       "collapsed": false,
       "gridPos": {
        "h": 1,
        "w": 24,
        "x": 0,
        "y": 122
       },
       "panels": []
      },
      {
       "id": 53,
       "type": "timeseries",
       "title": "Working controller",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 123
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_controller_is_leader",
         "legendFormat": "{{pod}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 54,
       "type": "timeseries",
       "title": "Webhook certificate ends in",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 123
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "min(regent_controller_certificate_expiry_timestamp_seconds) - time()",
         "legendFormat": "left"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 55,
       "type": "timeseries",
       "title": "Injections",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 123
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (result) (increase(regent_controller_injections_total[1h]))",
         "legendFormat": "{{result}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "description": "In the hour before."
      },
      {
       "id": 56,
       "type": "timeseries",
       "title": "Objects that could not be kept",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 130
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (object) (increase(regent_controller_reconcile_errors_total[1h]))",
         "legendFormat": "{{object}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "description": "In the hour before."
      },
      {
       "id": 57,
       "type": "timeseries",
       "title": "Dead pods taken out of Services",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 130
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (reason) (increase(regent_controller_janitor_total[1h]))",
         "legendFormat": "{{reason}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "description": "In the hour before."
      },
      {
       "id": 58,
       "type": "timeseries",
       "title": "Since all databases were looked at",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 130
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max(regent_controller_sweep_age_seconds)",
         "legendFormat": "age"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 59,
       "type": "row",
       "title": "Agents",
       "collapsed": false,
       "gridPos": {
        "h": 1,
        "w": 24,
        "x": 0,
        "y": 137
       },
       "panels": []
      },
      {
       "id": 60,
       "type": "timeseries",
       "title": "Processor time per second",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 138
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "rate(process_cpu_seconds_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval])",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 61,
       "type": "timeseries",
       "title": "Memory",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 138
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "process_resident_memory_bytes{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "bytes",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 62,
       "type": "timeseries",
       "title": "File descriptors",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 138
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "process_open_fds{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 63,
       "type": "row",
       "title": "Database servers",
       "collapsed": false,
       "gridPos": {
        "h": 1,
        "w": 24,
        "x": 0,
        "y": 145
       },
       "panels": []
      },
      {
       "id": 64,
       "type": "timeseries",
       "title": "Connections of clients",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 146
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_db_connections{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_db_connections_max{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}, at most"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 65,
       "type": "timeseries",
       "title": "Transactions per second",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 146
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "rate(regent_db_transactions_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval])",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 66,
       "type": "timeseries",
       "title": "Oldest transaction, longest statement",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 146
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_db_oldest_transaction_seconds{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}, transaction"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_db_longest_statement_seconds{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}, statement"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 67,
       "type": "timeseries",
       "title": "Sessions that wait for a lock",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 153
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_db_waiting_sessions{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 68,
       "type": "timeseries",
       "title": "Pages found in the cache",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 153
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "rate(regent_db_cache_hits_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval]) / (rate(regent_db_cache_hits_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval]) + rate(regent_db_cache_misses_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval]))",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "percentunit",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 69,
       "type": "timeseries",
       "title": "Temporary files per second",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 153
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "rate(regent_db_temporary_files_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval])",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 70,
       "type": "timeseries",
       "title": "Size of databases",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 160
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max by (database) (regent_db_size_bytes{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "{{database}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "bytes",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 71,
       "type": "timeseries",
       "title": "Volumes, full",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 160
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "1 - regent_volume_free_bytes{namespace=\"$namespace\", cluster=\"$cluster\"} / regent_volume_size_bytes{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "percentunit",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 72,
       "type": "timeseries",
       "title": "Transactions since the oldest row was frozen",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 160
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "regent_db_transaction_id_age{namespace=\"$namespace\", cluster=\"$cluster\"}",
         "legendFormat": "{{member}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 73,
       "type": "row",
       "title": "Backups",
       "collapsed": false,
       "gridPos": {
        "h": 1,
        "w": 24,
        "x": 0,
        "y": 167
       },
       "panels": []
      },
      {
       "id": 74,
       "type": "timeseries",
       "title": "Newest restorable instant, age",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 168
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "time() - max(regent_backup_restorable_timestamp_seconds{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "age"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "description": "What the loss of all members would cost now."
      },
      {
       "id": 75,
       "type": "timeseries",
       "title": "Newest base, age",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 168
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "time() - max(regent_backup_base_timestamp_seconds{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "stored"
        },
        {
         "refId": "B",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "time() - max(regent_backup_verified_timestamp_seconds{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "tried out"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "description": "Tried out: it was promoted, written to and read after it had been stored."
      },
      {
       "id": 76,
       "type": "timeseries",
       "title": "Planned bases that were made",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 168
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max(regent_backup_made_ratio{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "of the days that are kept"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "percentunit",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 77,
       "type": "timeseries",
       "title": "Size in the store",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 0,
        "y": 175
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max(regent_backup_stored_bytes{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "all backups"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "bytes",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      },
      {
       "id": 78,
       "type": "timeseries",
       "title": "Requests to the store per second",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 8,
        "y": 175
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "sum by (kind) (rate(regent_backup_requests_total{namespace=\"$namespace\", cluster=\"$cluster\"}[$__rate_interval]))",
         "legendFormat": "{{kind}}"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "reqps",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "description": "Stores charge for each; most of all for put and list."
      },
      {
       "id": 79,
       "type": "timeseries",
       "title": "Gaps between the instants that can be had",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "h": 7,
        "w": 8,
        "x": 16,
        "y": 175
       },
       "targets": [
        {
         "refId": "A",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         },
         "expr": "max(regent_backup_gaps{namespace=\"$namespace\", cluster=\"$cluster\"})",
         "legendFormat": "gaps"
        }
       ],
       "fieldConfig": {
        "defaults": {
         "unit": "short",
         "custom": {
          "fillOpacity": 8,
          "lineWidth": 1,
          "showPoints": "never"
         }
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       }
      }
     ]
    }
---
# Source: regent/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: regent-databases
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
  name: regent-databases
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.4.0
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: regent-databases }
subjects:
  - { kind: ServiceAccount, name: regent, namespace: regent-system }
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
  replicas: 3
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
            - { name: REGENT_WATCH_NAMESPACES, value: "" }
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
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: regent
                  app.kubernetes.io/instance: regent
                  app.kubernetes.io/component: controller
              # Only those of the same release step, or a rolling update would need one node more.
              matchLabelKeys: [pod-template-hash]
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: controller
              app.kubernetes.io/name: regent
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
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
      {}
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
      {}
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
      {}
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
---
# Source: regent/templates/monitors.yaml
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: regent-agents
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
  namespaceSelector:
    any: true
  selector:
    matchLabels: { regent.dev/inject: enabled }
  podMetricsEndpoints:
    # By number: the agent is an init container, and some versions of the operator find named ports of ordinary ones only.
    - portNumber: 8008
      path: /metrics
      interval: 10s
      # The agent says itself which cluster and member it is.
      honorLabels: true
---
# Source: regent/templates/prometheusrule.yaml
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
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
  # What a person should hear about. Series come from agents (labels namespace, pod, cluster, member) and controllers.
  # Each alert has a line in docs/operate/monitoring.md#alerts. Intervals suit a scrape every 10 to 30 seconds.
  groups:
    - name: regent-cluster
      rules:
        - alert: RegentNoPrimary
          expr: >-
            sum by (namespace, cluster) (regent_primary) < 1
            unless on (namespace, cluster) regent_stopped == 1
          for: 30s
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: no writable primary"
            description: No member is writable under a lease. `regentctl list` shows why none is promoted.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentWritesBlocked
          expr: max by (namespace, cluster) (regent_serving) == 0 and sum by (namespace, cluster) (regent_primary) > 0
          for: 1m
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the primary takes no writes"
            description: The primary holds its lease, but a write would fail or hang. `regentctl list` shows the cause.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentClusterSilent
          expr: >-
            count by (namespace, cluster) (last_over_time(regent_build_info[1h]))
            unless on (namespace, cluster) count by (namespace, cluster) (regent_build_info)
          for: 2m
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: no agent can be scraped"
            description: All agents of the cluster were scraped within the last hour, and none is now.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentTwoWritable
          expr: sum by (namespace, cluster) (regent_writable) > 1
          for: 45s
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: two servers report that they are writable"
            description: This has lasted longer than scrape timing can explain. A server was promoted manually, or read_only was turned off.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentDegraded
          expr: >-
            max by (namespace, cluster) (regent_sync_mode{mode="degraded"}) == 1
            unless on (namespace, cluster) regent_stopped == 1
          for: 5m
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: writes are on one server only"
            description: The primary acknowledges without a second copy, and only it may be primary until a replica is back.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentNotRedundant
          expr: >-
            min by (namespace, cluster) (regent_sync_attached) < min by (namespace, cluster) (regent_sync_required_acks)
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: fewer replicas are streaming than commits require"
            description: Commits wait (strict), or the cluster is about to degrade (sync).
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentNoCandidate
          expr: >-
            sum by (namespace, cluster) (regent_candidate) < 2 and count by (namespace, cluster) (regent_candidate) > 1
            unless on (namespace, cluster) regent_stopped == 1
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: no failover is possible"
            description: No replica can be promoted. `regentctl list` shows the reason for each member.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentPaused
          expr: max by (namespace, cluster) (regent_paused) == 1
          for: 1h
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: automatic failover has been off for an hour"
            description: End it with `regentctl resume`.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentMixedVersions
          expr: count by (namespace, cluster) (count by (namespace, cluster, version, commit) (regent_build_info)) > 1
          for: 1h
          labels: { severity: info }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: agents of different versions for an hour"
            description: An upgrade has stopped half-way.
            runbook: docs/operate/monitoring.md#alerts
    - name: regent-member
      rules:
        - alert: RegentAgentMissing
          expr: >-
            count by (namespace, cluster, member) (last_over_time(regent_build_info[1h]))
            unless on (namespace, cluster, member) count by (namespace, cluster, member) (regent_build_info)
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the agent of {{ $labels.member }} cannot be scraped"
            description: It was scraped within the last hour, and is not now. For a member that was removed on purpose, the alert clears after an hour.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentDatabaseDown
          expr: >-
            regent_db_up == 0 unless on (namespace, cluster, member) regent_role{role="witness"} == 1
            unless on (namespace, cluster) regent_stopped == 1
          for: 1m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the server of {{ $labels.member }} does not answer"
            description: The server's own output is in the log of the database container.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentReplicaBroken
          expr: >-
            max by (namespace, cluster, member) (regent_role{role=~"detached|frozen"}) == 1
            unless on (namespace, cluster) regent_stopped == 1
          for: 2m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.member }} is not replicating"
            description: "`regentctl list` shows the reason."
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentDataDiffer
          expr: max by (namespace, cluster, member) (regent_verify_differences) > 0
          for: 1m
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the data of {{ $labels.member }} differs from the primary's"
            description: "`regentctl verify` lists the tables, and shows the repair or what blocks it."
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentReplicationLag
          expr: regent_replication_lag_seconds > 30
          for: 2m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.member }} is {{ $value | humanizeDuration }} behind"
            description: A failover to it would take this long to apply what it has received.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentFailoverWouldBeSlow
          expr: min by (namespace, cluster) (regent_estimated_failover_seconds) > 5
          for: 1m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: a failover would take {{ $value | humanizeDuration }}"
            description: Every replica that could be promoted has a backlog to apply first.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentReportOld
          expr: regent_report_age_seconds > 10
          for: 1m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.member }} has not reported to the leader for {{ $value | humanizeDuration }}"
            description: Its agent reaches no leader, or the peer port is blocked.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentProbesFail
          expr: sum by (namespace, cluster, member) (rate(regent_probe_failures_total[5m])) > 0.1
          for: 2m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: health probes of {{ $labels.member }} keep failing"
            description: If probes fail continuously for the health budget, the server's epoch ends.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentCondition
          expr: max by (namespace, cluster, member, what) (regent_errors) == 1
          for: 1m
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.member }} needs attention: {{ $labels.what }}"
            description: A condition that lasts and does not heal by itself.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentRejoinFails
          expr: sum by (namespace, cluster, member) (increase(regent_rejoin_total{result="failed"}[15m])) > 1
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.member }} cannot rejoin"
            description: Replication setup or recloning failed more than once in 15 minutes. See the agent's log.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentCopyStuck
          expr: changes(regent_rejoin_progress_ratio[10m]) == 0 and count_over_time(regent_rejoin_progress_ratio[10m]) > 15
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the reclone of {{ $labels.member }} makes no progress"
            description: Check the network, free disk space and the donor's log.
            runbook: docs/operate/monitoring.md#alerts
    - name: regent-lease
      rules:
        - alert: RegentLeaseRenewalsLate
          expr: >-
            histogram_quantile(0.99, sum by (namespace, cluster, le) (rate(regent_renew_duration_seconds_bucket[5m]))) > 0.1
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: lease renewals take {{ $value | humanizeDuration }}"
            description: The network or the CPUs are overloaded. A renewal that comes too late fences the primary.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentLeaseRenewalsFail
          expr: sum by (namespace, cluster, member, reason) (increase(regent_renew_failures_total[5m])) > 3
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: lease renewals of {{ $labels.member }} fail ({{ $labels.reason }})"
            description: Without a renewal the primary is stopped when its lease expires.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentFenceFailed
          expr: sum by (namespace, cluster, member, method) (increase(regent_fence_total{result="failed"}[5m])) > 0
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: fencing {{ $labels.member }} by {{ $labels.method }} failed"
            description: The agent escalates to the next method automatically. If "kill" failed, the machine must be restarted.
            runbook: docs/operate/monitoring.md#alerts
    - name: regent-change
      rules:
        - alert: RegentFailover
          expr: sum by (namespace, cluster) (increase(regent_failovers_total[10m])) > 0
          labels: { severity: info }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: a failover took place"
            description: "`regentctl history` says why, and how long it took."
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentFailoversTooOften
          expr: sum by (namespace, cluster) (increase(regent_failovers_total[30m])) > 2.5
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: three failovers or more in 30 minutes"
            description: The cause persists across primaries. `regentctl history` has the reasons; `failover.min_interval_ms` limits the rate.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentFailoverSlow
          expr: >-
            regent_last_failover_duration_seconds > 5 and on (namespace, cluster, member)
            time() - regent_last_failover_timestamp_seconds < 3600
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the failover to {{ $labels.member }} took {{ $value | humanizeDuration }}"
            description: The phases are in `regentctl history`.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentDataLost
          expr: >-
            (regent_last_failover_lost_bytes > 0 or regent_last_failover_lost_transactions > 0) and on (namespace, cluster, member)
            time() - regent_last_failover_timestamp_seconds < 86400
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the failover to {{ $labels.member }} may have lost {{ $value }} (bytes or transactions)"
            description: An upper bound. Only `async`, or a failover that was told to accept loss, can do this.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentSwitchoverFailed
          expr: sum by (namespace, cluster) (increase(regent_switchovers_total{result="failed"}[10m])) > 0
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: a switchover was rolled back"
            description: The old primary serves again. `regentctl history` names the step.
            runbook: docs/operate/monitoring.md#alerts
    - name: regent-raft
      rules:
        - alert: RegentNoLeader
          expr: max by (namespace, cluster) (regent_raft_has_leader) < 1
          for: 30s
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: no majority of the agents is connected"
            description: The primary stops when its lease expires, and no replica is promoted.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentAgentIsolated
          expr: regent_raft_has_leader < 1 unless on (namespace, cluster) max by (namespace, cluster) (regent_raft_has_leader) < 1
          for: 1m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the agent of {{ $labels.member }} sees no Raft leader, but others do"
            description: Its peer port (7001) is unreachable, or its certificate is rejected.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentElectionsTooOften
          expr: max by (namespace, cluster) (increase(regent_raft_leader_changes_total[10m])) > 3
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the Raft leader keeps changing"
            description: Overloaded processors, a slow disk under the Raft log, or a bad network.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentRaftDiskSlow
          expr: >-
            histogram_quantile(0.99, sum by (namespace, cluster, member, le) (rate(regent_raft_fsync_duration_seconds_bucket[5m]))) > 0.1
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the Raft log of {{ $labels.member }} syncs in {{ $value | humanizeDuration }}"
            description: Give the agent a volume of its own.
            runbook: docs/operate/monitoring.md#alerts
    - name: regent-routing
      rules:
        - alert: RegentRouterRefuses
          expr: sum by (namespace, cluster, member, reason) (rate(regent_router_refused_connections_total[5m])) > 0
          for: 2m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the router of {{ $labels.member }} refuses connections ({{ $labels.reason }})"
            description: no_quorum means that its agent cannot reach a majority; hold_over that no primary became writable in time; silent and no_turn that clients connect without logging in.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentServiceAstray
          expr: min by (namespace, cluster, member) (regent_published) == 0
          for: 30s
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the Service does not point to the primary {{ $labels.member }}"
            description: The primary is writable but could not update its EndpointSlice. Routers still reach it.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentPublishRefused
          expr: sum by (namespace, cluster, member, reason) (increase(regent_publish_errors_total{reason=~"denied|unusable"}[10m])) > 0
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.member }} may not repoint the Service ({{ $labels.reason }})"
            description: Check its RBAC permissions, the admission policy, and whether an unrelated object has the same name.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentPublishFails
          expr: sum by (namespace, cluster, member) (increase(regent_publish_errors_total{reason=~"timeout|error"}[10m])) > 5
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: API server requests of {{ $labels.member }} keep failing"
            description: Failovers still work. The Service is updated when the API server responds again.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentCertificateExpires
          expr: regent_certificate_expiry_timestamp_seconds - time() < 30 * 86400
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the certificate of {{ $labels.member }}, or its CA, expires in {{ $value | humanizeDuration }}"
            description: After that, other members reject it. `regentctl certs rotate` renews certificates without downtime.
            runbook: docs/operate/monitoring.md#alerts
    - name: regent-backups
      rules:
        - alert: RegentBackupBehind
          expr: >-
            max by (namespace, cluster) (time() - regent_backup_restorable_timestamp_seconds) > 300
            unless on (namespace, cluster) time() - regent_backup_restorable_timestamp_seconds < regent_backup_interval_seconds + 300
          for: 2m
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the writes of the last {{ $value | humanizeDuration }} are not backed up"
            description: They are lost if all members are lost now. regentctl backup status gives the cause.
            runbook: docs/backup/backups.md#what-to-watch
        - alert: RegentBackupMissing
          expr: >-
            count by (namespace, cluster) (last_over_time(regent_backup_restorable_timestamp_seconds[6h]))
            unless on (namespace, cluster) count by (namespace, cluster) (regent_backup_restorable_timestamp_seconds)
            unless on (namespace, cluster) regent_stopped == 1
          for: 5m
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: WAL or binlog archiving has stopped"
            description: No archive process runs beside the primary, or there is no primary.
            runbook: docs/backup/backups.md#what-to-watch
        - alert: RegentBackupOld
          # Agents before 0.4.0 do not export their schedule.
          expr: >-
            max by (namespace, cluster) (
            (time() - regent_backup_base_timestamp_seconds and regent_backup_base_due_timestamp_seconds < time())
            or (time() - regent_backup_base_timestamp_seconds > 26 * 3600 unless regent_backup_base_due_timestamp_seconds))
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the newest base backup is {{ $value | humanizeDuration }} old"
            description: Each day of WAL or binlog to replay makes a restore slower. regentctl backup status shows why the last backup failed.
            runbook: docs/backup/backups.md#what-to-watch
        - alert: RegentBackupUntried
          expr: >-
            max by (namespace, cluster) (regent_backup_base_timestamp_seconds)
            > max by (namespace, cluster) (regent_backup_verified_timestamp_seconds)
            unless on (namespace, cluster) regent_backup_verification_due_timestamp_seconds > time() + 2 * 3600
          for: 2h
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the newest base backup could not be verified"
            description: It failed the write test, or it was streamed and no restore drill has passed yet. See regentctl backup status.
            runbook: docs/backup/backups.md#what-to-watch
        - alert: RegentRestoreDrillFailed
          expr: max by (namespace, cluster) (regent_backup_drill_failed) > 0
          for: 10m
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the last restore or restore drill failed"
            description: The backups may not be restorable. regentctl backup status gives the cause.
            runbook: docs/backup/backups.md#restore-drills
        - alert: RegentBackupProblem
          expr: max by (namespace, cluster) (regent_backup_problem) > 0
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the backups need attention"
            description: A backup or dump failed, or the repository is damaged or has forked. regentctl backup status gives the cause.
            runbook: docs/backup/backups.md#what-to-watch
        - alert: RegentBackupGap
          expr: max by (namespace, cluster) (regent_backup_gaps) > 0
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the point-in-time recovery window has gaps"
            description: WAL or binlog was lost before it was archived. regentctl backup list shows the gaps.
            runbook: docs/backup/backups.md#what-to-watch
        - alert: RegentBackupsMissed
          expr: min by (namespace, cluster) (regent_backup_made_ratio) < 0.99
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $value | humanizePercentage }} of the scheduled base backups succeeded"
            description: The log of regent archive on the replicas says why the others failed.
            runbook: docs/backup/backups.md#what-to-watch
    - name: regent-servers
      rules:
        - alert: RegentConnectionsNearLimit
          expr: regent_db_connections / regent_db_connections_max > 0.8
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.member }} uses {{ $value | humanizePercentage }} of its connection limit"
            description: Beyond the limit clients are refused. Raise max_connections, or give applications smaller pools.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentVolumeFilling
          expr: 1 - regent_volume_free_bytes / regent_volume_size_bytes > 0.8
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the volume of {{ $labels.member }} is {{ $value | humanizePercentage }} full"
            description: A server with a full disk accepts no writes. Expand the volume, or remove data.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentOldTransaction
          expr: regent_db_oldest_transaction_seconds > 3600
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: a transaction on {{ $labels.member }} has been open for {{ $value | humanizeDuration }}"
            description: Old versions of rows are kept for it, and tables grow. End it, or have its application commit.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentTransactionIdsRunOut
          expr: regent_db_transaction_id_age > 1e9
          for: 10m
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: half of PostgreSQL's transaction ids are used up"
            description: Writes stop at 2.1 billion (wraparound). Run VACUUM FREEZE, and look for old transactions, prepared transactions and replication slots that block it.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentStatementLong
          expr: regent_db_longest_statement_seconds > 5
          for: 2m
          labels: { severity: info }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: a statement on {{ $labels.member }} has been running for {{ $value | humanizeDuration }}"
            description: Statements of more than 5 s were seen for 2 minutes. An index may be missing, or one waits for another.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentSessionsWait
          expr: regent_db_waiting_sessions > 10
          for: 2m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $value }} sessions on {{ $labels.member }} are waiting for locks"
            description: A lock has been held for a long time, often by an idle transaction or DDL.
            runbook: docs/operate/monitoring.md#alerts
        # Kubernetes' own figures: of the kubelets, and of kube-state-metrics.
        - alert: RegentServerBusy
          expr: >-
            sum by (namespace, pod) (rate(container_cpu_usage_seconds_total{container!="",container!~"regent-.*|POD"}[5m]))
            / on (namespace, pod) sum by (namespace, pod) (kube_pod_container_resource_requests{resource="cpu",container!~"regent-.*"})
            > 0.8 and on (namespace, pod) regent_db_up
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.pod }}: the server uses {{ $value | humanizePercentage }} of its CPU request"
            description: On a busy node it would get no more. Look for long statements, or give it more `cpu`.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentServerMemoryFull
          expr: >-
            sum by (namespace, pod) (container_memory_working_set_bytes{container!="",container!~"regent-.*|POD"})
            / on (namespace, pod) sum by (namespace, pod) (kube_pod_container_resource_limits{resource="memory",container!~"regent-.*"})
            > 0.85 and on (namespace, pod) regent_db_up
          for: 15m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.pod }}: the server uses {{ $value | humanizePercentage }} of its memory"
            description: Beyond the limit it is killed, and another member takes over. Fewer connections, smaller caches, or more `memory`.
            runbook: docs/operate/monitoring.md#alerts
    - name: regent-databases
      rules:
        - alert: RegentDatabaseUnsettled
          expr: >-
            min by (namespace, database)
            (regent_database_condition{condition="Settled",reason!~"WaitsForWindow|WaitsForWord|UpgradeWaits"}) == 0
          for: 1h
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.database }} has not matched its spec for an hour"
            description: A change is stuck or slow. `kubectl get databases` shows the step and the remedy.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentDatabaseUnrecoverable
          expr: min by (namespace, database) (regent_database_condition{condition="Recoverable",reason!~"NoStore|Sleeping"}) == 0
          for: 1h
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.namespace }}/{{ $labels.database }} cannot be restored to a recent point in time"
            description: Its backups are failing or stalled. `kubectl get databases` shows the cause.
            runbook: docs/operate/monitoring.md#alerts
    - name: regent-controller
      rules:
        - alert: RegentControllerSilent
          expr: >-
            count(last_over_time(regent_controller_is_leader[1d])) > 0 unless on () count(regent_controller_is_leader) > 0
          for: 5m
          labels: { severity: critical }
          annotations:
            summary: No Regent controller can be scraped
            description: Databases run and fail over as before. Their new pods wait until a controller answers the webhook.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentControllerIdle
          expr: max(regent_controller_is_leader) < 1
          for: 2m
          labels: { severity: warning }
          annotations:
            summary: Regent controllers are running, but none is the leader
            description: None holds the Lease; the controllers' logs say why.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentControllerErrors
          expr: sum by (object) (increase(regent_controller_reconcile_errors_total[15m])) > 3
          labels: { severity: warning }
          annotations:
            summary: "The controller fails to reconcile objects: {{ $labels.object }}"
            description: The controller's log names the cluster and the reason.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentPolicyMissing
          expr: min by (policy) (regent_controller_policy_in_force) == 0
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "The admission policy {{ $labels.policy }} is not in force"
            description: An agent that was frozen could take a primary Service back. Run helm upgrade to recreate the policy.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentInjectionRefused
          expr: sum(increase(regent_controller_injections_total{result="refused"}[15m])) > 0
          labels: { severity: warning }
          annotations:
            summary: A pod labeled for Regent injection was refused
            description: An Event in the pod's namespace says what to add.
            runbook: docs/operate/monitoring.md#alerts
        - alert: RegentWebhookCertificateExpires
          expr: min(regent_controller_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
          for: 10m
          labels: { severity: critical }
          annotations:
            summary: The webhook's certificate expires in {{ $value | humanizeDuration }}
            description: Its renewal is long overdue. After it expires, no new database pod starts.
            runbook: docs/operate/monitoring.md#alerts
---
# Source: regent/templates/monitors.yaml
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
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
  selector:
    matchLabels:
      app.kubernetes.io/name: regent
      app.kubernetes.io/instance: regent
      app.kubernetes.io/component: controller
      regent.dev/metrics: controller
  endpoints:
    # Figures of a Database name its own namespace.
    - { port: metrics, interval: 30s, honorLabels: true }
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
