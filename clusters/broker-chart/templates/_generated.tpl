{{- /* Written by `cargo run -p tombolo-install --example chart`; change the code, not this file. */}}
{{- define "tombolo.labels" -}}
app.kubernetes.io/name: tombolo
app.kubernetes.io/part-of: tombolo
app.kubernetes.io/version: "{{ .Chart.AppVersion }}"
{{- end }}
{{- define "tombolo.selector" -}}
app.kubernetes.io/component: cluster
app.kubernetes.io/name: tombolo
{{- end }}
{{- define "tombolo.podSecurity" -}}
fsGroup: 65532
runAsGroup: 65532
runAsNonRoot: true
runAsUser: 65532
seccompProfile:
  type: RuntimeDefault
{{- end }}
{{- define "tombolo.containerSecurity" -}}
allowPrivilegeEscalation: false
capabilities:
  drop:
  - ALL
readOnlyRootFilesystem: true
{{- end }}
