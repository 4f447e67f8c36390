{{- if and (ne .Values.gateway.service "None") (ne (toJson .Values.gateway.protocolsPolicy) "false") }}
# Client-side apply merges the ports of a Service by their number, and UDP and TCP have the same. The ConfigMap and the
# Deployment are refused with the Service, so that the three always agree.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: tombolo-protocols
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels: { kubernetes.io/metadata.name: {{ .Release.Namespace | quote }} }
    resourceRules:
      - apiGroups: ["", apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [configmaps, services, deployments]
        resourceNames: [tombolo, tombolo-gateway]
  matchConditions:
    - name: other-number-of-ports
      expression: >-
        [object, oldObject].all(one, one.metadata.?labels[?'tombolo.io/gateway-ports'].hasValue()) &&
        object.metadata.labels['tombolo.io/gateway-ports'] != oldObject.metadata.labels['tombolo.io/gateway-ports']
  validations:
    - expression: >-
        !object.metadata.?managedFields.orValue([]).exists(entry, entry.operation == 'Update' &&
        dyn(entry).fieldsV1[?'f:metadata'][?'f:labels'][?'f:tombolo.io/gateway-ports'].hasValue())
      message: >-
        Only server-side apply can change gateway.protocols. Use `kubectl apply --server-side --force-conflicts`,
        Helm 4 with `--server-side=true --force-conflicts`, or Argo CD with ServerSideApply=true.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: tombolo-protocols
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
spec:
  policyName: tombolo-protocols
  validationActions: [Deny]
{{- end }}
