{{- if .Values.mesh.edge }}
{{- if not .Values.mesh.enabled }}
{{- required "mesh.edge: the edge is a part of the mesh, so set mesh.enabled to true or mesh.edge to false" "" }}
{{- end }}
{{- $any := include "tombolo.any" . }}
{{- $account := printf "system:serviceaccount:%s:tombolo-edge" .Release.Namespace }}
# RBAC cannot limit the controller to its own objects, or say what its pods may do.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: tombolo-edge
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: ["", apps, policy]
        apiVersions: [v1]
        operations: [CREATE, UPDATE, DELETE]
        resources: [services, serviceaccounts, deployments, poddisruptionbudgets]
  matchConditions:
    - name: controller
      expression: {{ printf "request.userInfo.username == %q" $account | quote }}
  validations:
    - expression: >-
        [object, oldObject].all(one, one == null ||
        one.metadata.?labels['app.kubernetes.io/managed-by'].orValue('') == 'edge.tombolo.io')
      message: The edge controller may change only its own objects.
    - expression: >-
        object == null || request.kind.kind != 'Service' ||
        !has(object.spec.externalIPs) && 'tombolo.io/edge' in object.spec.selector
      message: The Services of the edge controller may lead only to edge pods.
    - expression: >-
        object == null || request.kind.kind != 'Deployment' || [object.spec.template.spec].all(pod,
        pod.serviceAccountName in [string(object.metadata.name), 'istio-ingressgateway-service-account'] &&
        !pod.automountServiceAccountToken && !has(pod.initContainers) &&
        !has(pod.hostNetwork) && !has(pod.hostPID) && !has(pod.hostIPC) &&
        pod.containers.all(one, one.image == {{ .Values.image | quote }} && !has(one.command) &&
        one.args == ['edge', '--pod'] && !has(one.envFrom) &&
        one.env.all(variable, !has(variable.valueFrom) || has(variable.valueFrom.fieldRef)) &&
        !one.securityContext.allowPrivilegeEscalation && !has(one.securityContext.capabilities.add)) &&
        pod.volumes.all(volume, has(volume.emptyDir) || has(volume.projected) && volume.projected.sources.all(source,
        has(source.downwardAPI) || source.?serviceAccountToken.audience.orValue('') in ['mesh.tombolo.io', 'edge.tombolo.io'])))
      message: The edge controller may run only the edge, without privileges, Secrets or a token for the API server.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: tombolo-edge
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
spec:
  policyName: tombolo-edge
  validationActions: [Deny]
---
apiVersion: v1
kind: Service
metadata:
  name: tombolo-edge
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
    app.kubernetes.io/component: edge-controller
spec:
  {{- include "tombolo.families" . | nindent 2 }}
  selector:
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/component: edge-controller
  ports:
    - { name: tls-feed, protocol: TCP, port: 7470, targetPort: 7470 }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: tombolo-edge
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
    app.kubernetes.io/component: edge-controller
spec:
  replicas: {{ if kindIs "invalid" .Values.replicas }}2{{ else }}{{ .Values.replicas }}{{ end }}
  selector:
    matchLabels:
      app.kubernetes.io/name: tombolo
      app.kubernetes.io/component: edge-controller
  strategy:
    type: RollingUpdate
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  template:
    metadata:
      labels:
        {{- include "tombolo.podLabels" $ | nindent 8 }}
        app.kubernetes.io/component: edge-controller
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: tombolo-edge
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
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/component: edge-controller }
          matchLabelKeys: [pod-template-hash]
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
        - name: controller
          image: {{ .Values.image | quote }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          args: [edge-controller]
          env:
            - name: TOMBOLO_POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: TOMBOLO_EDGE_CONTROLLER
              value: |
                cluster = {{ .Values.cluster | quote }}
                namespace = {{ .Release.Namespace | quote }}
                listen = "{{ $any }}:7470"
                admin = "{{ $any }}:7472"
                image = {{ .Values.image | quote }}
                image_pull_policy = {{ .Values.imagePullPolicy | quote }}
                image_pull_secrets = {{ include "tombolo.tomlArray" .Values.imagePullSecrets }}
                istio_kinds = {{ .Values.mesh.istioKinds }}
                {{- with .Values.priorityClassName }}
                priority_class = {{ . | quote }}
                {{- end }}
          ports:
            - { name: feed, containerPort: 7470, protocol: TCP }
            - { name: edge-admin, containerPort: 7472, protocol: TCP }
          startupProbe:
            httpGet: { path: /livez, port: 7472 }
            timeoutSeconds: 2
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /livez, port: 7472 }
            timeoutSeconds: 3
            periodSeconds: 10
          readinessProbe:
            httpGet: { path: /readyz, port: 7472 }
            timeoutSeconds: 3
            periodSeconds: 5
          resources:
            {{- include "tombolo.resources" .Values.resources.edgeController | nindent 12 }}
          securityContext:
            {{- include "tombolo.containerSecurity" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
{{- end }}
