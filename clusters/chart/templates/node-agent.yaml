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
{{- if .Values.mesh.nodeMode }}
---
# It has no permissions. Its token only proves to the cluster's agent which node asks.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: tombolo-node-agent
  namespace: "{{ .Release.Namespace }}-node"
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
automountServiceAccountToken: false
{{- if eq (default "" .Values.priorityClassName) "tombolo" }}
---
# In a rollout, each node runs two agents. The second one must not preempt an application.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: tombolo-node-mode
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
value: 1000000000
preemptionPolicy: Never
description: Gives node agents the first free room, and keeps applications from preempting them.
{{- if not (include "tombolo.webhook" .) }}
---
# The kubelet can evict such an agent, and a waiting pod can take its room. The pods of the node would stay without their proxies.
# So an agent that is created outside a rollout is critical: it may preempt, and it is never evicted.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata:
  name: tombolo-node-agent
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
spec:
  failurePolicy: Ignore
  reinvocationPolicy: Never
  paramKind: { apiVersion: apps/v1, kind: DaemonSet }
  matchConstraints:
    namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: "{{ .Release.Namespace }}-node" } }
    objectSelector: { matchLabels: { app.kubernetes.io/component: node-agent } }
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods] }
  matchConditions:
    # The API server's copy of the DaemonSet can be older than the pod.
    - name: same-template
      expression: >-
        object.metadata.labels['pod-template-generation'] == params.metadata.annotations['deprecated.daemonset.template.generation']
    - name: no-rollout
      expression: >-
        params.status.?observedGeneration.orValue(0) == params.metadata.generation &&
        params.status.?updatedNumberScheduled.orValue(0) == params.status.currentNumberScheduled
  mutations:
    - patchType: ApplyConfiguration
      applyConfiguration:
        expression: >-
          Object{spec: Object.spec{priorityClassName: 'system-node-critical', priority: 2000001000, preemptionPolicy: 'PreemptLowerPriority'} }
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  name: tombolo-node-agent
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
spec:
  policyName: tombolo-node-agent
  paramRef: { name: tombolo-node-agent, namespace: "{{ .Release.Namespace }}-node", parameterNotFoundAction: Allow }
{{- end }}
{{- end }}
{{- end }}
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
    {{- if .Values.mesh.nodeMode }}
    # The new agent takes the listeners of the old one, so both must run. A full node must not hold back the others.
    rollingUpdate: { maxSurge: "100%", maxUnavailable: 0 }
    {{- else }}
    # Running pods do not need the agent, and new ones wait for it.
    rollingUpdate: { maxUnavailable: "25%" }
    {{- end }}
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
      {{- if not .Values.mesh.nodeMode }}
      # Every node that can have a pod with a sidecar needs an agent, even if it is full.
      priorityClassName: system-node-critical
      {{- else if eq (default "" .Values.priorityClassName) "tombolo" }}
      priorityClassName: tombolo-node-mode
      {{- else }}
      priorityClassName: {{ default "" .Values.priorityClassName | quote }}
      {{- end }}
      nodeSelector: { kubernetes.io/os: linux }
      tolerations: [{ operator: Exists }]
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - { key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate] }
                  - { key: type, operator: NotIn, values: [virtual-kubelet] }
      {{- if .Values.mesh.nodeMode }}
      serviceAccountName: tombolo-node-agent
      # An old agent ends with the last connection of its proxies, at the latest after a day.
      terminationGracePeriodSeconds: 86460
      {{- else }}
      # Without a name, Kubernetes would keep the account of node mode after that is removed.
      serviceAccountName: default
      terminationGracePeriodSeconds: 5
      {{- end }}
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
          {{- if .Values.mesh.nodeMode }}
            terminationGracePeriodSeconds: 5
          # Unlike a readiness probe, this leaves an old agent ready. The status of the DaemonSet counts that agent.
          startupProbe:
            httpGet: { path: /readyz, port: 7482 }
            timeoutSeconds: 5
            periodSeconds: 2
            # Without `mesh`, an agent does not become ready, but it serves its pods.
            failureThreshold: 1000000
          env:
            - name: TOMBOLO_PROXIES_OF_NODE
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
          resources:
            {{- include "tombolo.resources" .Values.resources.nodeMode | nindent 12 }}
          {{- else }}
          resources:
            {{- include "tombolo.resources" .Values.resources.nodeAgent | nindent 12 }}
          {{- end }}
          securityContext:
            runAsUser: 0
            runAsGroup: 0
            readOnlyRootFilesystem: true
            # SYS_ADMIN enters the network of a pod, and NET_ADMIN writes its rules.
            {{- if .Values.mesh.nodeMode }}
            # SYS_PTRACE and DAC_OVERRIDE find the pods in /proc. The others start and end proxies as another user.
            capabilities: { drop: [ALL], add: [SYS_ADMIN, NET_ADMIN, SYS_PTRACE, DAC_OVERRIDE, SETUID, SETGID, KILL] }
            # The default profile forbids the mounts that isolate a proxy.
            appArmorProfile: { type: Unconfined }
            {{- else }}
            capabilities: { drop: [ALL], add: [SYS_ADMIN, NET_ADMIN] }
            {{- end }}
            seccompProfile: { type: RuntimeDefault }
            # The default type of SELinux may not read the directory of the node.
            seLinuxOptions: { type: spc_t }
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - name: namespaces
              mountPath: {{ .Values.mesh.networkNamespaces | quote }}
              mountPropagation: HostToContainer
              readOnly: true
            {{- if .Values.mesh.nodeMode }}
            - { name: processes, mountPath: /host/proc, readOnly: true }
            - { name: state, mountPath: /var/lib/tombolo-node }
            - { name: token, mountPath: /var/run/secrets/tombolo.io, readOnly: true }
            - { name: settings, mountPath: /etc/tombolo, readOnly: true }
            {{- end }}
      volumes:
        - name: namespaces
          hostPath: { path: {{ .Values.mesh.networkNamespaces | quote }}, type: DirectoryOrCreate }
        {{- if .Values.mesh.nodeMode }}
        - name: processes
          hostPath: { path: /proc, type: Directory }
        - name: state
          hostPath: { path: /run/tombolo-node, type: DirectoryOrCreate }
        - name: token
          projected:
            defaultMode: 256
            sources:
              - serviceAccountToken: { path: token, audience: mesh.tombolo.io, expirationSeconds: 3600 }
        # The agent of the cluster writes it.
        - name: settings
          configMap: { name: tombolo-node-mode }
        {{- end }}
{{- else if .Values.mesh.nodeMode }}
{{- required "mesh.nodeMode: the node agent runs the proxies, so set mesh.nodeAgent to true or mesh.nodeMode to false" "" }}
{{- end }}
