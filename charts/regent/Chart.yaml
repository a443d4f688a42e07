apiVersion: v2
name: regent
description: Keeps one writable primary in MySQL, MariaDB and PostgreSQL StatefulSets, by an agent injected beside each server.
type: application
version: 0.16.0
appVersion: 0.16.0
# ValidatingAdmissionPolicy is stable from 1.30 on, and native sidecars are on. The "-0" lets vendors' versions pass.
kubeVersion: ">=1.30.0-0"
keywords: [mysql, mariadb, postgresql, high-availability, failover, raft]
annotations:
  artifacthub.io/category: database
  artifacthub.io/license: Apache-2.0
  artifacthub.io/prerelease: "true"
  artifacthub.io/operator: "true"
  artifacthub.io/operatorCapabilities: Seamless Upgrades
  artifacthub.io/images: |
    - name: regent
      image: regent:0.16.0
  artifacthub.io/changes: |
    - kind: added
      description: Controller with injection webhook, admission policy, alerts and dashboard
