apiVersion: v1
kind: ConfigMap
metadata:
  name: tombolo
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tombolo.gatewayLabels" $ | nindent 4 }}
data:
  cluster.toml: |
    {{- include "tombolo.clusterToml" . | nindent 4 }}
{{- with .Values.join.token }}
---
apiVersion: v1
kind: Secret
metadata:
  name: tombolo-join
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
type: Opaque
data:
  token: {{ . | trim | b64enc }}
  brokers: {{ required "join.brokers: name at least one broker as IP:PORT" $.Values.join.brokers | join "," | b64enc }}
  {{- if $.Values.join.replace }}
  replace: {{ "true" | b64enc }}
  {{- end }}
{{- end }}
