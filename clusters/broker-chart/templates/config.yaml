{{- $clusterset := required "clusterset: give the clusterset a name" .Values.clusterset }}
{{- /* While this ConfigMap exists, `tombolo install broker` leaves the brokers to the chart. */}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: tombolo-broker-chart
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" . | nindent 4 }}
data:
  values.yaml: |
    {{- omit .Values "settings" "drills" "global" "enabled" | toYaml | nindent 4 }}
  clusterset.yaml: |
    clusterset: {{ $clusterset | quote }}
    {{- with .Values.settings }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  kubeconfig: |
    apiVersion: v1
    kind: Config
    clusters:
      - name: hub
        cluster:
          server: https://kubernetes.default.svc
          certificate-authority: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt
    users:
      - name: job
        user:
          tokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
    contexts:
      - name: hub
        context: { cluster: hub, user: job }
