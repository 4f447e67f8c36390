{{- /* Written by `cargo run -p tombolo-install --example chart`; change the code, not this file. */}}
{{- define "tombolo.webhook" }}
{{- if and .Values.mesh.enabled (semverCompare "<1.36-0" .Capabilities.KubeVersion.Version) -}}
true
{{- end }}
{{- end }}
{{- define "tombolo.keyInCluster" }}
{{- if and (include "tombolo.webhook" .) (not (lookup "v1" "Namespace" "" "kube-system")) -}}
true
{{- end }}
{{- end }}
{{- if include "tombolo.webhook" . }}
{{- $installed := (lookup "v1" "Secret" .Release.Namespace "tombolo-webhook").data | default dict }}
{{- $certificate := get $installed "tls.crt" }}
{{- $key := get $installed "tls.key" }}
{{- if not (or (and $certificate $key) (include "tombolo.keyInCluster" .)) }}
{{- $name := printf "tombolo-mesh.%s.svc" .Release.Namespace }}
{{- $made := genSelfSignedCertWithKey "tombolo-mesh" nil (list $name) 36500 (genPrivateKey "ecdsa") }}
{{- $certificate = b64enc $made.Cert }}
{{- $key = b64enc $made.Key }}
{{- end }}
{{- if $key }}
---
apiVersion: v1
data:
  tls.crt: {{ $certificate }}
  tls.key: {{ $key }}
kind: Secret
metadata:
  labels:
    app.kubernetes.io/component: mesh
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-webhook
  namespace: "{{ .Release.Namespace }}"
type: kubernetes.io/tls
{{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  labels:
    admissions.enforcer/disabled: "true"
    app.kubernetes.io/component: mesh
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-sidecar
webhooks:
- admissionReviewVersions:
  - v1
  clientConfig:
{{- if $key }}
    caBundle: {{ $certificate }}
{{- end }}
    service:
      name: tombolo-mesh
      namespace: "{{ .Release.Namespace }}"
      path: /pods
      port: 10250
  failurePolicy: Fail
  matchConditions:
{{- if .Values.mesh.istioKinds }}
  - expression: >-
      object.metadata.?labels[?'tombolo.io/mesh'].orValue('') == 'enabled' ||
      object.metadata.?labels[?'sidecar.istio.io/inject'].or(object.metadata.?annotations[?'sidecar.istio.io/inject']).orValue('') != 'false'
    name: not-excepted
{{- end }}
  - expression: "!object.spec.?hostNetwork.orValue(false) && object.spec.?os.name.orValue('linux') == 'linux'"
    name: supported
  - expression: "!(object.spec.containers + object.spec.?initContainers.orValue([])).exists(c, c.name == 'istio-proxy')"
    name: no-sidecar-of-istio
  - expression: "!(object.spec.?securityContext.?runAsUser.orValue(0) == 7474 || (object.spec.containers + object.spec.?initContainers.orValue([])).filter(c, !(c.name in ['tombolo-rules', 'tombolo-sidecar'])).exists(c, c.?securityContext.?runAsUser.orValue(0) == 7474))"
    name: user
  - expression: "!((object.spec.containers + object.spec.?initContainers.orValue([])).filter(c, !(c.name in ['tombolo-rules', 'tombolo-sidecar'])).exists(c, c.?ports.orValue([]).exists(p, p.containerPort in [7446, 7447, 7448])))"
    name: port
  - expression: "!([\"tombolo.io/sidecar-cpu\", \"tombolo.io/sidecar-memory\", \"tombolo.io/sidecar-cpu-limit\", \"tombolo.io/sidecar-memory-limit\"].exists(a, !isQuantity(object.metadata.?annotations[?a].orValue('0'))))"
    name: resources
  - expression: "!(!object.metadata.?annotations[?'tombolo.io/sidecar-workers'].orValue('').matches('^([1-9][0-9]{0,2})?$'))"
    name: workers
  - expression: "!([\"tombolo.io/exclude-outbound-ports\", \"tombolo.io/exclude-inbound-ports\"].exists(a, object.metadata.?annotations[?a].orValue('').split(',').exists(p, !p.matches('^ *([0-9]{1,5}(-[0-9]{1,5})? *)?$') || p.trim() != '' && [p.trim().split('-').map(n, int(n))].exists(r, r[0] < 1 || r[0] > r[size(r) - 1] || r[size(r) - 1] > 65535))))"
    name: excluded-ports
  - expression: "!(object.metadata.?annotations[?'tombolo.io/exclude-outbound-ranges'].orValue('').split(',').map(r, r.trim()).exists(r, r != '' && !isIP(r) && !isCIDR(r)))"
    name: excluded-ranges
  name: namespaces.sidecar.tombolo.io
  namespaceSelector:
    matchExpressions:
    - key: tombolo.io/mesh
      operator: In
      values:
      - enabled
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - kube-system
      - "{{ .Release.Namespace }}"
{{- if .Values.mesh.nodeAgent }}
{{- else }}
    - key: pod-security.kubernetes.io/enforce
      operator: NotIn
      values:
      - baseline
      - restricted
{{- end }}
  objectSelector:
    matchExpressions:
    - key: tombolo.io/mesh
      operator: NotIn
      values:
      - disabled
{{- if .Values.mesh.nodeMode }}
      - node
{{- end }}
  reinvocationPolicy: IfNeeded
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - v1
    operations:
    - CREATE
    resources:
    - pods
  sideEffects: None
  timeoutSeconds: 5
- admissionReviewVersions:
  - v1
  clientConfig:
{{- if $key }}
    caBundle: {{ $certificate }}
{{- end }}
    service:
      name: tombolo-mesh
      namespace: "{{ .Release.Namespace }}"
      path: /pods
      port: 10250
  failurePolicy: Fail
  matchConditions:
{{- if .Values.mesh.istioKinds }}
  - expression: >-
      object.metadata.?labels[?'tombolo.io/mesh'].orValue('') == 'enabled' ||
      object.metadata.?labels[?'sidecar.istio.io/inject'].or(object.metadata.?annotations[?'sidecar.istio.io/inject']).orValue('') != 'false'
    name: not-excepted
{{- end }}
  - expression: "!object.spec.?hostNetwork.orValue(false) && object.spec.?os.name.orValue('linux') == 'linux'"
    name: supported
  - expression: "!(object.spec.containers + object.spec.?initContainers.orValue([])).exists(c, c.name == 'istio-proxy')"
    name: no-sidecar-of-istio
  - expression: "!(object.spec.?securityContext.?runAsUser.orValue(0) == 7474 || (object.spec.containers + object.spec.?initContainers.orValue([])).filter(c, !(c.name in ['tombolo-rules', 'tombolo-sidecar'])).exists(c, c.?securityContext.?runAsUser.orValue(0) == 7474))"
    name: user
  - expression: "!((object.spec.containers + object.spec.?initContainers.orValue([])).filter(c, !(c.name in ['tombolo-rules', 'tombolo-sidecar'])).exists(c, c.?ports.orValue([]).exists(p, p.containerPort in [7446, 7447, 7448])))"
    name: port
  - expression: "!([\"tombolo.io/sidecar-cpu\", \"tombolo.io/sidecar-memory\", \"tombolo.io/sidecar-cpu-limit\", \"tombolo.io/sidecar-memory-limit\"].exists(a, !isQuantity(object.metadata.?annotations[?a].orValue('0'))))"
    name: resources
  - expression: "!(!object.metadata.?annotations[?'tombolo.io/sidecar-workers'].orValue('').matches('^([1-9][0-9]{0,2})?$'))"
    name: workers
  - expression: "!([\"tombolo.io/exclude-outbound-ports\", \"tombolo.io/exclude-inbound-ports\"].exists(a, object.metadata.?annotations[?a].orValue('').split(',').exists(p, !p.matches('^ *([0-9]{1,5}(-[0-9]{1,5})? *)?$') || p.trim() != '' && [p.trim().split('-').map(n, int(n))].exists(r, r[0] < 1 || r[0] > r[size(r) - 1] || r[size(r) - 1] > 65535))))"
    name: excluded-ports
  - expression: "!(object.metadata.?annotations[?'tombolo.io/exclude-outbound-ranges'].orValue('').split(',').map(r, r.trim()).exists(r, r != '' && !isIP(r) && !isCIDR(r)))"
    name: excluded-ranges
  name: pods.sidecar.tombolo.io
  namespaceSelector:
    matchExpressions:
    - key: tombolo.io/mesh
      operator: NotIn
      values:
      - enabled
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - kube-system
      - "{{ .Release.Namespace }}"
{{- if .Values.mesh.nodeAgent }}
{{- else }}
    - key: pod-security.kubernetes.io/enforce
      operator: NotIn
      values:
      - baseline
      - restricted
{{- end }}
  objectSelector:
    matchExpressions:
    - key: tombolo.io/mesh
      operator: In
      values:
      - enabled
  reinvocationPolicy: IfNeeded
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - v1
    operations:
    - CREATE
    resources:
    - pods
  sideEffects: None
  timeoutSeconds: 5
{{- if .Values.mesh.istioKinds }}
- admissionReviewVersions:
  - v1
  clientConfig:
{{- if $key }}
    caBundle: {{ $certificate }}
{{- end }}
    service:
      name: tombolo-mesh
      namespace: "{{ .Release.Namespace }}"
      path: /pods
      port: 10250
  failurePolicy: Fail
  matchConditions:
  - expression: >-
      object.metadata.?labels[?'tombolo.io/mesh'].orValue('') == 'enabled' ||
      object.metadata.?labels[?'sidecar.istio.io/inject'].or(object.metadata.?annotations[?'sidecar.istio.io/inject']).orValue('') != 'false'
    name: not-excepted
  - expression: "!object.spec.?hostNetwork.orValue(false) && object.spec.?os.name.orValue('linux') == 'linux'"
    name: supported
  - expression: "!(object.spec.containers + object.spec.?initContainers.orValue([])).exists(c, c.name == 'istio-proxy')"
    name: no-sidecar-of-istio
  - expression: "!(object.spec.?securityContext.?runAsUser.orValue(0) == 7474 || (object.spec.containers + object.spec.?initContainers.orValue([])).filter(c, !(c.name in ['tombolo-rules', 'tombolo-sidecar'])).exists(c, c.?securityContext.?runAsUser.orValue(0) == 7474))"
    name: user
  - expression: "!((object.spec.containers + object.spec.?initContainers.orValue([])).filter(c, !(c.name in ['tombolo-rules', 'tombolo-sidecar'])).exists(c, c.?ports.orValue([]).exists(p, p.containerPort in [7446, 7447, 7448])))"
    name: port
  - expression: "!([\"tombolo.io/sidecar-cpu\", \"tombolo.io/sidecar-memory\", \"tombolo.io/sidecar-cpu-limit\", \"tombolo.io/sidecar-memory-limit\"].exists(a, !isQuantity(object.metadata.?annotations[?a].orValue('0'))))"
    name: resources
  - expression: "!(!object.metadata.?annotations[?'tombolo.io/sidecar-workers'].orValue('').matches('^([1-9][0-9]{0,2})?$'))"
    name: workers
  - expression: "!([\"tombolo.io/exclude-outbound-ports\", \"tombolo.io/exclude-inbound-ports\"].exists(a, object.metadata.?annotations[?a].orValue('').split(',').exists(p, !p.matches('^ *([0-9]{1,5}(-[0-9]{1,5})? *)?$') || p.trim() != '' && [p.trim().split('-').map(n, int(n))].exists(r, r[0] < 1 || r[0] > r[size(r) - 1] || r[size(r) - 1] > 65535))))"
    name: excluded-ports
  - expression: "!(object.metadata.?annotations[?'tombolo.io/exclude-outbound-ranges'].orValue('').split(',').map(r, r.trim()).exists(r, r != '' && !isIP(r) && !isCIDR(r)))"
    name: excluded-ranges
  name: istio.sidecar.tombolo.io
  namespaceSelector:
    matchExpressions:
    - key: istio-injection
      operator: In
      values:
      - enabled
    - key: tombolo.io/mesh
      operator: NotIn
      values:
      - enabled
      - disabled
{{- if .Values.mesh.nodeMode }}
      - node
{{- end }}
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - kube-system
      - "{{ .Release.Namespace }}"
{{- if .Values.mesh.nodeAgent }}
{{- else }}
    - key: pod-security.kubernetes.io/enforce
      operator: NotIn
      values:
      - baseline
      - restricted
{{- end }}
  objectSelector:
    matchExpressions:
    - key: tombolo.io/mesh
      operator: NotIn
      values:
      - enabled
      - disabled
{{- if .Values.mesh.nodeMode }}
      - node
{{- end }}
  reinvocationPolicy: IfNeeded
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - v1
    operations:
    - CREATE
    resources:
    - pods
  sideEffects: None
  timeoutSeconds: 5
{{- end }}
{{- if .Values.mesh.nodeMode }}
- admissionReviewVersions:
  - v1
  clientConfig:
{{- if $key }}
    caBundle: {{ $certificate }}
{{- end }}
    service:
      name: tombolo-mesh
      namespace: "{{ .Release.Namespace }}"
      path: /node-mode
      port: 10250
  failurePolicy: Fail
  matchConditions:
  - expression: "!object.spec.?hostNetwork.orValue(false) && object.spec.?os.name.orValue('linux') == 'linux'"
    name: supported
  - expression: "!object.spec.?initContainers.orValue([]).exists(c, c.name == 'tombolo-rules')"
    name: no-init-container
  name: node-mode-namespaces.sidecar.tombolo.io
  namespaceSelector:
    matchExpressions:
    - key: tombolo.io/mesh
      operator: In
      values:
      - node
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - kube-system
      - "{{ .Release.Namespace }}"
      - "{{ .Release.Namespace }}-node"
  objectSelector:
    matchExpressions:
    - key: tombolo.io/mesh
      operator: NotIn
      values:
      - enabled
      - disabled
  reinvocationPolicy: IfNeeded
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - v1
    operations:
    - CREATE
    resources:
    - pods
  sideEffects: None
  timeoutSeconds: 5
- admissionReviewVersions:
  - v1
  clientConfig:
{{- if $key }}
    caBundle: {{ $certificate }}
{{- end }}
    service:
      name: tombolo-mesh
      namespace: "{{ .Release.Namespace }}"
      path: /node-mode
      port: 10250
  failurePolicy: Fail
  matchConditions:
  - expression: "!object.spec.?hostNetwork.orValue(false) && object.spec.?os.name.orValue('linux') == 'linux'"
    name: supported
  - expression: "!object.spec.?initContainers.orValue([]).exists(c, c.name == 'tombolo-rules')"
    name: no-init-container
  name: node-mode-pods.sidecar.tombolo.io
  namespaceSelector:
    matchExpressions:
    - key: tombolo.io/mesh
      operator: NotIn
      values:
      - node
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - kube-system
      - "{{ .Release.Namespace }}"
      - "{{ .Release.Namespace }}-node"
  objectSelector:
    matchExpressions:
    - key: tombolo.io/mesh
      operator: In
      values:
      - node
  reinvocationPolicy: IfNeeded
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - v1
    operations:
    - CREATE
    resources:
    - pods
  sideEffects: None
  timeoutSeconds: 5
{{- end }}
{{- else if .Values.mesh.enabled }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/component: mesh
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-sidecar
spec:
  failurePolicy: Fail
  matchConditions:
{{- if .Values.mesh.istioKinds }}
  - expression: >-
      object.metadata.?labels[?'tombolo.io/mesh'].orValue('') == 'enabled' ||
      object.metadata.?labels[?'sidecar.istio.io/inject'].or(object.metadata.?annotations[?'sidecar.istio.io/inject']).orValue('') != 'false'
    name: not-excepted
{{- end }}
  - expression: "!object.spec.?hostNetwork.orValue(false) && object.spec.?os.name.orValue('linux') == 'linux'"
    name: supported
  - expression: "(object.spec.containers + object.spec.?initContainers.orValue([])).exists(c, c.name == 'istio-proxy') ? object.spec.?initContainers.orValue([]).exists(c, c.name == 'tombolo-sidecar') : !(object.metadata.?labels[?'tombolo.io/sidecar'].orValue('') == '{{ .Chart.AppVersion }}' && object.spec.?initContainers.orValue([]).exists(c, c.name == 'tombolo-sidecar' && c.?env.orValue([]).exists(e, e.name == 'TOMBOLO_SIDECAR_SETTINGS' && e.?value.orValue('') == params.?data[?'settings.json'].orValue(''))))"
    name: no-current-sidecar-or-two
  - expression: "!(object.spec.?securityContext.?runAsUser.orValue(0) == 7474 || (object.spec.containers + object.spec.?initContainers.orValue([])).filter(c, !(c.name in ['tombolo-rules', 'tombolo-sidecar'])).exists(c, c.?securityContext.?runAsUser.orValue(0) == 7474))"
    name: user
  - expression: "!((object.spec.containers + object.spec.?initContainers.orValue([])).filter(c, !(c.name in ['tombolo-rules', 'tombolo-sidecar'])).exists(c, c.?ports.orValue([]).exists(p, p.containerPort in [7446, 7447, 7448])))"
    name: port
  - expression: "!([\"tombolo.io/sidecar-cpu\", \"tombolo.io/sidecar-memory\", \"tombolo.io/sidecar-cpu-limit\", \"tombolo.io/sidecar-memory-limit\"].exists(a, !isQuantity(object.metadata.?annotations[?a].orValue('0'))))"
    name: resources
  - expression: "!(!object.metadata.?annotations[?'tombolo.io/sidecar-workers'].orValue('').matches('^([1-9][0-9]{0,2})?$'))"
    name: workers
  - expression: "!([\"tombolo.io/exclude-outbound-ports\", \"tombolo.io/exclude-inbound-ports\"].exists(a, object.metadata.?annotations[?a].orValue('').split(',').exists(p, !p.matches('^ *([0-9]{1,5}(-[0-9]{1,5})? *)?$') || p.trim() != '' && [p.trim().split('-').map(n, int(n))].exists(r, r[0] < 1 || r[0] > r[size(r) - 1] || r[size(r) - 1] > 65535))))"
    name: excluded-ports
  - expression: "!(object.metadata.?annotations[?'tombolo.io/exclude-outbound-ranges'].orValue('').split(',').map(r, r.trim()).exists(r, r != '' && !isIP(r) && !isCIDR(r)))"
    name: excluded-ranges
  - expression: "\"settings.json\" in params.?data.orValue({})"
    name: settings
  matchConstraints:
    resourceRules:
    - apiGroups:
      - ""
      apiVersions:
      - v1
      operations:
      - CREATE
      resources:
      - pods
  mutations:
  - jsonPatch:
      expression: |-
        (object.spec.containers + object.spec.?initContainers.orValue([])).exists(c, c.name == 'istio-proxy') ? variables.removal.map(path, JSONPatch{op: 'remove', path: path}) :
        variables.tcpProbes.map(p, JSONPatch{op: 'remove', path: p.probe + '/tcpSocket'}) +
        variables.tcpProbes.map(p, JSONPatch{op: 'add', path: p.probe + '/httpGet', value: {"path": dyn('/tcp/' + p.port),
        "port": dyn(7448),
        "scheme": dyn("HTTP")}}) +
        variables.removal.map(path, JSONPatch{op: 'remove', path: path}) +
        (has(object.metadata.labels) ? [] : [JSONPatch{op: 'add', path: "/metadata/labels", value: {}}]) +
        (has(object.spec.initContainers) ? [] : [JSONPatch{op: 'add', path: "/spec/initContainers", value: []}]) +
        (has(object.spec.volumes) ? [] : [JSONPatch{op: 'add', path: "/spec/volumes", value: []}]) +
        [
        JSONPatch{op: 'add', path: "/metadata/labels/tombolo.io~1sidecar", value: "{{ .Chart.AppVersion }}"},
        JSONPatch{op: 'add', path: "/spec/initContainers/0", value: {"args": dyn(["sidecar", "--pod"]),
        "env": dyn([dyn({"name": dyn("TOMBOLO_POD_NAME"), "valueFrom": dyn({"fieldRef": dyn({"fieldPath": "metadata.name"})})}), dyn({"name": dyn("TOMBOLO_POD_NAMESPACE"), "valueFrom": dyn({"fieldRef": dyn({"fieldPath": "metadata.namespace"})})}), dyn({"name": dyn("TOMBOLO_POD_IPS"), "valueFrom": dyn({"fieldRef": dyn({"fieldPath": "status.podIPs"})})}), dyn({"name": dyn("TOMBOLO_NODE_NAME"), "valueFrom": dyn({"fieldRef": dyn({"fieldPath": "spec.nodeName"})})}), dyn({"name": dyn("TOMBOLO_SERVICE_ACCOUNT"), "valueFrom": dyn({"fieldRef": dyn({"fieldPath": "spec.serviceAccountName"})})}), dyn({"name": dyn("TOMBOLO_SIDECAR_SETTINGS"), "value": dyn(params.data["settings.json"])}), dyn({"name": dyn("TOMBOLO_PROBES"), "value": dyn(variables.probes)}), dyn({"name": dyn("TOMBOLO_WORKERS"), "valueFrom": dyn({"fieldRef": dyn({"fieldPath": "metadata.annotations['tombolo.io/sidecar-workers']"})})})]),
        "image": dyn("{{ .Values.image }}"),
        "imagePullPolicy": dyn("{{ .Values.imagePullPolicy }}"),
        "livenessProbe": dyn({"failureThreshold": dyn(2),
        "httpGet": dyn({"path": dyn("/livez"), "port": dyn(7448)}),
        "periodSeconds": dyn(4),
        "terminationGracePeriodSeconds": dyn(1),
        "timeoutSeconds": dyn(4)}),
        "name": dyn("tombolo-sidecar"),
        "resources": dyn({'requests': {'cpu': object.metadata.?annotations[?"tombolo.io/sidecar-cpu"].orValue("{{ .Values.resources.sidecar.cpu }}"), 'memory': object.metadata.?annotations[?"tombolo.io/sidecar-memory"].orValue("{{ .Values.resources.sidecar.memory }}")}, 'limits': {?'cpu': object.metadata.?annotations[?"tombolo.io/sidecar-cpu-limit"].or(optional.ofNonZeroValue("{{ .Values.resources.sidecar.cpuLimit }}")), ?'memory': object.metadata.?annotations[?"tombolo.io/sidecar-memory-limit"].or(optional.ofNonZeroValue("{{ .Values.resources.sidecar.memoryLimit }}"))}}),
        "restartPolicy": dyn("Always"),
        "securityContext": dyn({"allowPrivilegeEscalation": dyn(false),
        "capabilities": dyn({"drop": dyn(["ALL"])}),
        "readOnlyRootFilesystem": dyn(true),
        "runAsGroup": dyn(7474),
        "runAsNonRoot": dyn(true),
        "runAsUser": dyn(7474),
        "seccompProfile": dyn({"type": "RuntimeDefault"})}),
        "startupProbe": dyn({"failureThreshold": dyn(300),
        "httpGet": dyn({"path": dyn("/readyz"), "port": dyn(7448)}),
        "periodSeconds": dyn(1),
        "timeoutSeconds": dyn(2)}),
        "terminationMessagePolicy": dyn("FallbackToLogsOnError"),
        "volumeMounts": dyn([dyn({"mountPath": dyn("/var/run/secrets/tombolo.io"),
        "name": dyn("tombolo-token"),
        "readOnly": dyn(true)}), dyn({"mountPath": "/var/lib/tombolo", "name": "tombolo-state"}), dyn({"mountPath": dyn("/var/run/secrets/kubernetes.io/serviceaccount"),
        "name": dyn("tombolo-state"),
        "readOnly": dyn(true)})])}},
{{- if .Values.mesh.nodeAgent }}
        JSONPatch{op: 'add', path: "/spec/initContainers/0", value: {"args": dyn(["capture", "--node-agent"]),
{{- else }}
        JSONPatch{op: 'add', path: "/spec/initContainers/0", value: {"args": dyn(["capture"]),
{{- end }}
        "env": dyn([dyn({"name": dyn("TOMBOLO_EXCLUDE_OUTBOUND_PORTS"), "valueFrom": dyn({"fieldRef": dyn({"fieldPath": "metadata.annotations['tombolo.io/exclude-outbound-ports']"})})}), dyn({"name": dyn("TOMBOLO_EXCLUDE_OUTBOUND_RANGES"), "valueFrom": dyn({"fieldRef": dyn({"fieldPath": "metadata.annotations['tombolo.io/exclude-outbound-ranges']"})})}), dyn({"name": dyn("TOMBOLO_EXCLUDE_INBOUND_PORTS"), "valueFrom": dyn({"fieldRef": dyn({"fieldPath": "metadata.annotations['tombolo.io/exclude-inbound-ports']"})})})]),
        "image": dyn("{{ .Values.image }}"),
        "imagePullPolicy": dyn("{{ .Values.imagePullPolicy }}"),
        "name": dyn("tombolo-rules"),
        "resources": dyn({'requests': {'cpu': object.metadata.?annotations[?"tombolo.io/sidecar-cpu"].orValue("{{ .Values.resources.sidecar.cpu }}"), 'memory': object.metadata.?annotations[?"tombolo.io/sidecar-memory"].orValue("{{ .Values.resources.sidecar.memory }}")}, 'limits': {?'cpu': object.metadata.?annotations[?"tombolo.io/sidecar-cpu-limit"].or(optional.ofNonZeroValue("{{ .Values.resources.sidecar.cpuLimit }}")), ?'memory': object.metadata.?annotations[?"tombolo.io/sidecar-memory-limit"].or(optional.ofNonZeroValue("{{ .Values.resources.sidecar.memoryLimit }}"))}}),
        "securityContext": dyn({"allowPrivilegeEscalation": dyn(false),
{{- if .Values.mesh.nodeAgent }}
        "capabilities": dyn({"drop": dyn(["ALL"])}),
{{- else }}
        "capabilities": dyn({"add": dyn(["NET_ADMIN"]), "drop": dyn(["ALL"])}),
{{- end }}
        "readOnlyRootFilesystem": dyn(true),
{{- if .Values.mesh.nodeAgent }}
        "runAsGroup": dyn(7474),
        "runAsNonRoot": dyn(true),
        "runAsUser": dyn(7474),
{{- else }}
        "runAsGroup": dyn(0),
        "runAsNonRoot": dyn(false),
        "runAsUser": dyn(0),
{{- end }}
        "seccompProfile": dyn({"type": "RuntimeDefault"})}),
        "terminationMessagePolicy": dyn("FallbackToLogsOnError"),
        "volumeMounts": dyn([dyn({"mountPath": dyn("/var/run/secrets/kubernetes.io/serviceaccount"),
        "name": dyn("tombolo-state"),
        "readOnly": dyn(true)})])}},
        JSONPatch{op: 'add', path: "/spec/volumes/-", value: {"name": dyn("tombolo-token"), "projected": dyn({"sources": dyn([dyn({"serviceAccountToken": dyn({"audience": dyn("mesh.tombolo.io"),
        "expirationSeconds": dyn(3600),
        "path": dyn("token")})}), dyn({"downwardAPI": dyn({"items": dyn([dyn({"fieldRef": dyn({"fieldPath": "metadata.labels"}), "path": dyn("labels")})])})})])})}},
        JSONPatch{op: 'add', path: "/spec/volumes/-", value: {"emptyDir": dyn({"medium": "Memory", "sizeLimit": "32Mi"}), "name": dyn("tombolo-state")}}
        ]
    patchType: JSONPatch
  paramKind:
    apiVersion: v1
    kind: ConfigMap
  reinvocationPolicy: IfNeeded
  variables:
  - expression: |-
      (object.spec.containers + object.spec.?initContainers.orValue([])).map(c, c.name != 'tombolo-sidecar',
        [?c.?startupProbe, ?c.?livenessProbe, ?c.?readinessProbe, ?c.?lifecycle.?postStart, ?c.?lifecycle.?preStop].map(p, [
          ?p.?httpGet.optMap(h, [dyn(h.port), dyn((h.?scheme.orValue('HTTP') == 'HTTPS' ? '/https ' : ' ') + h.?path.orValue('/'))]),
          ?p.?grpc.optMap(g, [dyn(g.port), dyn(' /grpc.health.v1.Health/Check')]),
          ?p.?tcpSocket.optMap(t, [dyn(t.port), dyn('')])
        ].map(r,
          (type(r[0]) == string
            ? c.?ports.orValue([]).filter(q, q.?name.orValue('') == r[0]).map(q, string(q.containerPort))
            : [string(r[0])]
          ).map(port, port + string(r[1]))
        ))
      ).flatten(3).map(request, string(request)).join('\n')
    name: probes
  - expression: |-
      object.metadata.?annotations[?'tombolo.io/rewrite-tcp-probes'].orValue('') == 'false' ||
      namespaceObject.metadata.?labels[?'istio-injection'].orValue('') == 'enabled' || namespaceObject.metadata.?labels[?'istio.io/rev'].hasValue() ||
      object.metadata.?labels[?'sidecar.istio.io/inject'].orValue('') == 'true' || object.metadata.?labels[?'istio.io/rev'].hasValue() ? [] : (
      object.spec.?containers.orValue([]).transformList(i, c, c.?startupProbe.?tcpSocket.hasValue() && c.startupProbe.tcpSocket.?host.orValue('') == '',
        (type(c.startupProbe.tcpSocket.port) == string
          ? c.?ports.orValue([]).filter(q, q.?name.orValue('') == c.startupProbe.tcpSocket.port).map(q, string(q.containerPort))
          : [string(c.startupProbe.tcpSocket.port)]
        ).map(port, {'probe': '/spec/containers/' + string(i) + '/startupProbe', 'port': port})) +
      object.spec.?containers.orValue([]).transformList(i, c, c.?livenessProbe.?tcpSocket.hasValue() && c.livenessProbe.tcpSocket.?host.orValue('') == '',
        (type(c.livenessProbe.tcpSocket.port) == string
          ? c.?ports.orValue([]).filter(q, q.?name.orValue('') == c.livenessProbe.tcpSocket.port).map(q, string(q.containerPort))
          : [string(c.livenessProbe.tcpSocket.port)]
        ).map(port, {'probe': '/spec/containers/' + string(i) + '/livenessProbe', 'port': port})) +
      object.spec.?containers.orValue([]).transformList(i, c, c.?readinessProbe.?tcpSocket.hasValue() && c.readinessProbe.tcpSocket.?host.orValue('') == '',
        (type(c.readinessProbe.tcpSocket.port) == string
          ? c.?ports.orValue([]).filter(q, q.?name.orValue('') == c.readinessProbe.tcpSocket.port).map(q, string(q.containerPort))
          : [string(c.readinessProbe.tcpSocket.port)]
        ).map(port, {'probe': '/spec/containers/' + string(i) + '/readinessProbe', 'port': port})) +
      object.spec.?initContainers.orValue([]).transformList(i, c, c.?startupProbe.?tcpSocket.hasValue() && c.startupProbe.tcpSocket.?host.orValue('') == '',
        (type(c.startupProbe.tcpSocket.port) == string
          ? c.?ports.orValue([]).filter(q, q.?name.orValue('') == c.startupProbe.tcpSocket.port).map(q, string(q.containerPort))
          : [string(c.startupProbe.tcpSocket.port)]
        ).map(port, {'probe': '/spec/initContainers/' + string(i) + '/startupProbe', 'port': port})) +
      object.spec.?initContainers.orValue([]).transformList(i, c, c.?livenessProbe.?tcpSocket.hasValue() && c.livenessProbe.tcpSocket.?host.orValue('') == '',
        (type(c.livenessProbe.tcpSocket.port) == string
          ? c.?ports.orValue([]).filter(q, q.?name.orValue('') == c.livenessProbe.tcpSocket.port).map(q, string(q.containerPort))
          : [string(c.livenessProbe.tcpSocket.port)]
        ).map(port, {'probe': '/spec/initContainers/' + string(i) + '/livenessProbe', 'port': port})) +
      object.spec.?initContainers.orValue([]).transformList(i, c, c.?readinessProbe.?tcpSocket.hasValue() && c.readinessProbe.tcpSocket.?host.orValue('') == '',
        (type(c.readinessProbe.tcpSocket.port) == string
          ? c.?ports.orValue([]).filter(q, q.?name.orValue('') == c.readinessProbe.tcpSocket.port).map(q, string(q.containerPort))
          : [string(c.readinessProbe.tcpSocket.port)]
        ).map(port, {'probe': '/spec/initContainers/' + string(i) + '/readinessProbe', 'port': port}))
      ).flatten()
    name: tcpProbes
  - expression: |-
      object.spec.?initContainers.orValue([]).transformList(i, e, e.name in ["tombolo-rules", "tombolo-sidecar"], '/spec/initContainers/' + string(i)).reverse() +
      object.spec.?volumes.orValue([]).transformList(i, e, e.name in ["tombolo-token", "tombolo-state"], '/spec/volumes/' + string(i)).reverse() +
      ("tombolo.io/sidecar" in object.metadata.?labels.orValue({}) ? ["/metadata/labels/tombolo.io~1sidecar"] : [])
    name: removal
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/component: mesh
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-sidecar-namespaces
spec:
  matchResources:
    namespaceSelector:
      matchExpressions:
      - key: tombolo.io/mesh
        operator: In
        values:
        - enabled
      - key: kubernetes.io/metadata.name
        operator: NotIn
        values:
        - kube-system
        - "{{ .Release.Namespace }}"
{{- if .Values.mesh.nodeAgent }}
{{- else }}
      - key: pod-security.kubernetes.io/enforce
        operator: NotIn
        values:
        - baseline
        - restricted
{{- end }}
    objectSelector:
      matchExpressions:
      - key: tombolo.io/mesh
        operator: NotIn
        values:
        - disabled
{{- if .Values.mesh.nodeMode }}
        - node
{{- end }}
  paramRef:
    name: tombolo-sidecars
    namespace: "{{ .Release.Namespace }}"
    parameterNotFoundAction: Allow
  policyName: tombolo-sidecar
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/component: mesh
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-sidecar-pods
spec:
  matchResources:
    namespaceSelector:
      matchExpressions:
      - key: tombolo.io/mesh
        operator: NotIn
        values:
        - enabled
      - key: kubernetes.io/metadata.name
        operator: NotIn
        values:
        - kube-system
        - "{{ .Release.Namespace }}"
{{- if .Values.mesh.nodeAgent }}
{{- else }}
      - key: pod-security.kubernetes.io/enforce
        operator: NotIn
        values:
        - baseline
        - restricted
{{- end }}
    objectSelector:
      matchExpressions:
      - key: tombolo.io/mesh
        operator: In
        values:
        - enabled
  paramRef:
    name: tombolo-sidecars
    namespace: "{{ .Release.Namespace }}"
    parameterNotFoundAction: Allow
  policyName: tombolo-sidecar
{{- if .Values.mesh.istioKinds }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/component: mesh
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-sidecar-istio
spec:
  matchResources:
    namespaceSelector:
      matchExpressions:
      - key: istio-injection
        operator: In
        values:
        - enabled
      - key: tombolo.io/mesh
        operator: NotIn
        values:
        - enabled
        - disabled
{{- if .Values.mesh.nodeMode }}
        - node
{{- end }}
      - key: kubernetes.io/metadata.name
        operator: NotIn
        values:
        - kube-system
        - "{{ .Release.Namespace }}"
{{- if .Values.mesh.nodeAgent }}
{{- else }}
      - key: pod-security.kubernetes.io/enforce
        operator: NotIn
        values:
        - baseline
        - restricted
{{- end }}
    objectSelector:
      matchExpressions:
      - key: tombolo.io/mesh
        operator: NotIn
        values:
        - enabled
        - disabled
{{- if .Values.mesh.nodeMode }}
        - node
{{- end }}
  paramRef:
    name: tombolo-sidecars
    namespace: "{{ .Release.Namespace }}"
    parameterNotFoundAction: Allow
  policyName: tombolo-sidecar
{{- end }}
{{- if .Values.mesh.nodeMode }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/component: mesh
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-node-mode
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: "!object.spec.?hostNetwork.orValue(false) && object.spec.?os.name.orValue('linux') == 'linux'"
    name: supported
  - expression: "!object.spec.?initContainers.orValue([]).exists(c, c.name == 'tombolo-rules')"
    name: no-init-container
  matchConstraints:
    resourceRules:
    - apiGroups:
      - ""
      apiVersions:
      - v1
      operations:
      - CREATE
      resources:
      - pods
  mutations:
  - jsonPatch:
      expression: |-
        (has(object.metadata.labels) ? [] : [JSONPatch{op: 'add', path: "/metadata/labels", value: {}}]) +
        (has(object.spec.initContainers) ? [] : [JSONPatch{op: 'add', path: "/spec/initContainers", value: []}]) +
        (has(object.spec.volumes) ? [] : [JSONPatch{op: 'add', path: "/spec/volumes", value: []}]) +
        [
        JSONPatch{op: 'add', path: "/spec/initContainers/0", value: {"args": dyn(["capture", "--node-mode"]),
        "image": dyn("{{ .Values.image }}"),
        "imagePullPolicy": dyn("{{ .Values.imagePullPolicy }}"),
        "name": dyn("tombolo-rules"),
        "resources": dyn({'requests': {'cpu': object.metadata.?annotations[?"tombolo.io/sidecar-cpu"].orValue("{{ .Values.resources.sidecar.cpu }}"), 'memory': object.metadata.?annotations[?"tombolo.io/sidecar-memory"].orValue("{{ .Values.resources.sidecar.memory }}")}, 'limits': {?'cpu': object.metadata.?annotations[?"tombolo.io/sidecar-cpu-limit"].or(optional.ofNonZeroValue("{{ .Values.resources.sidecar.cpuLimit }}")), ?'memory': object.metadata.?annotations[?"tombolo.io/sidecar-memory-limit"].or(optional.ofNonZeroValue("{{ .Values.resources.sidecar.memoryLimit }}"))}}),
        "securityContext": dyn({"allowPrivilegeEscalation": dyn(false),
        "capabilities": dyn({"drop": dyn(["ALL"])}),
        "readOnlyRootFilesystem": dyn(true),
        "runAsGroup": dyn(7474),
        "runAsNonRoot": dyn(true),
        "runAsUser": dyn(7474),
        "seccompProfile": dyn({"type": "RuntimeDefault"})}),
        "terminationMessagePolicy": dyn("FallbackToLogsOnError"),
        "volumeMounts": dyn([dyn({"mountPath": dyn("/var/run/secrets/kubernetes.io/serviceaccount"),
        "name": dyn("tombolo-state"),
        "readOnly": dyn(true)})])}},
        JSONPatch{op: 'add', path: "/spec/volumes/-", value: {"emptyDir": dyn({"medium": "Memory", "sizeLimit": "32Mi"}), "name": dyn("tombolo-state")}}
        ]
    patchType: JSONPatch
  reinvocationPolicy: IfNeeded
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/component: mesh
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-node-mode-namespaces
spec:
  matchResources:
    namespaceSelector:
      matchExpressions:
      - key: tombolo.io/mesh
        operator: In
        values:
        - node
      - key: kubernetes.io/metadata.name
        operator: NotIn
        values:
        - kube-system
        - "{{ .Release.Namespace }}"
        - "{{ .Release.Namespace }}-node"
    objectSelector:
      matchExpressions:
      - key: tombolo.io/mesh
        operator: NotIn
        values:
        - enabled
        - disabled
  policyName: tombolo-node-mode
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/component: mesh
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-node-mode-pods
spec:
  matchResources:
    namespaceSelector:
      matchExpressions:
      - key: tombolo.io/mesh
        operator: NotIn
        values:
        - node
      - key: kubernetes.io/metadata.name
        operator: NotIn
        values:
        - kube-system
        - "{{ .Release.Namespace }}"
        - "{{ .Release.Namespace }}-node"
    objectSelector:
      matchExpressions:
      - key: tombolo.io/mesh
        operator: In
        values:
        - node
  policyName: tombolo-node-mode
{{- end }}
{{- end }}
{{- if .Values.mesh.enabled }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/component: mesh
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-sidecar
spec:
  failurePolicy: Fail
  matchConditions:
{{- if .Values.mesh.istioKinds }}
  - expression: >-
      object.metadata.?labels[?'tombolo.io/mesh'].orValue('') == 'enabled' ||
      object.metadata.?labels[?'sidecar.istio.io/inject'].or(object.metadata.?annotations[?'sidecar.istio.io/inject']).orValue('') != 'false'
    name: not-excepted
{{- end }}
  - expression: "!object.spec.?hostNetwork.orValue(false) && object.spec.?os.name.orValue('linux') == 'linux'"
    name: supported
  - expression: "!(object.spec.containers + object.spec.?initContainers.orValue([])).exists(c, c.name == 'istio-proxy')"
    name: no-sidecar-of-istio
  matchConstraints:
    resourceRules:
    - apiGroups:
      - ""
      apiVersions:
      - v1
      operations:
      - CREATE
      resources:
      - pods
  validations:
{{- if .Values.mesh.nodeAgent }}
{{- else }}
  - expression: "!(namespaceObject.metadata.?labels[?\"pod-security.kubernetes.io/enforce\"].orValue('') in [\"baseline\", \"restricted\"])"
    message: >-
      the namespace enforces the pod security level baseline or restricted, which
      forbids the capability NET_ADMIN. A sidecar of Tombolo needs it to redirect the
      pod's connections, unless the node agent does that. Install the node agent with
      `tombolo join --node-agent`. To start the pod without a sidecar, give it the label
      tombolo.io/mesh=disabled
    reason: Forbidden
{{- end }}
  - expression: "!(object.spec.?securityContext.?runAsUser.orValue(0) == 7474 || (object.spec.containers + object.spec.?initContainers.orValue([])).filter(c, !(c.name in ['tombolo-rules', 'tombolo-sidecar'])).exists(c, c.?securityContext.?runAsUser.orValue(0) == 7474))"
    message: >-
      a container runs as user 7474, which is reserved for the sidecar of Tombolo;
      choose another runAsUser. To start the pod without a sidecar, give it the label
      tombolo.io/mesh=disabled
    reason: Forbidden
  - expression: "!((object.spec.containers + object.spec.?initContainers.orValue([])).filter(c, !(c.name in ['tombolo-rules', 'tombolo-sidecar'])).exists(c, c.?ports.orValue([]).exists(p, p.containerPort in [7446, 7447, 7448])))"
    message: >-
      a container uses port 7446, 7447 or 7448, which the sidecar of Tombolo needs;
      choose another containerPort. To start the pod without a sidecar, give it the
      label tombolo.io/mesh=disabled
    reason: Forbidden
  - expression: "!([\"tombolo.io/sidecar-cpu\", \"tombolo.io/sidecar-memory\", \"tombolo.io/sidecar-cpu-limit\", \"tombolo.io/sidecar-memory-limit\"].exists(a, !isQuantity(object.metadata.?annotations[?a].orValue('0'))))"
    message: >-
      one of the annotations tombolo.io/sidecar-cpu, tombolo.io/sidecar-memory,
      tombolo.io/sidecar-cpu-limit, tombolo.io/sidecar-memory-limit is no quantity such as
      100m or 64Mi. To start the pod without a sidecar, give it the label
      tombolo.io/mesh=disabled
    reason: Forbidden
  - expression: "!(!object.metadata.?annotations[?'tombolo.io/sidecar-workers'].orValue('').matches('^([1-9][0-9]{0,2})?$'))"
    message: >-
      the annotation tombolo.io/sidecar-workers is no number from 1 to 999. To start
      the pod without a sidecar, give it the label tombolo.io/mesh=disabled
    reason: Forbidden
  - expression: "!([\"tombolo.io/exclude-outbound-ports\", \"tombolo.io/exclude-inbound-ports\"].exists(a, object.metadata.?annotations[?a].orValue('').split(',').exists(p, !p.matches('^ *([0-9]{1,5}(-[0-9]{1,5})? *)?$') || p.trim() != '' && [p.trim().split('-').map(n, int(n))].exists(r, r[0] < 1 || r[0] > r[size(r) - 1] || r[size(r) - 1] > 65535))))"
    message: >-
      one of the annotations tombolo.io/exclude-outbound-ports,
      tombolo.io/exclude-inbound-ports is no list of ports such as 25,3000-3100. To start the pod without a
      sidecar, give it the label tombolo.io/mesh=disabled
    reason: Forbidden
  - expression: "!(object.metadata.?annotations[?'tombolo.io/exclude-outbound-ranges'].orValue('').split(',').map(r, r.trim()).exists(r, r != '' && !isIP(r) && !isCIDR(r)))"
    message: >-
      the annotation tombolo.io/exclude-outbound-ranges is no list of IP ranges such
      as 10.1.0.0/16,fd00::/8. To start the pod without a sidecar, give it the label
      tombolo.io/mesh=disabled
    reason: Forbidden
  - expression: object.spec.?initContainers.orValue([]).exists(c, c.name == 'tombolo-sidecar')
    message: "the pod got no sidecar of Tombolo. Usually the ConfigMap tombolo-sidecars in namespace {{ .Release.Namespace }} is missing, which the agent writes once the cluster has joined: see `kubectl -n {{ .Release.Namespace }} logs deployment/tombolo -c agent`. To start the pod without a sidecar, give it the label tombolo.io/mesh=disabled"
    reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/component: mesh
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-sidecar-namespaces
spec:
  matchResources:
    namespaceSelector:
      matchExpressions:
      - key: tombolo.io/mesh
        operator: In
        values:
        - enabled
      - key: kubernetes.io/metadata.name
        operator: NotIn
        values:
        - kube-system
        - "{{ .Release.Namespace }}"
    objectSelector:
      matchExpressions:
      - key: tombolo.io/mesh
        operator: NotIn
        values:
        - disabled
{{- if .Values.mesh.nodeMode }}
        - node
{{- end }}
  policyName: tombolo-sidecar
  validationActions:
  - Deny
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/component: mesh
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-sidecar-pods
spec:
  matchResources:
    namespaceSelector:
      matchExpressions:
      - key: tombolo.io/mesh
        operator: NotIn
        values:
        - enabled
      - key: kubernetes.io/metadata.name
        operator: NotIn
        values:
        - kube-system
        - "{{ .Release.Namespace }}"
    objectSelector:
      matchExpressions:
      - key: tombolo.io/mesh
        operator: In
        values:
        - enabled
  policyName: tombolo-sidecar
  validationActions:
  - Deny
{{- if .Values.mesh.istioKinds }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/component: mesh
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
  name: tombolo-sidecar-istio
spec:
  matchResources:
    namespaceSelector:
      matchExpressions:
      - key: istio-injection
        operator: In
        values:
        - enabled
      - key: tombolo.io/mesh
        operator: NotIn
        values:
        - enabled
        - disabled
{{- if .Values.mesh.nodeMode }}
        - node
{{- end }}
      - key: kubernetes.io/metadata.name
        operator: NotIn
        values:
        - kube-system
        - "{{ .Release.Namespace }}"
    objectSelector:
      matchExpressions:
      - key: tombolo.io/mesh
        operator: NotIn
        values:
        - enabled
        - disabled
{{- if .Values.mesh.nodeMode }}
        - node
{{- end }}
  policyName: tombolo-sidecar
  validationActions:
  - Deny
{{- end }}
{{- end }}
