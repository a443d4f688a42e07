apiVersion: v2
name: regent-database
description: Example of a MySQL, MariaDB or PostgreSQL StatefulSet with Regent injected. Needs the chart regent.
type: application
version: 0.16.0
appVersion: 0.16.0
kubeVersion: ">=1.30.0-0"
keywords: [mysql, mariadb, postgresql, high-availability, failover]
annotations:
  artifacthub.io/category: database
  artifacthub.io/license: Apache-2.0
  artifacthub.io/prerelease: "true"
  artifacthub.io/changes: |
    - kind: added
      description: StatefulSet with injection for three engines
