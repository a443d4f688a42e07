# -- The namespace. Empty: the release's name.
namespace: ""
# -- Namespace labels, such as the Pod Security level.
labels:
  pod-security.kubernetes.io/enforce: restricted

# -- Subjects that can read Databases (view), change them (edit) and read Secrets (admin): `group:NAME`, `user:NAME` or
# `account:NAMESPACE/NAME`.
view: []
edit: []
admin: []

# -- ResourceQuota of the namespace. Leave capacity for one extra server, which a restore or a new member needs.
quota:
  databases: 5
  storage: 500Gi
  cpu: "16"
  memory: 64Gi

# -- Default requests for containers that set none. They count toward the quota.
defaults:
  cpu: 100m
  memory: 256Mi

network:
  # -- Block ingress from other namespaces. Each Database still opens its agents' API port, for Prometheus and the controller.
  isolated: true
  # -- Additional NetworkPolicy peers to allow.
  from: []
