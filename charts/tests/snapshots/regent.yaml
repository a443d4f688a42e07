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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
automountServiceAccountToken: false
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
rules:
# Watches its databases, and labels their pods with their role.
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, patch]
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get, list, watch]
# For `inheritedMetadata`.
- apiGroups: [regent.dev]
  resources: [databases]
  verbs: [get]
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
        app.kubernetes.io/version: "0.16.0"
        app.kubernetes.io/part-of: regent
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: regent-0.16.0
    spec:
      serviceAccountName: regent
      automountServiceAccountToken: true
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: controller
          image: regent:0.16.0
          imagePullPolicy: IfNotPresent
          command: [/regent-controller]
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: REGENT_IMAGE, value: "regent:0.16.0" }
            - { name: REGENT_IMAGE_PULL_POLICY, value: "IfNotPresent" }
            - { name: REGENT_AGENT_RESOURCES, value: "{\"limits\":{\"cpu\":\"1\",\"memory\":\"256Mi\"},\"requests\":{\"cpu\":\"200m\",\"memory\":\"64Mi\"}}" }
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
# Source: regent/templates/policy.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: regent-primary-epoch
  labels:
    app.kubernetes.io/name: regent
    app.kubernetes.io/instance: regent
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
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
    app.kubernetes.io/version: "0.16.0"
    app.kubernetes.io/part-of: regent
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: regent-0.16.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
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
    - name: ready
      image: regent:0.16.0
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
