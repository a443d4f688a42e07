# For production: three controllers on three nodes, watched by Prometheus.
#   helm install regent charts/regent -n regent-system -f charts/regent/values-ha.yaml
replicaCount: 3
antiAffinity: hard
# Schedules the controllers before ordinary pods. Some clouds allow this class only in kube-system.
# priorityClassName: system-cluster-critical
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: { app.kubernetes.io/name: regent, app.kubernetes.io/component: controller }
metrics:
  serviceMonitor: { enabled: true }
  podMonitor: { enabled: true }
  prometheusRule: { enabled: true }
  grafanaDashboard: { enabled: true }
