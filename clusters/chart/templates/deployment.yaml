{{- if eq (default "" .Values.priorityClassName) "tombolo" }}
# The highest priority below the system's classes, which GKE limits by a quota.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: tombolo
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
value: 1000000000
description: Keeps applications from preempting the pods that carry their traffic.
---
{{- end }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tombolo
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  # Pods that wait for their join serve nobody, and must not hold up an upgrade of the nodes.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "tombolo.selector" . | nindent 6 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: tombolo
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tombolo.gatewayLabels" $ | nindent 4 }}
    app.kubernetes.io/component: cluster
spec:
  {{- if not (kindIs "invalid" .Values.replicas) }}
  replicas: {{ .Values.replicas }}
  {{- end }}
  {{- with .Values.minReadySeconds }}
  minReadySeconds: {{ . }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "tombolo.selector" . | nindent 6 }}
  strategy:
    type: RollingUpdate
    # A new gateway starts before an old one stops, so that the slices can move to it.
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  template:
    metadata:
      labels:
        {{- include "tombolo.podLabels" $ | nindent 8 }}
        app.kubernetes.io/component: cluster
      annotations:
        # A pod reads its configuration once: another configuration is another pod.
        tombolo.io/config-sha256: {{ include "tombolo.clusterToml" . | sha256sum }}
        # Otherwise the cluster autoscaler never removes the node.
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: data,tmp,gateway-data,dns-data,gateway-socket,dns-socket,links,mesh
        {{- range $key, $value := .Values.podAnnotations }}
        {{ $key | quote }}: {{ $value | quote }}
        {{- end }}
    spec:
      serviceAccountName: tombolo-agent
      # Only the agent uses the API server. It mounts the volume `token`.
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . | quote }}
        {{- end }}
      {{- end }}
      securityContext:
        {{- include "tombolo.podSecurity" . | nindent 8 }}
      # Covers the gateway's pre-stop delay, the drain of flows and then the DNS server's delay (12 s), with some reserve.
      terminationGracePeriodSeconds: {{ add (add (default 7 .Values.gateway.stopDelaySeconds) (default 25 .Values.gateway.drainSeconds)) 28 }}
      affinity:
        {{- range $kind, $terms := .Values.affinity }}
        {{- if $terms }}
        {{ $kind }}: {{ toJson $terms }}
        {{- end }}
        {{- end }}
        {{- if not (get (default (dict) .Values.affinity) "podAntiAffinity") }}
        podAntiAffinity:
          # Only preferred, so that a cluster with one node can run both replicas.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "tombolo.selector" . | nindent 20 }}
                # Pods of the previous revision leave, and must not push all new ones to the same node.
                matchLabelKeys: [pod-template-hash]
        {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "tombolo.selector" . | nindent 14 }}
          matchLabelKeys: [pod-template-hash]
        {{- if .Values.requireSpread }}
        # An autoscaler adds a node only for a pod that fits nowhere.
        - maxSkew: 1
          minDomains: 2
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              {{- include "tombolo.selector" . | nindent 14 }}
          matchLabelKeys: [pod-template-hash]
        {{- end }}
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
        {{- $quic := dict "name" "quic" "containerPort" 7443 "protocol" "UDP" }}
        {{- $h2 := dict "name" "h2" "containerPort" 7443 "protocol" "TCP" }}
        {{- $udp := dict "name" "dns" "containerPort" 5353 "protocol" "UDP" }}
        {{- $tcp := dict "name" "dns-tcp" "containerPort" 5353 "protocol" "TCP" }}
        {{- include "tombolo.container" (dict "root" . "name" "agent" "admin" 7412 "ports" (list) "resources" .Values.resources.agent) | nindent 8 }}
        {{- include "tombolo.container" (dict "root" . "name" "gateway" "admin" 7422 "ports" (list $quic $h2) "resources" .Values.resources.gateway) | nindent 8 }}
        {{- include "tombolo.container" (dict "root" . "name" "dns" "admin" 7432 "ports" (list $udp $tcp) "resources" .Values.resources.dns) | nindent 8 }}
        {{- if .Values.mesh.enabled }}
        {{- $ports := list (dict "name" "mesh" "containerPort" 7450 "protocol" "TCP") }}
        {{- if include "tombolo.webhook" . }}
        {{- $ports = append $ports (dict "name" "webhook" "containerPort" 10250 "protocol" "TCP") }}
        {{- end }}
        {{- include "tombolo.container" (dict "root" . "name" "mesh" "admin" 7452 "ports" $ports "resources" .Values.resources.mesh) | nindent 8 }}
        {{- end }}
      volumes:
        - name: config
          configMap: { name: tombolo }
        {{- range list "data" "tmp" "gateway-data" "dns-data" "gateway-socket" "dns-socket" "links" }}
        - name: {{ . }}
          emptyDir: {}
        {{- end }}
        - name: token
          projected:
            sources:
              - serviceAccountToken: { path: token, expirationSeconds: 3600 }
              - configMap:
                  name: kube-root-ca.crt
                  items: [{ key: ca.crt, path: ca.crt }]
              - downwardAPI:
                  items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }]
        {{- if .Values.mesh.enabled }}
        - name: mesh
          emptyDir: {}
        {{- end }}
        {{- if include "tombolo.webhook" . }}
        - name: webhook
          secret: { secretName: tombolo-webhook }
        {{- end }}
