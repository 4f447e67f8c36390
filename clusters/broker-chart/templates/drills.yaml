{{- range $name, $drill := .Values.drills }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: tombolo-drill-{{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
spec:
  schedule: {{ $drill.schedule | quote }}
  {{- with $drill.timeZone }}
  timeZone: {{ . | quote }}
  {{- end }}
  suspend: {{ $drill.suspend | default false }}
  concurrencyPolicy: Forbid
  # A run that the hub has missed must not begin at a time that nobody has chosen.
  startingDeadlineSeconds: 120
  jobTemplate:
    spec:
      backoffLimit: 0
      # The same holds for a pod that waits for a node.
      activeDeadlineSeconds: 600
      template:
        metadata:
          {{- include "tombolo.brokerJobMetadata" (dict "root" $ "component" "drill") | nindent 10 }}
        spec:
          {{- include "tombolo.brokerJobPod" $ | nindent 10 }}
          serviceAccountName: tombolo-drills
          automountServiceAccountToken: false
          volumes:
            - name: identity
              secret: { secretName: tombolo-drills, defaultMode: 0440 }
          containers:
            - name: drill
              args: {{ concat (list "drill" "run" "--scheduled" "--identity=/run/tombolo/operator") $drill.args | toJson }}
              {{- include "tombolo.brokerJobContainer" $ | nindent 14 }}
              volumeMounts:
                - { name: identity, mountPath: /run/tombolo/operator, readOnly: true }
{{- end }}
