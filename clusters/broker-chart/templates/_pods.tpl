{{- /* What the pods of the Job and of the drills have in common. */}}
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
{{- end }}
{{- /* A container that works with the API server and the keys of a broker. */}}
{{- define "tombolo.brokerAdminContainer" -}}
{{ include "tombolo.brokerJobContainer" . }}
volumeMounts:
  - { name: config, mountPath: /etc/tombolo }
  - { name: keys, mountPath: /run/tombolo }
{{- end }}
{{- define "tombolo.drillIdentityContainer" -}}
- name: drill-identity
  args:
    - broker
    - store-drill-identity
    - --kubeconfig=/etc/tombolo/kubeconfig
    - --context=hub
    - --tombolo-namespace={{ .Release.Namespace }}
    - --out=/run/tombolo/drills
  {{- include "tombolo.brokerAdminContainer" . | nindent 2 }}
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
{{- /* It gets `root` and `component`. */}}
{{- define "tombolo.brokerJobMetadata" -}}
{{- $own := include "tombolo.labels" .root | fromYaml | merge (dict "app.kubernetes.io/component" .component) -}}
labels:
  {{- merge $own (.root.Values.podLabels | default dict) | include "tombolo.brokerJobEntries" | nindent 2 }}
annotations:
  {{- include "tombolo.brokerJobEntries" .root.Values.podAnnotations | nindent 2 }}
{{- end }}
{{- define "tombolo.brokerJobPod" -}}
restartPolicy: Never
enableServiceLinks: false
securityContext:
  {{- include "tombolo.podSecurity" . | nindent 2 }}
nodeSelector:
  {{- merge (dict) (.Values.nodeSelector | default dict) (dict "kubernetes.io/os" "linux") | include "tombolo.brokerJobEntries" | nindent 2 }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- end }}
{{- /* A pod with such containers. */}}
{{- define "tombolo.brokerAdminPod" -}}
{{ include "tombolo.brokerJobPod" . }}
serviceAccountName: tombolo-broker-chart-{{ .Release.Namespace }}
automountServiceAccountToken: true
volumes:
  - name: config
    configMap: { name: tombolo-broker-chart }
  # An operator's key and the key-encryption key stay in memory.
  - name: keys
    emptyDir: { medium: Memory, sizeLimit: 8Mi }
{{- end }}
