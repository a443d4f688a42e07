apiVersion: v2
name: regent-tenant
description: A namespace for a team and its databases, with quotas, limits, rights and a border.
type: application
version: 0.12.2
appVersion: "0.12.2"
kubeVersion: ">=1.30.0-0"
