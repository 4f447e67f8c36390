{{- /* Written by `cargo run -p tombolo-install --example chart`; change the code, not this file. */}}
{{- define "tombolo.alerts" -}}
# Alerts for Prometheus. The description of each one says what to do, and `runbook` names its section of the manual.
groups:
  - name: tombolo
    rules:
      # The outcomes of calls, as sidecars and gateways see them.
      - record: tombolo:calls:rate5m
        expr: |-
          sum by (destination_service_namespace, destination_service_name) (
            rate(istio_requests_total{reporter="source"}[5m])
            or rate(istio_tcp_connections_opened_total{reporter="source", destination_service_name!="unknown"}[5m])
            or rate(tombolo_gateway_calls_total[5m])
          )
      - record: tombolo:failed_calls:rate5m
        expr: |-
          sum by (destination_service_namespace, destination_service_name) (
            rate(istio_requests_total{reporter="source", response_code=~"5.."}[5m])
            or rate(istio_requests_total{reporter="source", grpc_response_status=~"2|4|12|13|14|15"}[5m])
            or rate(istio_requests_total{reporter="source", response_flags=~"UC|UT"}[5m])
            or rate(istio_tcp_connections_closed_total{reporter="source", destination_service_name!="unknown", response_flags!="-"}[5m])
            or rate(tombolo_gateway_calls_total{outcome="failed"}[5m])
          )
      - record: tombolo:abandoned_calls:rate5m
        expr: |-
          sum by (destination_service_namespace, destination_service_name) (
            rate(istio_requests_total{reporter="source", response_flags="DC"}[5m])
            or rate(tombolo_gateway_calls_total{outcome="abandoned"}[5m])
          )
      # Clients of long polls always give up. The offset keeps an outage out of its own baseline.
      - record: tombolo:abandoned_share:usual
        expr: |-
          (sum_over_time(tombolo:abandoned_calls:rate5m[1d] offset 30m) or 0 * tombolo:calls:rate5m)
          / (sum_over_time(tombolo:calls:rate5m[1d] offset 30m) > 0)
      # The label `member` names a cluster of the clusterset. `cluster` does too, unless Prometheus replaces it with its own.
      - record: tombolo:accepted_percent:min
        expr: label_replace(min by (member) (tombolo_agent_accepted_percent), "cluster", "$1", "member", "(.*)")
      - record: tombolo:gateways:count
        expr: count by (member) (tombolo_build_info{role="gateway"})
      - record: tombolo:ready_endpoints:max
        expr: max by (service, member) (tombolo_agent_ready_endpoints)
      # A cluster that no gateway reaches has no usable endpoints.
      - record: tombolo:usable_endpoints:max
        expr: |-
          label_replace(
            tombolo:ready_endpoints:max unless on (member) min by (member) (tombolo_gateway_link_state) == 3
            or 0 * tombolo:ready_endpoints:max,
            "cluster", "$1", "member", "(.*)"
          )
      - alert: TomboloProcessDown
        expr: |-
          up{job="tombolo"} == 0
          or up == 0 and on (job, instance) last_over_time(tombolo_build_info{role!="sidecar"}[1d])
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The process at {{ "{{" }} $labels.instance }} does not answer"
          description: "Look at its pod with `kubectl describe`, and at its log."
          runbook: "docs/tasks/troubleshooting.md#inspect-a-process"
      - alert: TomboloClusterWithoutGateway
        expr: |-
          max by (member) (last_over_time(tombolo:gateways:count[1d]))
          unless on (member) tombolo:gateways:count
          unless on (member) last_over_time(tombolo:accepted_percent:min[1d]) == 0
        for: 2m
        labels: { severity: critical, cluster: "{{ "{{" }} $labels.member }}" }
        annotations:
          summary: "No gateway of {{ "{{" }} $labels.member }} runs"
          description: "Look at Tombolo's pods with `kubectl describe`. If the cluster has left without a drain, silence this alert for a day."
          runbook: "docs/tasks/repair-a-link.md#2-check-the-gateways"
      - alert: TomboloNodeAgentDown
        expr: |-
          up{container="node-agent", pod=~"tombolo-.*"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The node agent {{ "{{" }} $labels.pod }} does not answer"
          description: "New pods with a sidecar cannot start on its node. Look at its pod with `kubectl describe`, and at its log."
          runbook: "docs/tasks/troubleshooting.md#a-pod-does-not-start"
      - alert: TomboloLinkDown
        expr: tombolo_gateway_link_state == 3 unless on (member) tombolo:accepted_percent:min == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The gateway at {{ "{{" }} $labels.instance }} cannot reach {{ "{{" }} $labels.member }}"
          description: "Check that the gateways of that cluster run, and that UDP and TCP port 7443 reach them. `/state` of this gateway has the reason."
          runbook: "docs/tasks/repair-a-link.md#1-find-the-link"
      - alert: TomboloGatewaySaturated
        expr: rate(process_cpu_seconds_total[5m]) / tombolo_gateway_workers > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The gateway at {{ "{{" }} $labels.instance }} uses almost all the time of its workers"
          description: "Calls between clusters will get slower. Raise `replicas`, or `resources.gateway.cpu` for more workers."
          runbook: "docs/tasks/troubleshooting.md#a-gateway-is-saturated"
      - alert: TomboloListenersFailed
        expr: tombolo_gateway_listeners_failed > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Ports of imports are not available at {{ "{{" }} $labels.instance }}"
          description: "`listeners` in `/state` of this gateway names the ports and the reason."
          runbook: "docs/tasks/troubleshooting.md#inspect-a-process"
      - alert: TomboloNamesDoNotResolve
        expr: tombolo_agent_kubernetes_names_resolve == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster's DNS does not forward clusterset.local"
          description: "`tombolo join --context NAME` configures it again."
          runbook: "docs/tasks/troubleshooting.md#names-do-not-resolve"
      - alert: TomboloAgentWithoutBrokers
        expr: tombolo_agent_snapshot_fresh == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The agent at {{ "{{" }} $labels.instance }} reaches no broker with a majority"
          description: "Traffic continues, but changes wait. Check the brokers and TCP port 7400."
          runbook: "docs/tasks/troubleshooting.md#the-brokers-do-not-answer"
      - alert: TomboloSidecarLags
        expr: max by (sidecar) (tombolo_agent_kubernetes_sidecar_lags) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The sidecar of {{ "{{" }} $labels.sidecar }} does not learn of new policies and endpoints"
          description: "It has lost the process `mesh`. `tombolo explain pod {{ "{{" }} $labels.sidecar }}` shows what it knows, and which NetworkPolicies block it."
          runbook: "docs/tasks/troubleshooting.md#a-policy-has-no-effect"
      - alert: TomboloPolicyNotEnforced
        expr: max by (policy) (tombolo_agent_kubernetes_policy_unenforced) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Pods do not enforce the AccessPolicy {{ "{{" }} $labels.policy }}"
          description: "Its condition `Unprotected` says why. `tombolo get meshed` shows the pods without a proxy."
          runbook: "docs/tasks/troubleshooting.md#a-policy-has-no-effect"
      - alert: TomboloExportRefused
        expr: increase(tombolo_agent_publish_rejected_total[5m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A broker refused an export of the agent at {{ "{{" }} $labels.instance }}"
          description: "The condition `Ready` of the ServiceExport says why."
          runbook: "docs/tasks/troubleshooting.md#a-service-is-missing"
      - alert: TomboloAgentCannotWrite
        expr: increase(tombolo_agent_store_failures_total[5m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The agent at {{ "{{" }} $labels.instance }} cannot write its data directory"
          description: "Check the free space of its disk. Its log names the file."
          runbook: "docs/tasks/troubleshooting.md#inspect-a-process"
      - alert: TomboloCertificateNotRenewed
        expr: tombolo_agent_certificate_expiration_timestamp_seconds - time() < 14 * 86400
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The certificate of the agent at {{ "{{" }} $labels.instance }} expires within 14 days"
          description: "It is valid for 30 days, and should have been renewed after 15. The agent's log says why it was not. Check its way to the brokers."
          runbook: "docs/tasks/troubleshooting.md#the-brokers-do-not-answer"
      - alert: TomboloBrokersWithoutLeader
        expr: |-
          (max(last_over_time(tombolo_broker_raft_leader[1d])) or max(tombolo_agent_snapshot_fresh))
          unless max(tombolo_broker_raft_leader) > 0
          unless max(tombolo_agent_snapshot_fresh) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The brokers have no leader, or do not answer"
          description: "Traffic continues, but changes wait. Start a majority of the brokers, and check TCP port 7401 between them. If the majority is lost for good, restore a back-up."
          runbook: "docs/tasks/troubleshooting.md#the-brokers-do-not-answer"
      - alert: TomboloBrokerSilent
        expr: max(tombolo_broker_silent_brokers) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A broker does not answer the leader"
          description: "`tombolo status` names it. Check TCP port 7401. Replace it if it has lost its disk."
          runbook: "docs/tasks/troubleshooting.md#the-brokers-do-not-answer"
      - alert: TomboloDrillFailed
        expr: max by (service, target, kind) (tombolo_broker_drill_failed) == 1
        labels: { severity: warning }
        annotations:
          summary: "The drill {{ "{{" }} $labels.kind }} of {{ "{{" }} $labels.service }} in {{ "{{" }} $labels.target }} has failed"
          description: "`tombolo drill history` says why. Repair the cause, and pass the same drill by hand. Until then, schedules skip the service."
          runbook: "docs/tasks/schedule-drills.md#after-a-failure"
      # The wait covers the first drill of a service, which has no verdict while it runs.
      - alert: TomboloFailoverUnproven
        expr: |-
          time() - max by (service) (
            tombolo_broker_drill_last_passed_timestamp_seconds{kind=~"service-down|cluster-down|gateway-kill|link-cut"}
          ) > 35 * 86400
          and on (service) tombolo_broker_drill_last_passed_timestamp_seconds{scheduled="true"}
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "No drill has proven the failover of {{ "{{" }} $labels.service }} for 35 days"
          description: "`tombolo drill history` shows the skips and their reasons. If it has no recent attempt, check the CronJob."
          runbook: "docs/tasks/schedule-drills.md#read-the-history"
      - alert: TomboloServiceFailing
        expr: |-
          tombolo:failed_calls:rate5m / tombolo:calls:rate5m > 0.05
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "More than 5 % of the calls to {{ "{{" }} $labels.destination_service_namespace }}/{{ "{{" }} $labels.destination_service_name }} fail"
          description: "`tombolo explain {{ "{{" }} $labels.destination_service_namespace }}/{{ "{{" }} $labels.destination_service_name }}` shows its endpoints, and `tombolo tap` its requests."
          runbook: "docs/tasks/troubleshooting.md#requests-fail"
      - alert: TomboloServiceRefuses
        expr: |-
          sum by (destination_service_namespace, destination_service_name) (
            max_over_time(tombolo_gateway_refusing_targets[2m]) or max_over_time(tombolo_sidecar_refusing_targets[2m])
          ) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "A port or a pod of {{ "{{" }} $labels.destination_service_namespace }}/{{ "{{" }} $labels.destination_service_name }} accepts no connections"
          description: "Its clients are refused. `tombolo explain {{ "{{" }} $labels.destination_service_namespace }}/{{ "{{" }} $labels.destination_service_name }}` shows its endpoints."
          runbook: "docs/tasks/troubleshooting.md#requests-fail"
      - alert: TomboloServiceHangs
        expr: |-
          tombolo:abandoned_calls:rate5m / tombolo:calls:rate5m > tombolo:abandoned_share:usual + 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Clients of {{ "{{" }} $labels.destination_service_namespace }}/{{ "{{" }} $labels.destination_service_name }} give up more often than usual"
          description: "The service answers too late, or never. `tombolo explain {{ "{{" }} $labels.destination_service_namespace }}/{{ "{{" }} $labels.destination_service_name }}` shows where its calls go."
          runbook: "docs/tasks/troubleshooting.md#requests-are-slow"
      - alert: TomboloNewServiceHangs
        expr: |-
          tombolo:abandoned_calls:rate5m / tombolo:calls:rate5m > 0.5
          unless tombolo:abandoned_share:usual
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Most clients of {{ "{{" }} $labels.destination_service_namespace }}/{{ "{{" }} $labels.destination_service_name }} give up"
          description: "The service hangs, or has long polls. Prometheus needs 30 minutes of its calls to know what is usual."
          runbook: "docs/tasks/troubleshooting.md#requests-are-slow"
      - alert: TomboloServiceWithoutEndpoints
        expr: |-
          sum by (service) (tombolo:usable_endpoints:max) == 0
          and on (service) max_over_time(tombolo:usable_endpoints:max[1d]) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ "{{" }} $labels.service }} has no ready endpoint in any reachable cluster"
          description: "Check its pods, and `tombolo explain {{ "{{" }} $labels.service }}`. Silence this alert for a service that scales to zero."
          runbook: "docs/tasks/troubleshooting.md#calls-leave-a-cluster"
      - alert: TomboloServiceFailedOver
        expr: |-
          tombolo:usable_endpoints:max == 0
          and max_over_time(tombolo:usable_endpoints:max[1d]) > 0
          and on (service) tombolo:usable_endpoints:max > 0
          unless on (member) tombolo:accepted_percent:min == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ "{{" }} $labels.service }} has lost its endpoints in {{ "{{" }} $labels.member }}"
          description: "Other clusters serve its calls. Check that they have enough pods."
          runbook: "docs/tasks/troubleshooting.md#calls-leave-a-cluster"
      # It adds up the time, because another tool may undo the floor again and again.
      - alert: TomboloFloorNotReached
        expr: |-
          count_over_time((max by (export) (tombolo_agent_kubernetes_missing_replicas) > 0)[15m:30s]) > 10
          and on (export) max_over_time(tombolo_agent_kubernetes_missing_replicas[2m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ "{{" }} $labels.export }} has fewer ready pods than its floor"
          description: "The condition `Scalable` of its ServiceExport names quotas, full nodes, and other tools that manage its replicas."
          runbook: "docs/tasks/run-a-standby-cluster.md#when-a-floor-is-not-reached"
      - alert: TomboloServiceOverflows
        expr: |-
          sum by (destination_service_namespace, destination_service_name, from) (rate(tombolo_agent_overflow_calls_total[5m]))
          / ignoring (from) group_left tombolo:calls:rate5m > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Calls to {{ "{{" }} $labels.destination_service_namespace }}/{{ "{{" }} $labels.destination_service_name }} leave {{ "{{" }} $labels.from }}"
          description: >-
            Its pods are ready, but have failed calls. Check these pods and the link.
            {{ "{{" }}- range printf "min by (destination_cluster) (tombolo_agent_overflow_success_ratio{destination_service_namespace=%q, destination_service_name=%q})" $labels.destination_service_namespace $labels.destination_service_name | query | sortByLabel "destination_cluster" }}
            In {{ "{{" }} .Labels.destination_cluster }}, {{ "{{" }} .Value | humanizePercentage }} succeed.
            {{ "{{" }}- end }}
          runbook: "docs/tasks/troubleshooting.md#calls-leave-a-cluster"
      - alert: TomboloRemoteCallsRefused
        expr: sum by (destination_service_namespace, destination_service_name) (rate(tombolo_remote_calls_refused_total[2m])) > 0.1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ "{{" }} $labels.destination_service_namespace }}/{{ "{{" }} $labels.destination_service_name }} refuses calls of other clusters"
          description: "It is at its limit for these calls. Add pods, or check `tombolo.io/remote-calls-per-pod` of its ServiceExport."
          runbook: "docs/tasks/troubleshooting.md#a-cluster-refuses-calls"
      - alert: TomboloRequestsWait
        expr: sum by (service) (tombolo_sidecar_requests_pending) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Requests to {{ "{{" }} $labels.service }} wait for connections"
          description: "Add endpoints to the service, or raise `limits.connections` of its TrafficPolicy."
          runbook: "docs/tasks/troubleshooting.md#requests-are-slow"
      - alert: TomboloAuthorizerUnreachable
        expr: sum by (service) (increase(tombolo_sidecar_denied_calls_total{reason="NoAuthorizer", enforced="true"}[5m])) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Calls to {{ "{{" }} $labels.service }} are denied because an authorizer does not answer"
          description: "The log of the sidecar names the authorizer and the error. Check that it runs, and that its own access rules allow this service."
          runbook: "docs/tasks/troubleshooting.md#requests-fail"
      - alert: TomboloSpansDropped
        expr: increase(tombolo_sidecar_spans_dropped_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The sidecar at {{ "{{" }} $labels.instance }} drops spans"
          description: "Its log says why. Check `tracing.collector` of the TelemetryPolicy, or lower `tracing.percent`."
          runbook: "docs/tasks/observability.md#access-logs-and-traces"
      - alert: TomboloAccessLogDropped
        expr: increase(tombolo_sidecar_access_log_dropped_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The sidecar at {{ "{{" }} $labels.instance }} drops lines of its access log"
          description: "Its standard output is read too slowly. Set `accessLog.calls` of the TelemetryPolicy to `Errors`."
          runbook: "docs/tasks/observability.md#access-logs-and-traces"
{{- end }}
