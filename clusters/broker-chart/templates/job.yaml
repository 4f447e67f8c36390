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
      {{- include "tombolo.brokerJobMetadata" (dict "root" . "component" "broker-chart") | nindent 6 }}
    spec:
      {{- include "tombolo.brokerAdminPod" . | nindent 6 }}
      # The commands have nothing to finish.
      terminationGracePeriodSeconds: 1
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
          {{- include "tombolo.brokerAdminContainer" . | nindent 10 }}
      containers:
        - name: apply
          args: [apply, --file=/etc/tombolo/clusterset.yaml, --identity=/run/tombolo/keys/operator]
          {{- include "tombolo.brokerAdminContainer" . | nindent 10 }}
        {{- if .Values.drills }}
        {{- include "tombolo.drillIdentityContainer" . | nindent 8 }}
        {{- end }}
