{{- if include "tombolo.keyInCluster" . }}
{{- $account := printf "system:serviceaccount:%s:tombolo-webhook-key" .Release.Namespace }}
# Whoever may redirect a webhook can change any object of the cluster, and RBAC cannot limit an account to one field.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: tombolo-webhook-key
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: ["", admissionregistration.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [secrets, mutatingwebhookconfigurations]
  matchConditions:
    - name: account
      expression: {{ printf "request.userInfo.username == %q" $account | quote }}
  validations:
    - expression: request.kind.kind != 'Secret' || object.metadata.name == 'tombolo-webhook' && object.type == 'kubernetes.io/tls'
      message: This account may create only the Secret of the webhook.
    - expression: >-
        request.kind.kind == 'Secret' || size(object.webhooks) == size(oldObject.webhooks) &&
        object.webhooks.all(new, oldObject.webhooks.exists(old, new.name == old.name &&
        new.clientConfig.?service == old.clientConfig.?service && new.?rules == old.?rules &&
        new.namespaceSelector == old.namespaceSelector && new.objectSelector == old.objectSelector &&
        new.?matchConditions == old.?matchConditions && new.failurePolicy == old.failurePolicy))
      message: This account may not change which requests the webhook gets, or where it runs.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: tombolo-webhook-key
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
spec:
  policyName: tombolo-webhook-key
  validationActions: [Deny]
---
# Creates the Secret tombolo-webhook, and writes its certificate into the configuration of the webhook.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: tombolo-webhook-key
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
    app.kubernetes.io/component: webhook-key
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: tombolo
      app.kubernetes.io/component: webhook-key
  template:
    metadata:
      labels:
        {{- include "tombolo.podLabels" $ | nindent 8 }}
        app.kubernetes.io/component: webhook-key
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: tombolo-webhook-key
      automountServiceAccountToken: true
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . | quote }}
        {{- end }}
      {{- end }}
      securityContext:
        {{- include "tombolo.podSecurity" . | nindent 8 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: webhook-key
          image: {{ .Values.image | quote }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          args: [webhook-key, {{ .Release.Namespace | quote }}]
          resources:
            {{- include "tombolo.resources" .Values.resources.mesh | nindent 12 }}
          securityContext:
            {{- include "tombolo.containerSecurity" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
{{- end }}
