{{- define "tombolo.brokerJobContainer" -}}
image: {{ required "image: name the image that `make dist` builds" .Values.image | quote }}
imagePullPolicy: {{ .Values.pullPolicy | default "IfNotPresent" }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  {{- include "tombolo.containerSecurity" . | nindent 2 }}
{{- $resources := .Values.resources | default dict }}
resources:
  requests:
    cpu: {{ $resources.cpu | default "100m" | quote }}
    memory: {{ $resources.memory | default "128Mi" | quote }}
  {{- if or $resources.cpuLimit $resources.memoryLimit }}
  limits:
    {{- with $resources.cpuLimit }}
    cpu: {{ . | quote }}
    {{- end }}
    {{- with $resources.memoryLimit }}
    memory: {{ . | quote }}
    {{- end }}
  {{- end }}
volumeMounts:
  - { name: config, mountPath: /etc/tombolo }
  - { name: keys, mountPath: /run/tombolo }
{{- end }}
{{- /* An entry whose value is "" is one that the installer removes. */}}
{{- define "tombolo.brokerJobEntries" }}
{{- $entries := dict }}
{{- range $key, $value := . }}
{{- if $value }}
{{- $_ := set $entries $key $value }}
{{- end }}
{{- end }}
{{- toYaml $entries }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: tombolo-broker-chart
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    # The last Job stays, with its log.
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  activeDeadlineSeconds: 3600
  # A pod that is killed is replaced, and the next one continues. An error of the commands fails the release at once.
  backoffLimit: 10
  podFailurePolicy:
    rules:
      - action: FailJob
        onExitCodes: { operator: In, values: [1, 2] }
  template:
    metadata:
      {{- $own := include "tombolo.labels" . | fromYaml | merge (dict "app.kubernetes.io/component" "broker-chart") }}
      labels:
        {{- merge $own (.Values.podLabels | default dict) | include "tombolo.brokerJobEntries" | nindent 8 }}
      annotations:
        {{- include "tombolo.brokerJobEntries" .Values.podAnnotations | nindent 8 }}
    spec:
      restartPolicy: Never
      serviceAccountName: tombolo-broker-chart-{{ .Release.Namespace }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      # The commands have nothing to finish.
      terminationGracePeriodSeconds: 1
      securityContext:
        {{- include "tombolo.podSecurity" . | nindent 8 }}
      nodeSelector:
        {{- merge (dict) (.Values.nodeSelector | default dict) (dict "kubernetes.io/os" "linux") | include "tombolo.brokerJobEntries" | nindent 8 }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . | quote }}
        {{- end }}
      {{- end }}
      initContainers:
        - name: install
          args:
            - install
            - broker
            - --as-chart
            - --values=/etc/tombolo/values.yaml
            - --kubeconfig=/etc/tombolo/kubeconfig
            - --context=hub
            - --tombolo-namespace={{ .Release.Namespace }}
            - --out=/run/tombolo/keys
          {{- include "tombolo.brokerJobContainer" . | nindent 10 }}
      containers:
        - name: apply
          args: [apply, --file=/etc/tombolo/clusterset.yaml, --identity=/run/tombolo/keys/operator]
          {{- include "tombolo.brokerJobContainer" . | nindent 10 }}
      volumes:
        - name: config
          configMap: { name: tombolo-broker-chart }
        # An operator's key and the key-encryption key stay in memory.
        - name: keys
          emptyDir: { medium: Memory, sizeLimit: 8Mi }
