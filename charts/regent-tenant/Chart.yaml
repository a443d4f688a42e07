apiVersion: v2
name: regent-tenant
description: A namespace for a team and its databases, with quotas, limits, rights and a border.
type: application
version: 0.16.0
appVersion: "0.16.0"
kubeVersion: ">=1.30.0-0"
