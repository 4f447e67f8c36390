{{- /* Written by `cargo run -p tombolo-install --example chart`; change the code, not this file. */}}
{{- /* `tombolo install --explain-rbac` says why each rule is there. */}}
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-agent
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-agent
rules:
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceexports
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceexports/status
  - serviceimports/status
  verbs:
  - patch
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceimports
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - ""
  resources:
  - services
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - ""
  resources:
  - namespaces
  - nodes
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - list
  - watch
- apiGroups:
  - apps
  resources:
  - deployments
  - statefulsets
  verbs:
  - list
  - watch
- apiGroups:
  - monitoring.coreos.com
  resources:
  - servicemonitors
  verbs:
  - list
  - watch
- apiGroups:
  - networking.k8s.io
  resources:
  - networkpolicies
  verbs:
  - list
  - watch
- apiGroups:
  - cilium.io
  resources:
  - ciliumnodes
  verbs:
  - list
  - watch
- apiGroups:
  - networking.k8s.io
  resources:
  - servicecidrs
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - about.k8s.io
  resources:
  - clusterproperties
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - gateway.networking.k8s.io
  resources:
  - httproutes
  - grpcroutes
  verbs:
  - list
  - watch
- apiGroups:
  - mesh.tombolo.io
  resources:
  - trafficpolicies
  - accesspolicies
  - telemetrypolicies
  verbs:
  - list
  - watch
- apiGroups:
  - networking.istio.io
  resources:
  - virtualservices
  - destinationrules
  - serviceentries
  - sidecars
  verbs:
  - list
  - watch
- apiGroups:
  - security.istio.io
  resources:
  - peerauthentications
  - authorizationpolicies
  - requestauthentications
  verbs:
  - list
  - watch
- apiGroups:
  - telemetry.istio.io
  resources:
  - telemetries
  verbs:
  - list
  - watch
- apiGroups:
  - authentication.k8s.io
  resources:
  - tokenreviews
  verbs:
  - create
- apiGroups:
  - gateway.networking.k8s.io
  resources:
  - httproutes/status
  - grpcroutes/status
  verbs:
  - patch
- apiGroups:
  - mesh.tombolo.io
  resources:
  - trafficpolicies/status
  - accesspolicies/status
  - telemetrypolicies/status
  verbs:
  - patch
- apiGroups:
  - networking.istio.io
  resources:
  - destinationrules/status
  - serviceentries/status
  - virtualservices/status
  verbs:
  - patch
- apiGroups:
  - security.istio.io
  resources:
  - peerauthentications/status
  verbs:
  - patch
- apiGroups:
  - events.k8s.io
  resources:
  - events
  verbs:
  - create
  - patch
{{- if ne .Values.writeExports false }}
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceexports
  verbs:
  - create
  - delete
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-agent
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: tombolo-agent
subjects:
- kind: ServiceAccount
  name: tombolo-agent
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-agent
  namespace: "{{ .Release.Namespace }}"
rules:
- apiGroups:
  - coordination.k8s.io
  resourceNames:
  - tombolo-agent
  resources:
  - leases
  verbs:
  - get
  - update
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - ""
  resources:
  - pods/status
  verbs:
  - patch
- apiGroups:
  - ""
  resourceNames:
  - tombolo-join
  resources:
  - secrets
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - ""
  resourceNames:
  - tombolo-identity
  resources:
  - secrets
  verbs:
  - get
  - list
  - watch
  - patch
- apiGroups:
  - ""
  resourceNames:
  - tombolo-released-ports
  resources:
  - configmaps
  verbs:
  - get
  - list
  - watch
  - patch
- apiGroups:
  - ""
  resourceNames:
  - tombolo-sidecars
  resources:
  - configmaps
  verbs:
  - get
  - list
  - watch
  - patch
- apiGroups:
  - ""
  resourceNames:
  - tombolo-state
  - tombolo-state-a0
  - tombolo-state-a1
  - tombolo-state-a2
  - tombolo-state-a3
  - tombolo-state-a4
  - tombolo-state-a5
  - tombolo-state-a6
  - tombolo-state-a7
  - tombolo-state-b0
  - tombolo-state-b1
  - tombolo-state-b2
  - tombolo-state-b3
  - tombolo-state-b4
  - tombolo-state-b5
  - tombolo-state-b6
  - tombolo-state-b7
  resources:
  - configmaps
  verbs:
  - get
  - patch
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
  - create
- apiGroups:
  - ""
  resources:
  - secrets
  - configmaps
  verbs:
  - create
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-agent
  namespace: "{{ .Release.Namespace }}"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: tombolo-agent
subjects:
- kind: ServiceAccount
  name: tombolo-agent
  namespace: "{{ .Release.Namespace }}"
{{- if .Values.mesh.edge }}
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-edge
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-edge
rules:
- apiGroups:
  - gateway.networking.k8s.io
  resources:
  - gatewayclasses
  - gateways
  - listenersets
  - httproutes
  - grpcroutes
  - tlsroutes
  - tcproutes
  - udproutes
  - referencegrants
  - backendtlspolicies
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - gateway.networking.k8s.io
  resources:
  - gatewayclasses/status
  - gateways/status
  - listenersets/status
  - httproutes/status
  - grpcroutes/status
  - tlsroutes/status
  - tcproutes/status
  - udproutes/status
  - backendtlspolicies/status
  verbs:
  - patch
- apiGroups:
  - gateway.networking.k8s.io
  resources:
  - gatewayclasses
  verbs:
  - create
- apiGroups:
  - networking.istio.io
  resources:
  - gateways
  - virtualservices
  - serviceentries
  - destinationrules
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - mesh.tombolo.io
  resources:
  - accesspolicies
  - trafficpolicies
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - security.istio.io
  resources:
  - authorizationpolicies
  - requestauthentications
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - multicluster.x-k8s.io
  resources:
  - serviceimports
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - ""
  resources:
  - namespaces
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - ""
  resources:
  - secrets
  - configmaps
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - ""
  resources:
  - services
  - serviceaccounts
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - apps
  resources:
  - deployments
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - policy
  resources:
  - poddisruptionbudgets
  verbs:
  - get
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - authentication.k8s.io
  resources:
  - tokenreviews
  verbs:
  - create
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-edge
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: tombolo-edge
subjects:
- kind: ServiceAccount
  name: tombolo-edge
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-edge
  namespace: "{{ .Release.Namespace }}"
rules:
- apiGroups:
  - ""
  resources:
  - secrets
  verbs:
  - create
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
  - create
- apiGroups:
  - coordination.k8s.io
  resourceNames:
  - tombolo-edge
  resources:
  - leases
  verbs:
  - get
  - update
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-edge
  namespace: "{{ .Release.Namespace }}"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: tombolo-edge
subjects:
- kind: ServiceAccount
  name: tombolo-edge
  namespace: "{{ .Release.Namespace }}"
{{- end }}
{{- if include "tombolo.keyInCluster" . }}
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-webhook-key
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-webhook-key
rules:
- apiGroups:
  - admissionregistration.k8s.io
  resourceNames:
  - tombolo-sidecar
  resources:
  - mutatingwebhookconfigurations
  verbs:
  - get
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-webhook-key
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: tombolo-webhook-key
subjects:
- kind: ServiceAccount
  name: tombolo-webhook-key
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-webhook-key
  namespace: "{{ .Release.Namespace }}"
rules:
- apiGroups:
  - ""
  resourceNames:
  - tombolo-webhook
  resources:
  - secrets
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - secrets
  verbs:
  - create
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-webhook-key
  namespace: "{{ .Release.Namespace }}"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: tombolo-webhook-key
subjects:
- kind: ServiceAccount
  name: tombolo-webhook-key
  namespace: "{{ .Release.Namespace }}"
{{- end }}
{{- if .Values.mesh.nodeMode }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-node-mode
rules:
- apiGroups:
  - ""
  resources:
  - pods/status
  verbs:
  - patch
- apiGroups:
  - ""
  resourceNames:
  - tombolo-node-mode
  resources:
  - configmaps
  verbs:
  - create
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-node-mode
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: tombolo-node-mode
subjects:
- kind: ServiceAccount
  name: tombolo-agent
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-node-mode
  namespace: "{{ .Release.Namespace }}"
rules:
- apiGroups:
  - ""
  resourceNames:
  - tombolo-node-mode
  resources:
  - secrets
  verbs:
  - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-node-mode
  namespace: "{{ .Release.Namespace }}"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: tombolo-node-mode
subjects:
- kind: ServiceAccount
  name: tombolo-agent
  namespace: "{{ .Release.Namespace }}"
{{- end }}
