# A configuration for a Prometheus that runs in the cluster. Copy the jobs into yours.
rule_files: [alerts.yaml]
scrape_configs:
  # Agents, gateways, DNS servers, the servers for sidecars, edges with their controller, node agents, and brokers.
  - job_name: tombolo
    kubernetes_sd_configs:
      - role: pod
        selectors: [{ role: pod, label: app.kubernetes.io/part-of=tombolo }]
    relabel_configs:
      - { action: keep, source_labels: [__meta_kubernetes_pod_phase, __meta_kubernetes_pod_container_port_name], regex: "Running;(.+-)?admin" }
      - { source_labels: [__meta_kubernetes_namespace], target_label: namespace }
      - { source_labels: [__meta_kubernetes_pod_name], target_label: pod }
      - { source_labels: [__meta_kubernetes_pod_container_name], target_label: container }
  - job_name: tombolo-sidecars
    kubernetes_sd_configs:
      - role: pod
        selectors: [{ role: pod, label: tombolo.io/sidecar }]
    relabel_configs:
      - { action: keep, source_labels: [__meta_kubernetes_pod_phase], regex: Running }
      - { source_labels: [__meta_kubernetes_pod_ip], regex: "([0-9.]+)", replacement: "$1:7448", target_label: __address__ }
      - { source_labels: [__meta_kubernetes_pod_ip], regex: "(.*:.*)", replacement: "[$1]:7448", target_label: __address__ }
      - { source_labels: [__meta_kubernetes_namespace], target_label: namespace }
      - { source_labels: [__meta_kubernetes_pod_name], target_label: pod }
