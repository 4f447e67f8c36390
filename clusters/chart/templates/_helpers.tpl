{{/*
`tombolo` renders these definitions and all templates that are not generated, without Helm. They may use only the functions in
clusters/install/src/objects/templates/functions.rs.

Unlike Helm, `tombolo` also removes the white space after a comment that begins with `{{-`. Put such a comment only before an
action that does the same.
*/}}

{{/* The address that means all families of the cluster to a listener. */}}
{{- define "tombolo.any" -}}
{{ if has "IPv6" .Values.ipFamilies }}[::]{{ else }}0.0.0.0{{ end }}
{{- end }}

{{- define "tombolo.families" -}}
ipFamilyPolicy: {{ if gt (len .Values.ipFamilies) 1 }}PreferDualStack{{ else }}SingleStack{{ end }}
ipFamilies: {{ toJson .Values.ipFamilies }}
{{- end }}

{{/* The resources of a container. Called with an entry of the value `resources`. */}}
{{- define "tombolo.resources" -}}
requests:
  cpu: {{ .cpu | quote }}
  memory: {{ .memory | quote }}
{{- if or (get . "cpuLimit") (get . "memoryLimit") }}
limits:
  {{- with get . "cpuLimit" }}
  cpu: {{ . | quote }}
  {{- end }}
  {{- with get . "memoryLimit" }}
  memory: {{ . | quote }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The labels of a pod, except its component. */}}
{{- define "tombolo.podLabels" -}}
{{ include "tombolo.labels" . }}
{{- range $key, $value := .Values.podLabels }}
{{ $key | quote }}: {{ $value | quote }}
{{- end }}
{{- end }}

{{/* The labels of the objects that depend on gateway.protocols. protocols.yaml reads the last one. */}}
{{- define "tombolo.gatewayLabels" -}}
{{ include "tombolo.labels" . }}
tombolo.io/gateway-ports: {{ len .Values.gateway.protocols | quote }}
{{- end }}

{{/* A TOML array of strings. */}}
{{- define "tombolo.tomlArray" -}}
[{{ range $at, $text := . }}{{ if $at }}, {{ end }}{{ $text | quote }}{{ end }}]
{{- end }}

{{/*
The configuration of all containers. Without the DNS hook, pods may resolve clusterset.local in another way, or not at all. The DNS
server of a stopping pod keeps answering until kube-proxy on all nodes has removed the pod.
*/}}
{{- define "tombolo.clusterToml" -}}
{{- $any := include "tombolo.any" . -}}
cluster = {{ required "cluster: give the cluster an id" .Values.cluster | quote }}
network = {{ .Values.network | default .Values.cluster | quote }}
{{- with .Values.region }}
region = {{ . | quote }}
{{- end }}
{{- with .Values.zone }}
zone = {{ . | quote }}
{{- end }}
data_dir = "/var/lib/tombolo"

[agent]
{{- with .Values.brokers }}
brokers = {{ include "tombolo.tomlArray" . }}
{{- end }}
admin = "{{ $any }}:7412"
{{- if .Values.mesh.enabled }}
mesh_socket = "/var/lib/tombolo-mesh/mesh.sock"
{{- end }}

[agent.kubernetes]
system_namespace = {{ .Release.Namespace | quote }}
denied_namespaces = {{ include "tombolo.tomlArray" (append (default (list) .Values.deniedNamespaces) .Release.Namespace) }}
local_first = {{ .Values.localFirst }}
{{- if eq .Values.writeExports false }}
write_exports = false
{{- end }}
{{- with .Values.nodeNotices }}
node_notices = {{ include "tombolo.tomlArray" . }}
{{- end }}
{{- with .Values.gateway.clientRanges }}
client_ranges = {{ include "tombolo.tomlArray" . }}
{{- end }}
{{- if not .Values.dns.hook }}
check_dns = false
{{- end }}
{{- if .Values.mesh.istioKinds }}
istio_kinds = true
{{- end }}
{{- if .Values.mesh.nodeMode }}
node_mode = true
{{- end }}
{{- with .Values.join.root }}

[agent.kubernetes.join]
root = {{ . | quote }}
{{- if not $.Values.join.brokers }}
{{- required "join.brokers: name at least one broker as IP:PORT" "" }}
{{- end }}
brokers = {{ include "tombolo.tomlArray" $.Values.join.brokers }}
{{- if $.Values.join.replace }}
replace = true
{{- end }}
{{- end }}

[gateway]
listen = "{{ $any }}:7443"
admin = "{{ $any }}:7422"
{{- with .Values.gateway.advertise }}
advertise = {{ include "tombolo.tomlArray" . }}
{{- end }}
{{- if eq .Values.gateway.service "None" }}
outbound_only = true
{{- end }}
{{- if not (has "UDP" .Values.gateway.protocols) }}
transport = "h2"
{{- else if not (has "TCP" .Values.gateway.protocols) }}
transport = "quic"
{{- end }}
{{- if eq .Values.gateway.profile "wan" }}
profile = "wan"
{{- end }}
{{- with .Values.gateway.drainSeconds }}
drain_seconds = {{ . }}
{{- end }}
{{- with .Values.gateway.resetAfterSeconds }}
reset_after_seconds = {{ . }}
{{- end }}
{{- with .Values.gateway.tunnelsMax }}
tunnels_max = {{ . }}
{{- end }}
{{- with .Values.gateway.bufferMiB }}
buffer_mib = {{ . }}
{{- end }}

[dns]
listen = "{{ $any }}:5353"
admin = "{{ $any }}:7432"
{{- with .Values.dns.upstreams }}
upstreams = {{ include "tombolo.tomlArray" . }}
{{- end }}
# CoreDNS keeps its UDP sockets. kube-proxy moves them only after the readiness probe has failed, which takes up to 4 s.
lameduck_seconds = 12
{{- if .Values.mesh.enabled }}

[mesh]
listen = "{{ $any }}:7450"
admin = "{{ $any }}:7452"
{{- if include "tombolo.webhook" . }}

[mesh.webhook]
listen = "{{ $any }}:10250"
certificate = "/var/run/secrets/tombolo-webhook"
service = "{{ .Release.Namespace }}/tombolo-mesh"
image = {{ .Values.image | quote }}
image_pull_policy = {{ .Values.imagePullPolicy | quote }}
cpu = {{ .Values.resources.sidecar.cpu | quote }}
memory = {{ .Values.resources.sidecar.memory | quote }}
{{- with get .Values.resources.sidecar "cpuLimit" }}
cpu_limit = {{ . | quote }}
{{- end }}
{{- with get .Values.resources.sidecar "memoryLimit" }}
memory_limit = {{ . | quote }}
{{- end }}
{{- if .Values.mesh.nodeAgent }}
node_agent = true
{{- end }}
{{- end }}
{{- end }}
{{ end }}

{{/* One container. Called with a dict: root, name, admin (port), ports, resources. */}}
{{- define "tombolo.container" -}}
- name: {{ .name }}
  image: {{ required "image: name what `make dist` built and you pushed" .root.Values.image | quote }}
  imagePullPolicy: {{ .root.Values.imagePullPolicy }}
  args: [{{ .name }}, --config, /etc/tombolo/cluster.toml]
  env:
    - name: TOMBOLO_POD_NAME
      valueFrom: { fieldRef: { fieldPath: metadata.name } }
    - name: TOMBOLO_POD_NAMESPACE
      valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
    - name: TOMBOLO_POD_IPS
      valueFrom: { fieldRef: { fieldPath: status.podIPs } }
    - name: TOMBOLO_NODE_NAME
      valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
    - { name: TOMBOLO_SOCKETS_DIR, value: /run/tombolo }
    {{- if and (eq .name "gateway") .root.Values.gateway.workers }}
    - { name: TOMBOLO_WORKERS, value: {{ .root.Values.gateway.workers | quote }} }
    {{- else if eq .name "gateway" }}
    # Kubernetes rounds up to whole cores.
    - name: TOMBOLO_WORKERS
      valueFrom: { resourceFieldRef: { resource: {{ if get .resources "cpuLimit" }}limits{{ else }}requests{{ end }}.cpu, divisor: "1" } }
    {{- end }}
  ports:
    {{- range .ports }}
    - {{ toJson . }}
    {{- end }}
    - { name: {{ .name }}-admin, containerPort: {{ .admin }}, protocol: TCP }
  # Five minutes are enough for a slow disk and a busy node.
  startupProbe:
    httpGet: { path: /livez, port: {{ .admin }} }
    timeoutSeconds: 2
    periodSeconds: 5
    failureThreshold: 60
    # A container that restarts alone does not wait for a long drain.
    terminationGracePeriodSeconds: 60
  livenessProbe:
    httpGet: { path: /livez, port: {{ .admin }} }
    timeoutSeconds: 2
    periodSeconds: 10
    failureThreshold: 3
    terminationGracePeriodSeconds: 60
  # Frequent, so that a gateway that is not ready is removed quickly.
  readinessProbe:
    httpGet: { path: /readyz, port: {{ .admin }} }
    timeoutSeconds: 2
    periodSeconds: 2
    failureThreshold: 2
  {{- if eq .name "gateway" }}
  # The slices of a terminating pod are closed to new connections after 2 s, and kube-proxy on other nodes takes a moment to notice.
  lifecycle: { preStop: { sleep: { seconds: {{ default 7 .root.Values.gateway.stopDelaySeconds }} } } }
  {{- else }}
  # The pod stays ready until its gateway has drained. Otherwise kube-proxy would move the UDP packets of its tunnels to another pod.
  lifecycle: { preStop: { exec: { command: [/usr/local/bin/tombolo, await-exit, "7422", --seconds, {{ add (add (default 7 .root.Values.gateway.stopDelaySeconds) (default 25 .root.Values.gateway.drainSeconds)) 3 | quote }}] } } }
  {{- end }}
  resources:
    {{- include "tombolo.resources" .resources | nindent 4 }}
  securityContext:
    {{- include "tombolo.containerSecurity" . | nindent 4 }}
  # Keeps the last log lines of a failed process in the pod's status.
  terminationMessagePolicy: FallbackToLogsOnError
  volumeMounts:
    - { name: config, mountPath: /etc/tombolo, readOnly: true }
    {{- /* Only the agent has the signing key. Each other process reaches it through a socket that serves only this role. */}}
    {{- if eq .name "agent" }}
    - { name: data, mountPath: /var/lib/tombolo }
    - { name: tmp, mountPath: /tmp }
    - { name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
    - { name: gateway-socket, mountPath: /run/tombolo/gateway }
    - { name: dns-socket, mountPath: /run/tombolo/dns }
    {{- else if ne .name "mesh" }}
    - { name: {{ .name }}-data, mountPath: /var/lib/tombolo }
    - { name: {{ .name }}-socket, mountPath: /run/tombolo/{{ .name }}, readOnly: true }
    {{- end }}
    {{- if eq .name "gateway" }}
    - { name: links, mountPath: /run/tombolo/links }
    {{- else }}
    - { name: links, mountPath: /run/tombolo/links, readOnly: true }
    {{- end }}
    {{- if and .root.Values.mesh.enabled (has .name (list "agent" "mesh")) }}
    - { name: mesh, mountPath: /var/lib/tombolo-mesh }
    {{- end }}
    {{- if and (eq .name "mesh") (include "tombolo.webhook" .root) }}
    - { name: webhook, mountPath: /var/run/secrets/tombolo-webhook, readOnly: true }
    {{- end }}
{{- end }}
