{{- if .Values.mesh.nodeAgent }}
{{- if not .Values.mesh.enabled }}
{{- required "mesh.nodeAgent: only sidecars need the node agent, so set mesh.enabled to true or mesh.nodeAgent to false" "" }}
{{- end }}
# Tombolo's own namespace enforces the pod security level `restricted`.
apiVersion: v1
kind: Namespace
metadata:
  name: "{{ .Release.Namespace }}-node"
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
    pod-security.kubernetes.io/enforce: privileged
---
# GKE admits critical pods outside kube-system only with such a quota.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: tombolo-node-agent
  namespace: "{{ .Release.Namespace }}-node"
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
spec:
  hard: { pods: 100k }
  scopeSelector:
    matchExpressions:
      - { scopeName: PriorityClass, operator: In, values: [system-node-critical] }
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: tombolo-node-agent
  namespace: "{{ .Release.Namespace }}-node"
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
    app.kubernetes.io/component: node-agent
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: tombolo
      app.kubernetes.io/component: node-agent
  # An agent that cannot work ends at once.
  minReadySeconds: 3
  updateStrategy:
    type: RollingUpdate
    # Running pods do not need the agent, and new ones wait for it.
    rollingUpdate: { maxUnavailable: "25%" }
  template:
    metadata:
      labels:
        {{- include "tombolo.podLabels" $ | nindent 8 }}
        app.kubernetes.io/component: node-agent
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . | quote }}
        {{- end }}
      {{- end }}
      # Every node that can have a pod with a sidecar needs an agent, even if it is full.
      priorityClassName: system-node-critical
      nodeSelector: { kubernetes.io/os: linux }
      tolerations: [{ operator: Exists }]
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - { key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate] }
                  - { key: type, operator: NotIn, values: [virtual-kubelet] }
      terminationGracePeriodSeconds: 5
      containers:
        - name: node-agent
          image: {{ .Values.image | quote }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          args: [node-agent, --namespaces, {{ .Values.mesh.networkNamespaces | quote }}, --admin, "{{ include "tombolo.any" . }}:7482"]
          ports:
            - { name: admin, containerPort: 7482, protocol: TCP }
          livenessProbe:
            httpGet: { path: /livez, port: 7482 }
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            {{- include "tombolo.resources" .Values.resources.nodeAgent | nindent 12 }}
          securityContext:
            runAsUser: 0
            runAsGroup: 0
            readOnlyRootFilesystem: true
            # SYS_ADMIN enters the network of a pod, and NET_ADMIN writes its rules.
            capabilities: { drop: [ALL], add: [SYS_ADMIN, NET_ADMIN] }
            seccompProfile: { type: RuntimeDefault }
            # The default type of SELinux may not read the directory of the node.
            seLinuxOptions: { type: spc_t }
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - name: namespaces
              mountPath: {{ .Values.mesh.networkNamespaces | quote }}
              mountPropagation: HostToContainer
              readOnly: true
      volumes:
        - name: namespaces
          hostPath: { path: {{ .Values.mesh.networkNamespaces | quote }}, type: DirectoryOrCreate }
{{- end }}
