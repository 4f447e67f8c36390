{{- with .Values.monitoring }}
{{- if .podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: tombolo
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
    {{- range $key, $value := .labels }}
    {{ $key | quote }}: {{ $value | quote }}
    {{- end }}
spec:
  # The pods of Gateways and node agents are in other namespaces.
  namespaceSelector: { any: true }
  selector:
    matchLabels: { app.kubernetes.io/part-of: tombolo }
  podMetricsEndpoints:
    - relabelings:
        - { action: keep, sourceLabels: [__meta_kubernetes_pod_phase, __meta_kubernetes_pod_container_port_name], regex: "Running;(.+-)?admin" }
        - { action: replace, replacement: tombolo, targetLabel: job }
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: tombolo-sidecars
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
    {{- range $key, $value := .labels }}
    {{ $key | quote }}: {{ $value | quote }}
    {{- end }}
spec:
  namespaceSelector: { any: true }
  selector:
    matchExpressions: [{ key: tombolo.io/sidecar, operator: Exists }]
  podMetricsEndpoints:
    - relabelings:
        - { action: keep, sourceLabels: [__meta_kubernetes_pod_phase], regex: Running }
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_ip], regex: "([0-9.]+)", replacement: "$1:7448", targetLabel: __address__ }
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_ip], regex: "(.*:.*)", replacement: "[$1]:7448", targetLabel: __address__ }
        - { action: replace, replacement: tombolo-sidecars, targetLabel: job }
        # Without this label, all containers of a pod are one target.
        - { action: labeldrop, regex: container }
{{- end }}
{{- if .prometheusRule }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: tombolo
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
    {{- range $key, $value := .labels }}
    {{ $key | quote }}: {{ $value | quote }}
    {{- end }}
spec:
  {{- include "tombolo.alerts" . | nindent 2 }}
{{- end }}
{{- end }}
