{{- /*
Hooks take all pods out of node mode before it is removed. Their rules would otherwise outlive their proxies. Another hook cancels
that when node mode returns. `lookup` finds nothing without a cluster: `kubectl apply` would run a rendered hook at once.
*/}}
{{- $events := dict }}
{{- if and .Values.mesh.nodeMode (lookup "v1" "Namespace" "" "kube-system") }}
{{- $_ := set $events "release" "pre-delete" }}
{{- $namespace := lookup "v1" "Namespace" "" (printf "%s-node" .Release.Namespace) }}
{{- $isReleased := dig "metadata" "annotations" "tombolo.io/release-pods" "" $namespace }}
{{- $_ := set $events "keep" (ternary "pre-rollback" "pre-rollback,pre-upgrade" (empty $isReleased)) }}
{{- else if lookup "rbac.authorization.k8s.io/v1" "ClusterRole" "" "tombolo-node-mode" }}
{{- $_ := set $events "release" "pre-upgrade,pre-rollback" }}
{{- end }}
{{- range $action, $event := $events }}
{{- $name := printf "tombolo-%s-pods" $action }}
{{- $hook := dict "helm.sh/hook" $event "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  annotations: {{ toJson $hook }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  annotations: {{ toJson $hook }}
rules:
  - { apiGroups: [""], resources: [namespaces], resourceNames: ["{{ $.Release.Namespace }}-node"], verbs: [patch] }
  - { apiGroups: [""], resources: [pods], verbs: [list] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  annotations: {{ toJson $hook }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ $.Release.Namespace | quote }} }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  annotations: {{ toJson (merge (dict "helm.sh/hook-weight" "1") $hook) }}
spec:
  backoffLimit: 1
  template:
    metadata:
      labels:
        {{- include "tombolo.podLabels" $ | nindent 8 }}
        app.kubernetes.io/component: release-pods
      {{- with $.Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      enableServiceLinks: false
      {{- with $.Values.imagePullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . | quote }}
        {{- end }}
      {{- end }}
      securityContext:
        {{- include "tombolo.podSecurity" $ | nindent 8 }}
      nodeSelector: {{ toJson $.Values.nodeSelector }}
      tolerations: {{ toJson $.Values.tolerations }}
      containers:
        - name: release-pods
          image: {{ $.Values.image | quote }}
          imagePullPolicy: {{ $.Values.imagePullPolicy }}
          args: [release-pods, {{ if eq $action "keep" }}--cancel, {{ end }}{{ $.Release.Namespace | quote }}]
          resources:
            {{- include "tombolo.resources" $.Values.resources.agent | nindent 12 }}
          securityContext:
            {{- include "tombolo.containerSecurity" $ | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
{{- end }}
