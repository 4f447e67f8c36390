{{- if .Values.mesh.nodeMode }}
{{- $account := printf "system:serviceaccount:%s:tombolo-agent" .Release.Namespace }}
# The agent labels pods through their status. RBAC cannot limit that to one label, so it could also change their addresses.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: tombolo-node-mode
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods/status] }
  matchConditions:
    - name: account
      expression: {{ printf "request.userInfo.username == %q && request.namespace != %q" $account .Release.Namespace | quote }}
  variables:
    # An old node agent gets the revision of its successor, so that their rollout completes.
    - name: label
      expression: >-
        request.namespace == '{{ .Release.Namespace }}-node' && has(oldObject.metadata.deletionTimestamp) ?
        'controller-revision-hash' : 'tombolo.io/sidecar'
  validations:
    - expression: >-
        object.status == oldObject.status && object.metadata.?finalizers == oldObject.metadata.?finalizers &&
        [object, oldObject].all(pod,
        pod.metadata.?labels.orValue({}).all(name,
        name == variables.label || object.metadata.?labels[?name] == oldObject.metadata.?labels[?name]) &&
        pod.metadata.?annotations.orValue({}).all(name,
        name == 'tombolo.io/node-proxy' || object.metadata.?annotations[?name] == oldObject.metadata.?annotations[?name]))
      message: This account may change only the label tombolo.io/sidecar and the annotation tombolo.io/node-proxy.
    - expression: "!oldObject.spec.?initContainers.orValue([]).exists(c, c.name == 'tombolo-sidecar')"
      message: This account may not change a pod with a sidecar container.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: tombolo-node-mode
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
spec:
  policyName: tombolo-node-mode
  validationActions: [Deny]
{{- end }}
