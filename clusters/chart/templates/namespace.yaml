{{- /* Written by `cargo run -p tombolo-install --example chart`; change the code, not this file. */}}
{{- if .Values.createNamespace }}
---
apiVersion: v1
kind: Namespace
metadata:
  labels:
{{- if eq (default "" .Values.gateway.loadBalancerClass) "service.k8s.aws/nlb" }}
    elbv2.k8s.aws/pod-readiness-gate-inject: enabled
{{- end }}
{{- if eq (default "" .Values.gateway.loadBalancerClass) "eks.amazonaws.com/nlb" }}
    eks.amazonaws.com/pod-readiness-gate-inject: enabled
{{- end }}
    app.kubernetes.io/name: tombolo
    app.kubernetes.io/part-of: tombolo
    app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
    pod-security.kubernetes.io/enforce: restricted
  name: "{{ .Release.Namespace }}"
{{- end }}
