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
  name: tombolo-broker-chart-{{ .Release.Namespace }}
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-broker-chart-{{ .Release.Namespace }}
rules:
- apiGroups:
  - scheduling.k8s.io
  resourceNames:
  - tombolo-broker
  resources:
  - priorityclasses
  verbs:
  - get
  - create
  - patch
- apiGroups:
  - ""
  resources:
  - nodes
  - persistentvolumes
  verbs:
  - list
- apiGroups:
  - storage.k8s.io
  resources:
  - storageclasses
  - csidrivers
  verbs:
  - list
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - targetgroupbindings.elbv2.k8s.aws
  - nodeclasses.eks.amazonaws.com
  - allowlistedworkloads.auto.gke.io
  - clusterversions.config.openshift.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-broker-chart-{{ .Release.Namespace }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: tombolo-broker-chart-{{ .Release.Namespace }}
subjects:
- kind: ServiceAccount
  name: tombolo-broker-chart-{{ .Release.Namespace }}
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-broker-chart-{{ .Release.Namespace }}
  namespace: "{{ .Release.Namespace }}"
rules:
- apiGroups:
  - ""
  resources:
  - services
  - configmaps
  - secrets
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
  - statefulsets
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
  - pods
  - persistentvolumeclaims
  verbs:
  - get
  - list
  - watch
  - delete
- apiGroups:
  - ""
  resources:
  - pods/exec
  verbs:
  - get
  - create
- apiGroups:
  - ""
  resources:
  - events
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - networking.k8s.io
  resources:
  - networkpolicies
  verbs:
  - get
  - create
  - patch
- apiGroups:
  - policy
  resources:
  - poddisruptionbudgets
  verbs:
  - get
  - create
  - patch
- apiGroups:
  - ""
  resources:
  - namespaces
  verbs:
  - get
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-broker-chart-{{ .Release.Namespace }}
  namespace: "{{ .Release.Namespace }}"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: tombolo-broker-chart-{{ .Release.Namespace }}
subjects:
- kind: ServiceAccount
  name: tombolo-broker-chart-{{ .Release.Namespace }}
  namespace: "{{ .Release.Namespace }}"
{{- if .Values.drills }}
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-drills
  namespace: "{{ .Release.Namespace }}"
{{- end }}
