# For `promtool test rules`. Each alert fires for its first series, and not for the healthy or briefly failing ones after them.
rule_files: [alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="pods",instance="a"}', values: 1 0x19 }
      - { series: 'tombolo_build_info{job="pods",instance="a",role="dns"}', values: 1 stale }
      - { series: 'up{job="pods",instance="foreign"}', values: 0x20 }
      - { series: 'up{job="tombolo",instance="b"}', values: 1x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloProcessDown, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloProcessDown
        exp_alerts:
          - exp_labels: { severity: warning, job: pods, instance: a }
            exp_annotations:
              summary: "The process at a does not answer"
              description: "Look at its pod with `kubectl describe`, and at its log."
              runbook: "docs/tasks/troubleshooting.md#inspect-a-process"
  - interval: 1m
    input_series:
      - { series: 'tombolo_build_info{role="gateway",cluster="west",member="west"}', values: 1 stale }
      - { series: 'tombolo_build_info{role="gateway",cluster="east",member="east"}', values: 1x20 }
      - { series: 'tombolo_build_info{role="gateway",cluster="drained",member="drained"}', values: 1 stale }
      - { series: 'tombolo_agent_accepted_percent{cluster="drained",member="drained"}', values: 0 stale }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloClusterWithoutGateway, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloClusterWithoutGateway
        exp_alerts:
          - exp_labels: { severity: critical, cluster: west, member: west }
            exp_annotations:
              summary: "No gateway of west runs"
              description: "Look at Tombolo's pods with `kubectl describe`. If the cluster has left without a drain, silence this alert for a day."
              runbook: "docs/tasks/repair-a-link.md#2-check-the-gateways"
  - interval: 1m
    input_series:
      - { series: 'up{container="node-agent",pod="tombolo-node-agent-a"}', values: 0x20 }
      - { series: 'up{container="node-agent",pod="tombolo-node-agent-b"}', values: 1 0 1x18 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloNodeAgentDown, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloNodeAgentDown
        exp_alerts:
          - exp_labels: { severity: warning, container: node-agent, pod: tombolo-node-agent-a }
            exp_annotations:
              summary: "The node agent tombolo-node-agent-a does not answer"
              description: "New pods with a sidecar cannot start on its node. Look at its pod with `kubectl describe`, and at its log."
              runbook: "docs/tasks/troubleshooting.md#a-pod-does-not-start"
  - interval: 1m
    input_series:
      - { series: 'tombolo_gateway_link_state{instance="a",cluster="west",member="west"}', values: 3x20 }
      - { series: 'tombolo_gateway_link_state{instance="a",cluster="north",member="north"}', values: 1 2 3 1x17 }
      - { series: 'tombolo_gateway_link_state{instance="a",cluster="drained",member="drained"}', values: 3x20 }
      - { series: 'tombolo_agent_accepted_percent{cluster="drained",member="drained"}', values: 0x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloLinkDown, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloLinkDown
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, cluster: west, member: west }
            exp_annotations:
              summary: "The gateway at a cannot reach west"
              description: "Check that the gateways of that cluster run, and that UDP and TCP port 7443 reach them. `/state` of this gateway has the reason."
              runbook: "docs/tasks/repair-a-link.md#1-find-the-link"
  - interval: 1m
    input_series:
      - { series: 'tombolo_gateway_listeners_failed{instance="a"}', values: 2x20 }
      - { series: 'tombolo_gateway_listeners_failed{instance="b"}', values: 0x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloListenersFailed, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloListenersFailed
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "Ports of imports are not available at a"
              description: "`listeners` in `/state` of this gateway names the ports and the reason."
              runbook: "docs/tasks/troubleshooting.md#inspect-a-process"
  - interval: 1m
    input_series:
      - { series: 'tombolo_agent_kubernetes_names_resolve{instance="a"}', values: 0x20 }
      - { series: 'tombolo_agent_kubernetes_names_resolve{instance="b"}', values: 1x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloNamesDoNotResolve, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloNamesDoNotResolve
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "The cluster's DNS does not forward clusterset.local"
              description: "`tombolo join --context NAME` configures it again."
              runbook: "docs/tasks/troubleshooting.md#names-do-not-resolve"
  - interval: 1m
    input_series:
      - { series: 'tombolo_agent_snapshot_fresh{instance="a"}', values: 0x20 }
      - { series: 'tombolo_agent_snapshot_fresh{instance="b"}', values: 1 0 1x18 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloAgentWithoutBrokers, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloAgentWithoutBrokers
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "The agent at a reaches no broker with a majority"
              description: "Traffic continues, but changes wait. Check the brokers and TCP port 7400."
              runbook: "docs/tasks/troubleshooting.md#the-brokers-do-not-answer"
  - interval: 1m
    input_series:
      - { series: 'tombolo_agent_kubernetes_sidecar_lags{instance="a",sidecar="shop/web-1"}', values: 1x20 }
      - { series: 'tombolo_agent_kubernetes_sidecar_lags{instance="a",sidecar="shop/web-2"}', values: 1 stale }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloSidecarLags, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloSidecarLags
        exp_alerts:
          - exp_labels: { severity: critical, sidecar: shop/web-1 }
            exp_annotations:
              summary: "The sidecar of shop/web-1 does not learn of new policies and endpoints"
              description: "It has lost the process `mesh`. `tombolo explain pod shop/web-1` shows what it knows, and which NetworkPolicies block it."
              runbook: "docs/tasks/troubleshooting.md#a-policy-has-no-effect"
  - interval: 1m
    input_series:
      - { series: 'tombolo_agent_publish_rejected_total{instance="a"}', values: 0+1x20 }
      - { series: 'tombolo_agent_publish_rejected_total{instance="b"}', values: 4x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloExportRefused, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloExportRefused
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "A broker refused an export of the agent at a"
              description: "The condition `Ready` of the ServiceExport says why."
              runbook: "docs/tasks/troubleshooting.md#a-service-is-missing"
  - interval: 1m
    input_series:
      - { series: 'tombolo_agent_store_failures_total{instance="a"}', values: 0+1x20 }
      - { series: 'tombolo_agent_store_failures_total{instance="b"}', values: 4x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloAgentCannotWrite, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloAgentCannotWrite
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "The agent at a cannot write its data directory"
              description: "Check the free space of its disk. Its log names the file."
              runbook: "docs/tasks/troubleshooting.md#inspect-a-process"
  - interval: 1m
    input_series:
      - { series: 'tombolo_agent_certificate_expiration_timestamp_seconds{instance="a"}', values: 1000000x20 }
      - { series: 'tombolo_agent_certificate_expiration_timestamp_seconds{instance="b"}', values: 1400000x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloCertificateNotRenewed, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloCertificateNotRenewed
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "The certificate of the agent at a expires within 14 days"
              description: "It is valid for 30 days, and should have been renewed after 15. The agent's log says why it was not. Check its way to the brokers."
              runbook: "docs/tasks/troubleshooting.md#the-brokers-do-not-answer"
  - interval: 1m
    input_series:
      - { series: 'tombolo_broker_raft_leader{instance="a"}', values: 1 stale }
      - { series: 'tombolo_broker_raft_leader{instance="b"}', values: 0 1 0x12 stale }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloBrokersWithoutLeader, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloBrokersWithoutLeader
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "The brokers have no leader, or do not answer"
              description: "Traffic continues, but changes wait. Start a majority of the brokers, and check TCP port 7401 between them. If the majority is lost for good, restore a back-up."
              runbook: "docs/tasks/troubleshooting.md#the-brokers-do-not-answer"
  - interval: 1m
    input_series:
      - { series: 'tombolo_broker_silent_brokers{instance="a"}', values: 0 0 1x18 }
      - { series: 'tombolo_broker_silent_brokers{instance="b"}', values: 0x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloBrokerSilent, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloBrokerSilent
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "A broker does not answer the leader"
              description: "`tombolo status` names it. Check TCP port 7401. Replace it if it has lost its disk."
              runbook: "docs/tasks/troubleshooting.md#the-brokers-do-not-answer"
  - interval: 1m
    input_series:
      - { series: 'istio_requests_total{reporter="source",destination_service_namespace="shop",destination_service_name="cart",response_code="503"}', values: 0+10x20 }
      - { series: 'istio_requests_total{reporter="source",destination_service_namespace="shop",destination_service_name="cart",response_code="200"}', values: 0+90x20 }
      - { series: 'istio_requests_total{reporter="source",destination_service_namespace="shop",destination_service_name="grpc",response_code="200",grpc_response_status="13"}', values: 0+10x20 }
      - { series: 'istio_requests_total{reporter="source",destination_service_namespace="shop",destination_service_name="cut",response_code="200",response_flags="UC"}', values: 0+10x20 }
      - { series: 'istio_tcp_connections_opened_total{reporter="source",destination_service_namespace="shop",destination_service_name="tcp",response_flags="UH"}', values: 0+10x20 }
      - { series: 'istio_tcp_connections_closed_total{reporter="source",destination_service_namespace="shop",destination_service_name="tcp",response_flags="UH"}', values: 0+10x20 }
      - { series: 'tombolo_gateway_calls_total{destination_service_namespace="shop",destination_service_name="plain",outcome="failed"}', values: 0+10x20 }
      - { series: 'istio_requests_total{reporter="source",destination_service_namespace="shop",destination_service_name="web",response_code="503"}', values: 0+1x20 }
      - { series: 'istio_requests_total{reporter="source",destination_service_namespace="shop",destination_service_name="web",response_code="404"}', values: 0+99x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloServiceFailing, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloServiceFailing
        exp_alerts:
          - exp_labels: { severity: critical, destination_service_namespace: shop, destination_service_name: cart }
            exp_annotations:
              summary: "More than 5 % of the calls to shop/cart fail"
              description: "`tombolo explain shop/cart` shows its endpoints, and `tombolo tap` its requests."
              runbook: "docs/tasks/troubleshooting.md#requests-fail"
          - exp_labels: { severity: critical, destination_service_namespace: shop, destination_service_name: grpc }
            exp_annotations:
              summary: "More than 5 % of the calls to shop/grpc fail"
              description: "`tombolo explain shop/grpc` shows its endpoints, and `tombolo tap` its requests."
              runbook: "docs/tasks/troubleshooting.md#requests-fail"
          - exp_labels: { severity: critical, destination_service_namespace: shop, destination_service_name: cut }
            exp_annotations:
              summary: "More than 5 % of the calls to shop/cut fail"
              description: "`tombolo explain shop/cut` shows its endpoints, and `tombolo tap` its requests."
              runbook: "docs/tasks/troubleshooting.md#requests-fail"
          - exp_labels: { severity: critical, destination_service_namespace: shop, destination_service_name: tcp }
            exp_annotations:
              summary: "More than 5 % of the calls to shop/tcp fail"
              description: "`tombolo explain shop/tcp` shows its endpoints, and `tombolo tap` its requests."
              runbook: "docs/tasks/troubleshooting.md#requests-fail"
          - exp_labels: { severity: critical, destination_service_namespace: shop, destination_service_name: plain }
            exp_annotations:
              summary: "More than 5 % of the calls to shop/plain fail"
              description: "`tombolo explain shop/plain` shows its endpoints, and `tombolo tap` its requests."
              runbook: "docs/tasks/troubleshooting.md#requests-fail"
  - interval: 1m
    input_series:
      - { series: 'istio_requests_total{reporter="source",destination_service_namespace="shop",destination_service_name="cart",response_code="200"}', values: 0+10x45 450x15 }
      - { series: 'istio_requests_total{reporter="source",destination_service_namespace="shop",destination_service_name="cart",response_flags="DC"}', values: _x45 0+10x15 }
      - { series: 'tombolo_gateway_calls_total{destination_service_namespace="shop",destination_service_name="polls",outcome="abandoned"}', values: 0+10x60 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloServiceHangs, exp_alerts: [] }
      - eval_time: 60m
        alertname: TomboloServiceHangs
        exp_alerts:
          - exp_labels: { severity: critical, destination_service_namespace: shop, destination_service_name: cart }
            exp_annotations:
              summary: "Clients of shop/cart give up more often than usual"
              description: "The service answers too late, or never. `tombolo explain shop/cart` shows where its calls go."
              runbook: "docs/tasks/troubleshooting.md#requests-are-slow"
  - interval: 1m
    input_series:
      - { series: 'tombolo_gateway_calls_total{destination_service_namespace="shop",destination_service_name="cart",outcome="abandoned"}', values: 0+10x20 }
      - { series: 'tombolo_gateway_calls_total{destination_service_namespace="shop",destination_service_name="web",outcome="abandoned"}', values: 0+1x20 }
      - { series: 'tombolo_gateway_calls_total{destination_service_namespace="shop",destination_service_name="web",outcome="served"}', values: 0+10x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloNewServiceHangs, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloNewServiceHangs
        exp_alerts:
          - exp_labels: { severity: warning, destination_service_namespace: shop, destination_service_name: cart }
            exp_annotations:
              summary: "Most clients of shop/cart give up"
              description: "The service hangs, or has long polls. Prometheus needs 30 minutes of its calls to know what is usual."
              runbook: "docs/tasks/troubleshooting.md#requests-are-slow"
  - interval: 1m
    input_series:
      - { series: 'tombolo_agent_ready_endpoints{service="shop/cart",cluster="west",member="west"}', values: 2 0x19 }
      - { series: 'tombolo_agent_ready_endpoints{service="shop/far",cluster="lost",member="lost"}', values: 2x20 }
      - { series: 'tombolo_gateway_link_state{cluster="lost",member="lost"}', values: 1 3x19 }
      - { series: 'tombolo_agent_ready_endpoints{service="shop/web",cluster="west",member="west"}', values: 2 0x19 }
      - { series: 'tombolo_agent_ready_endpoints{service="shop/web",cluster="east",member="east"}', values: 1x20 }
      - { series: 'tombolo_agent_ready_endpoints{service="shop/dormant",cluster="west",member="west"}', values: 0x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloServiceWithoutEndpoints, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloServiceWithoutEndpoints
        exp_alerts:
          - exp_labels: { severity: critical, service: shop/cart }
            exp_annotations:
              summary: "shop/cart has no ready endpoint in any reachable cluster"
              description: "Check its pods, and `tombolo explain shop/cart`. Silence this alert for a service that scales to zero."
              runbook: "docs/tasks/troubleshooting.md#calls-leave-a-cluster"
          - exp_labels: { severity: critical, service: shop/far }
            exp_annotations:
              summary: "shop/far has no ready endpoint in any reachable cluster"
              description: "Check its pods, and `tombolo explain shop/far`. Silence this alert for a service that scales to zero."
              runbook: "docs/tasks/troubleshooting.md#calls-leave-a-cluster"
  - interval: 1m
    input_series:
      - { series: 'tombolo_agent_ready_endpoints{service="shop/cart",cluster="west",member="west"}', values: 2 0x19 }
      - { series: 'tombolo_agent_ready_endpoints{service="shop/cart",cluster="east",member="east"}', values: 1x20 }
      - { series: 'tombolo_agent_ready_endpoints{service="shop/cart",cluster="standby",member="standby"}', values: 0x20 }
      - { series: 'tombolo_agent_ready_endpoints{service="shop/cart",cluster="drained",member="drained"}', values: 2 0x19 }
      - { series: 'tombolo_agent_accepted_percent{cluster="drained",member="drained"}', values: 0x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloServiceFailedOver, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloServiceFailedOver
        exp_alerts:
          - exp_labels: { severity: warning, service: shop/cart, cluster: west, member: west }
            exp_annotations:
              summary: "shop/cart has lost its endpoints in west"
              description: "Other clusters serve its calls. Check that they have enough pods."
              runbook: "docs/tasks/troubleshooting.md#calls-leave-a-cluster"
  - interval: 1m
    input_series:
      - { series: 'tombolo_gateway_calls_total{destination_service_namespace="shop",destination_service_name="cart"}', values: 0+600x20 }
      - { series: 'tombolo_agent_overflow_calls_total{destination_service_namespace="shop",destination_service_name="cart",from="west"}', values: 0+300x20 }
      - { series: 'tombolo_agent_overflow_calls_total{destination_service_namespace="shop",destination_service_name="cart",from="east"}', values: 0+3x20 }
      - { series: 'tombolo_agent_overflow_success_ratio{destination_service_namespace="shop",destination_service_name="cart",destination_cluster="west"}', values: 0.04x20 }
      - { series: 'tombolo_agent_overflow_success_ratio{destination_service_namespace="shop",destination_service_name="cart",destination_cluster="north"}', values: 1x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloServiceOverflows, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloServiceOverflows
        exp_alerts:
          - exp_labels: { severity: warning, destination_service_namespace: shop, destination_service_name: cart, from: west }
            exp_annotations:
              summary: "Calls to shop/cart leave west"
              description: "Its pods are ready, but have failed calls. Check these pods and the link. In north, 100% succeed. In west, 4% succeed."
              runbook: "docs/tasks/troubleshooting.md#calls-leave-a-cluster"
  - interval: 1m
    input_series:
      - { series: 'tombolo_gateway_refusing_targets{destination_service_namespace="shop",destination_service_name="db"}', values: 1x5 _ 1x14 }
      - { series: 'tombolo_sidecar_refusing_targets{destination_service_namespace="shop",destination_service_name="cache"}', values: 1 stale }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloServiceRefuses, exp_alerts: [] }
      - eval_time: 8m
        alertname: TomboloServiceRefuses
        exp_alerts:
          - exp_labels: { severity: critical, destination_service_namespace: shop, destination_service_name: db }
            exp_annotations:
              summary: "A port or a pod of shop/db accepts no connections"
              description: "Its clients are refused. `tombolo explain shop/db` shows its endpoints."
              runbook: "docs/tasks/troubleshooting.md#requests-fail"
  - interval: 1m
    input_series:
      - { series: 'tombolo_remote_calls_refused_total{destination_service_namespace="shop",destination_service_name="cart",pod="a"}', values: 0+600x20 }
      - { series: 'tombolo_remote_calls_refused_total{destination_service_namespace="shop",destination_service_name="web",pod="a"}', values: 0+1x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloRemoteCallsRefused, exp_alerts: [] }
      - eval_time: 5m
        alertname: TomboloRemoteCallsRefused
        exp_alerts:
          - exp_labels: { severity: warning, destination_service_namespace: shop, destination_service_name: cart }
            exp_annotations:
              summary: "shop/cart refuses calls of other clusters"
              description: "It is at its limit for these calls. Add pods, or check `tombolo.io/remote-calls-per-pod` of its ServiceExport."
              runbook: "docs/tasks/troubleshooting.md#a-cluster-refuses-calls"
  - interval: 1m
    input_series:
      - { series: 'tombolo_sidecar_requests_pending{service="shop/cart"}', values: 50x20 }
      - { series: 'tombolo_sidecar_requests_pending{service="shop/web"}', values: 0 50 0x18 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloRequestsWait, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloRequestsWait
        exp_alerts:
          - exp_labels: { severity: warning, service: shop/cart }
            exp_annotations:
              summary: "Requests to shop/cart wait for connections"
              description: "Add endpoints to the service, or raise `limits.connections` of its TrafficPolicy."
              runbook: "docs/tasks/troubleshooting.md#requests-are-slow"
  - interval: 1m
    input_series:
      - { series: 'tombolo_sidecar_denied_calls_total{service="shop/cart",reason="NoAuthorizer",enforced="true"}', values: 0+1x20 }
      - { series: 'tombolo_sidecar_denied_calls_total{service="shop/web",reason="Rule",enforced="true"}', values: 0+1x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloAuthorizerUnreachable, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloAuthorizerUnreachable
        exp_alerts:
          - exp_labels: { severity: critical, service: shop/cart }
            exp_annotations:
              summary: "Calls to shop/cart are denied because an authorizer does not answer"
              description: "The log of the sidecar names the authorizer and the error. Check that it runs, and that its own access rules allow this service."
              runbook: "docs/tasks/troubleshooting.md#requests-fail"
  - interval: 1m
    input_series:
      - { series: 'tombolo_sidecar_spans_dropped_total{instance="a"}', values: 0+9x20 }
      - { series: 'tombolo_sidecar_spans_dropped_total{instance="b"}', values: 7x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloSpansDropped, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloSpansDropped
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "The sidecar at a drops spans"
              description: "Its log says why. Check `tracing.collector` of the TelemetryPolicy, or lower `tracing.percent`."
              runbook: "docs/tasks/observability.md#access-logs-and-traces"
  - interval: 1m
    input_series:
      - { series: 'tombolo_sidecar_access_log_dropped_total{instance="a"}', values: 0+9x20 }
      - { series: 'tombolo_sidecar_access_log_dropped_total{instance="b"}', values: 7x20 }
    alert_rule_test:
      - { eval_time: 0m, alertname: TomboloAccessLogDropped, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloAccessLogDropped
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "The sidecar at a drops lines of its access log"
              description: "Its standard output is read too slowly. Set `accessLog.calls` of the TelemetryPolicy to `Errors`."
              runbook: "docs/tasks/observability.md#access-logs-and-traces"
  - interval: 1m
    input_series:
      - { series: 'process_cpu_seconds_total{instance="a"}', values: 0+55x20 }
      - { series: 'tombolo_gateway_workers{instance="a"}', values: 1x20 }
      - { series: 'process_cpu_seconds_total{instance="b"}', values: 0+55x20 }
      - { series: 'tombolo_gateway_workers{instance="b"}', values: 2x20 }
      - { series: 'process_cpu_seconds_total{instance="sidecar"}', values: 0+55x20 }
    alert_rule_test:
      - { eval_time: 3m, alertname: TomboloGatewaySaturated, exp_alerts: [] }
      - eval_time: 15m
        alertname: TomboloGatewaySaturated
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "The gateway at a uses almost all the time of its workers"
              description: "Calls between clusters will get slower. Raise `replicas`, or `resources.gateway.cpu` for more workers."
              runbook: "docs/tasks/troubleshooting.md#a-gateway-is-saturated"

  # Prometheus has given each target the label `cluster` of the drained `east`.
  - interval: 1m
    input_series:
      - { series: 'tombolo_agent_accepted_percent{cluster="east",member="east"}', values: 0x20 }
      - { series: 'tombolo_gateway_link_state{instance="a",cluster="east",member="west"}', values: 1 3x19 }
      - { series: 'tombolo_agent_ready_endpoints{service="shop/cart",cluster="east",member="west"}', values: 2x20 }
      - { series: 'tombolo_agent_ready_endpoints{service="shop/cart",cluster="east",member="east"}', values: 1x20 }
    alert_rule_test:
      - { eval_time: 10m, alertname: TomboloServiceWithoutEndpoints, exp_alerts: [] }
      - eval_time: 10m
        alertname: TomboloServiceFailedOver
        exp_alerts:
          - exp_labels: { severity: warning, service: shop/cart, cluster: west, member: west }
            exp_annotations:
              summary: "shop/cart has lost its endpoints in west"
              description: "Other clusters serve its calls. Check that they have enough pods."
              runbook: "docs/tasks/troubleshooting.md#calls-leave-a-cluster"
      - eval_time: 10m
        alertname: TomboloLinkDown
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, cluster: east, member: west }
            exp_annotations:
              summary: "The gateway at a cannot reach west"
              description: "Check that the gateways of that cluster run, and that UDP and TCP port 7443 reach them. `/state` of this gateway has the reason."
              runbook: "docs/tasks/repair-a-link.md#1-find-the-link"

  - interval: 1m
    input_series:
      - { series: 'tombolo_agent_kubernetes_missing_replicas{export="shop/undone"}', values: 0 6 6 0 6 6 0 6 6 0 6 6 }
      - { series: 'tombolo_agent_kubernetes_missing_replicas{export="shop/starting"}', values: _x7 6 6 3 0 0 }
    alert_rule_test:
      - eval_time: 11m
        alertname: TomboloFloorNotReached
        exp_alerts:
          - exp_labels: { severity: critical, export: shop/undone }
            exp_annotations:
              summary: "shop/undone has fewer ready pods than its floor"
              description: "The condition `Scalable` of its ServiceExport names quotas, full nodes, and other tools that manage its replicas."
              runbook: "docs/tasks/run-a-standby-cluster.md#when-a-floor-is-not-reached"

  - interval: 1m
    input_series:
      - { series: 'tombolo_agent_kubernetes_policy_unenforced{policy="shop/vault"}', values: 1x10 }
      - { series: 'tombolo_agent_kubernetes_policy_unenforced{policy="shop/new"}', values: _x8 1 1 1 }
    alert_rule_test:
      - eval_time: 10m
        alertname: TomboloPolicyNotEnforced
        exp_alerts:
          - exp_labels: { severity: critical, policy: shop/vault }
            exp_annotations:
              summary: "Pods do not enforce the AccessPolicy shop/vault"
              description: "Its condition `Unprotected` says why. `tombolo get meshed` shows the pods without a proxy."
              runbook: "docs/tasks/troubleshooting.md#a-policy-has-no-effect"

  # The last proofs are 36 days old. `cart` fails a drill, and then passes one. An injected fault is no proof, and `ledger` has no schedule.
  - interval: 1m
    input_series:
      - { series: 'tombolo_broker_drill_failed{instance="1", service="shop/cart", target="east", kind="service-down", scheduled="true"}', values: 0x9 1x99 0x99 }
      - { series: 'tombolo_broker_drill_failed{instance="2", service="shop/cart", target="east", kind="service-down", scheduled="true"}', values: 0x9 1x99 0x99 }
      - { series: 'tombolo_broker_drill_last_passed_timestamp_seconds{service="shop/cart", target="east", kind="service-down", scheduled="true"}', values: -3100000x109 6600x99 }
      - { series: 'tombolo_broker_drill_last_passed_timestamp_seconds{service="shop/cart", target="east", kind="http-fault", scheduled="false"}', values: 1x209 }
      - { series: 'tombolo_broker_drill_last_passed_timestamp_seconds{service="pay/ledger", target="east", kind="service-down", scheduled="false"}', values: -3100000x209 }
    alert_rule_test:
      - { eval_time: 5m, alertname: TomboloDrillFailed }
      - eval_time: 11m
        alertname: TomboloDrillFailed
        exp_alerts:
          - exp_labels: { severity: warning, service: shop/cart, target: east, kind: service-down }
            exp_annotations:
              summary: "The drill service-down of shop/cart in east has failed"
              description: "`tombolo drill history` says why. Repair the cause, and pass the same drill by hand. Until then, schedules skip the service."
              runbook: "docs/tasks/schedule-drills.md#after-a-failure"
      - eval_time: 100m
        alertname: TomboloFailoverUnproven
        exp_alerts:
          - exp_labels: { severity: warning, service: shop/cart }
            exp_annotations:
              summary: "No drill has proven the failover of shop/cart for 35 days"
              description: "`tombolo drill history` shows the skips and their reasons. If it has no recent attempt, check the CronJob."
              runbook: "docs/tasks/schedule-drills.md#read-the-history"
      - { eval_time: 120m, alertname: TomboloDrillFailed }
      - { eval_time: 120m, alertname: TomboloFailoverUnproven }
