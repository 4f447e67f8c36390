{{- if not (has .Values.gateway.service (list "LoadBalancer" "NodePort" "None")) }}
{{- fail "gateway.service: use LoadBalancer, NodePort or None" }}
{{- end }}
{{- if ne .Values.gateway.service "None" }}
apiVersion: v1
kind: Service
metadata:
  name: tombolo-gateway
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tombolo.gatewayLabels" $ | nindent 4 }}
    app.kubernetes.io/component: gateway
  {{- with .Values.gateway.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.gateway.service }}
  {{- include "tombolo.families" . | nindent 2 }}
  # Keeps the client address and avoids nodes without a gateway.
  externalTrafficPolicy: Local
  {{- with .Values.gateway.loadBalancerClass }}
  loadBalancerClass: {{ . | quote }}
  {{- end }}
  {{- with .Values.gateway.sourceRanges }}
  loadBalancerSourceRanges:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    {{- include "tombolo.selector" . | nindent 4 }}
  ports:
    {{- if has "UDP" .Values.gateway.protocols }}
    - name: quic
      protocol: UDP
      port: 7443
      targetPort: quic
      {{- with .Values.gateway.nodePort }}
      nodePort: {{ . }}
      {{- end }}
    {{- end }}
    {{- if has "TCP" .Values.gateway.protocols }}
    - name: h2
      protocol: TCP
      port: 7443
      targetPort: h2
      {{- with .Values.gateway.nodePort }}
      nodePort: {{ . }}
      {{- end }}
    {{- end }}
---
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: tombolo-dns
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
    app.kubernetes.io/component: dns
spec:
  type: ClusterIP
  {{- include "tombolo.families" . | nindent 2 }}
  {{- with .Values.dns.clusterIP }}
  clusterIP: {{ . | quote }}
  {{- end }}
  selector:
    {{- include "tombolo.selector" . | nindent 4 }}
  ports:
    - { name: dns, protocol: UDP, port: 53, targetPort: dns }
    - { name: dns-tcp, protocol: TCP, port: 53, targetPort: dns-tcp }
---
# A pod whose agent fails is not ready, but its DNS server still answers. The cluster's DNS asks here if `tombolo-dns` does not answer.
apiVersion: v1
kind: Service
metadata:
  name: tombolo-dns-fallback
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
    app.kubernetes.io/component: dns
spec:
  type: ClusterIP
  {{- include "tombolo.families" . | nindent 2 }}
  publishNotReadyAddresses: true
  selector:
    {{- include "tombolo.selector" . | nindent 4 }}
  ports:
    - { name: dns, protocol: UDP, port: 53, targetPort: dns }
    - { name: dns-tcp, protocol: TCP, port: 53, targetPort: dns-tcp }
{{- if .Values.dns.internal.enabled }}
{{- /* One load balancer for each protocol, because most internal ones support only one. */}}
{{- range list (list "UDP" "dns") (list "TCP" "dns-tcp") }}
---
apiVersion: v1
kind: Service
metadata:
  name: tombolo-dns-internal-{{ index . 0 | lower }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
    app.kubernetes.io/component: dns
  {{- with $.Values.dns.internal.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: LoadBalancer
  # Deprecated, but no replacement works in all clouds.
  loadBalancerIP: {{ required "dns.internal.address: name the reserved address that both load balancers share" $.Values.dns.internal.address | quote }}
  externalTrafficPolicy: Local
  selector:
    {{- include "tombolo.selector" $ | nindent 4 }}
  ports:
    - { name: dns, protocol: {{ index . 0 }}, port: 53, targetPort: {{ index . 1 }} }
{{- end }}
{{- end }}
{{- if .Values.mesh.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: tombolo-mesh
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
    app.kubernetes.io/component: mesh
spec:
  type: ClusterIP
  {{- include "tombolo.families" . | nindent 2 }}
  selector:
    {{- include "tombolo.selector" . | nindent 4 }}
  ports:
    - { name: mesh, protocol: TCP, port: 7450, targetPort: mesh }
    {{- if include "tombolo.webhook" . }}
    - { name: webhook, protocol: TCP, port: 10250, targetPort: webhook }
    {{- end }}
{{- end }}
