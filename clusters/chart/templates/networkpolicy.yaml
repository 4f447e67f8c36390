{{- if .Values.networkPolicy }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: tombolo
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tombolo.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "tombolo.selector" . | nindent 6 }}
  # Outgoing traffic is not restricted, because backends, gateways and brokers can have any address.
  policyTypes: [Ingress]
  ingress:
    # Anyone: tunnels, DNS, and the API server's questions about new pods.
    - ports:
        - { protocol: UDP, port: 7443 }
        - { protocol: TCP, port: 7443 }
        - { protocol: UDP, port: 5353 }
        - { protocol: TCP, port: 5353 }
        {{- if include "tombolo.webhook" . }}
        - { protocol: TCP, port: 10250 }
        {{- end }}
    # Clients of imported services. The gateway has one port for each service port, below the kernel's ephemeral ports.
    - ports:
        - { protocol: UDP, port: 10000, endPort: 32767 }
        - { protocol: TCP, port: 10000, endPort: 32767 }
      {{- with .Values.gateway.clientRanges }}
      # Pods in the host's network and masqueraded traffic have the node's address, which no selector matches. Some network
      # plugins do not match pods by their address.
      from:
        - namespaceSelector: {}
        {{- range . }}
        - ipBlock: { cidr: {{ . | quote }} }
        {{- end }}
      {{- end }}
    # Pods of this cluster: imports, metrics and sidecars. This rule has no ports, because some network plugins ignore `endPort`.
    # The kubelet needs no rule, because a node always reaches its pods.
    - from:
        - namespaceSelector: {}
{{- end }}
