{{- if .Values.drills }}
{{- /* Certificates expire, roots rotate and brokers are replaced. So the Secret that the Job has written needs updates between syncs. */}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: tombolo-drills-identity
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" . | nindent 4 }}
spec:
  # Most drills begin on the hour.
  schedule: "50 * * * *"
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 1800
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 600
      template:
        metadata:
          {{- include "tombolo.brokerJobMetadata" (dict "root" . "component" "drill-identity") | nindent 10 }}
        spec:
          {{- include "tombolo.brokerAdminPod" . | nindent 10 }}
          containers:
            {{- include "tombolo.drillIdentityContainer" . | nindent 12 }}
{{- end }}
