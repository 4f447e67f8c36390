{{- /* Only for Helm with a cluster: `kubectl apply` would run the hook of rendered manifests at once. */}}
{{- if and .Values.mesh.nodeMode (lookup "v1" "Namespace" "" "kube-system") }}
{{- $hook := dict "helm.sh/hook" "pre-delete" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: tombolo-release-pods
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ toJson $hook }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: tombolo-release-pods
  annotations: {{ toJson $hook }}
rules:
  - { apiGroups: [""], resources: [namespaces], resourceNames: ["{{ .Release.Namespace }}-node"], verbs: [patch] }
  - { apiGroups: [""], resources: [pods], verbs: [list] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: tombolo-release-pods
  annotations: {{ toJson $hook }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tombolo-release-pods }
subjects:
  - { kind: ServiceAccount, name: tombolo-release-pods, namespace: {{ .Release.Namespace | quote }} }
---
# Takes all pods out of node mode. Their rules would otherwise outlive their proxies.
apiVersion: batch/v1
kind: Job
metadata:
  name: tombolo-release-pods
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ toJson (merge (dict "helm.sh/hook-weight" "1") $hook) }}
spec:
  backoffLimit: 1
  template:
    spec:
      serviceAccountName: tombolo-release-pods
      restartPolicy: Never
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . | quote }}
        {{- end }}
      {{- end }}
      securityContext:
        {{- include "tombolo.podSecurity" . | nindent 8 }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      containers:
        - name: release-pods
          image: {{ .Values.image | quote }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          args: [release-pods, {{ .Release.Namespace | quote }}]
          resources:
            {{- include "tombolo.resources" .Values.resources.agent | nindent 12 }}
          securityContext:
            {{- include "tombolo.containerSecurity" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
{{- end }}
