//! What an upgrade changes about traffic, and how users keep the old behaviour.

use crate::preflight::Finding;
use crate::versions::Release;

/// A change that moves traffic.
struct Note {
    /// The first release with the change.
    since: Release,
    /// Whether it concerns only pods with a sidecar.
    needs_mesh: bool,
    change: &'static str,
    /// How to keep the old behaviour.
    remedy: &'static str,
}

const NOTES: &[Note] = &[
    Note {
        since: Release::new(0, 3, 0),
        needs_mesh: true,
        change: "restarted sidecars spread the calls to a Service over all zones, as kube-proxy does",
        remedy: "to keep calls in the caller's zone, set `trafficDistribution: PreferClose` in the Service",
    },
    Note {
        since: Release::new(0, 3, 0),
        needs_mesh: true,
        change: "restarted sidecars follow `internalTrafficPolicy: Local` and `trafficDistribution: PreferSameNode`; with the first, \
                 calls fail on nodes without an endpoint",
        remedy: "to keep using other nodes, set `internalTrafficPolicy: Cluster` and `trafficDistribution: PreferClose` in the Service",
    },
    Note {
        since: Release::new(0, 3, 0),
        needs_mesh: false,
        change: "gateways and sidecars send a part of the calls to an import to other zones",
        remedy: "to keep calls in their zone, set `trafficDistribution: PreferClose` in the exported Service of each cluster",
    },
    Note {
        since: Release::new(0, 3, 0),
        needs_mesh: false,
        change: "calls that fail over are spread among equally near clusters, and reach farther ones if those have too few endpoints",
        remedy: "to send most of them to one cluster, run `tombolo cluster set CLUSTER --weight 10000`",
    },
    Note {
        since: Release::new(0, 3, 0),
        needs_mesh: false,
        change: "gateways and sidecars send a part of the calls to an import to the next cluster while most endpoints of the nearest \
                 one are not ready, or many are ejected",
        remedy: "to keep calls in the caller's cluster, add `tombolo.io/locality: local-first` to `exportedAnnotations` of each ServiceExport",
    },
    Note {
        since: Release::new(0, 3, 0),
        needs_mesh: true,
        change: "restarted sidecars answer 503 if a DestinationRule asks for TLS that they cannot give, such as from a Secret or from a file that they lack",
        remedy: "`tombolo check` names these rules; to keep sending such requests as before, remove the fields that it names",
    },
    Note {
        since: Release::new(0, 3, 0),
        needs_mesh: true,
        change: "restarted sidecars apply VirtualServices and DestinationRules as Istio does: `exportTo`, wildcard hosts, inherited settings of \
                 subsets, matches, rewrites and redirects. The host `*` routes nothing, and `outlierDetection` counts every 5xx",
        remedy: "compare your requests with `tombolo test -f`, and change the objects whose results differ; `consecutiveGatewayErrors` counts only 502 to 504",
    },
    Note {
        since: Release::new(0, 3, 0),
        needs_mesh: true,
        change: "restarted sidecars send the calls for a backend of kind ServiceImport to all clusters, and a parent of that kind covers only \
                 the clusterset name",
        remedy: "to keep the old behaviour, use the kind Service",
    },
    Note {
        since: Release::new(0, 3, 0),
        needs_mesh: true,
        change: "restarted sidecars repeat idempotent requests after resets and timeouts if an HTTPRoute has `retry`",
        remedy: "to keep sending such requests once, give them a rule without `retry`",
    },
    Note {
        since: Release::new(0, 3, 0),
        needs_mesh: true,
        change: "restarted sidecars apply `tcp` and `tls` routes of VirtualServices, and `localityLbSetting`, `warmup`, `h2UpgradePolicy` and \
                 `maxRequestsPerConnection` of DestinationRules",
        remedy: "to keep the old behaviour, remove these fields",
    },
    Note {
        since: Release::new(0, 3, 0),
        needs_mesh: true,
        change: "restarted sidecars refuse calls to unlisted outside servers if a Sidecar of Istio has `REGISTRY_ONLY` or a mistake",
        remedy: "`tombolo get egress` lists these calls; to keep the old behaviour, set `ALLOW_ANY`",
    },
    Note {
        since: Release::new(0, 3, 0),
        needs_mesh: true,
        change: "on a flat network, restarted sidecars connect directly to sidecars of other clusters, which then see the address of \
                 the calling pod",
        remedy: "to keep these calls allowed, add the pod ranges of the other clusters to NetworkPolicies and to `addresses` of rules",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: true,
        change: "restarted sidecars and edges answer 401 if a request has an invalid token beside a valid one",
        remedy: "to keep accepting such requests, name only the location of the valid token in `fromHeaders`, `fromParams` or `fromCookies`",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: true,
        change: "restarted edges and egress gateways apply the revocation lists in `ca.crl` and `ca.crt`, and refuse all peers if they cannot read one",
        remedy: "to keep accepting revoked certificates, remove the list",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: true,
        change: "restarted sidecars refuse the calls that a DestinationRule, VirtualService, ServiceEntry or PeerAuthentication with a problem would \
                 leave without their TLS or their egress gateway",
        remedy: "the plan names each such object; correct it, or delete it to keep the old behaviour",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: true,
        change: "restarted sidecars and edges check the token that an authorizer sets, and rules see its claims; an invalid one gets 401",
        remedy: "to keep passing another token to the backend, let the authorizer set a header in which no issuer looks for tokens",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: true,
        change: "restarted edges answer the CORS preflights of a route before its access rules, and apply conditions on `@request.auth.claims`",
        remedy: "to keep the old behaviour, remove the CORS filter or these conditions from the route",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: true,
        change: "restarted edges serve VirtualServices that name their Gateway as `NAME.NAMESPACE`, and servers of Istio's Gateways with \
                 versions, ciphers or files in `tls`",
        remedy: "to keep such a host unreachable, remove its server or its VirtualService",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: true,
        change: "restarted edges no longer give the requests of a listener or a route with a problem to a broader one, and refuse the clients of an \
                 expired authority",
        remedy: "`tombolo get gateways` names these listeners and routes; correct or delete them, and renew the authority",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: true,
        change: "restarted edges apply policies that select a label of `spec.infrastructure`, and answer 400 to another spelling of a path with a \
                 rate limit",
        remedy: "to keep the old behaviour, remove that label from the Gateway, or give the other spelling a route of its own",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: true,
        change: "restarted sidecars send HTTP and TLS without a name through the egress gateway of the host that has the called address",
        remedy: "to keep such calls direct, exclude the address from the sidecar",
    },
    Note {
        since: Release::new(0, 5, 0),
        needs_mesh: true,
        change: "behind a trusted proxy, restarted edges pass its `X-Forwarded-Port` and `X-Forwarded-Prefix` on, and redirect to the port that the \
                 client has called",
        remedy: "let the proxy remove these headers if clients can write them; to keep the port of a redirect, name it in the route",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: true,
        change: "restarted sidecars and edges write a list or an object in `outputClaimToHeaders` as base64 with padding, as Envoy does",
        remedy: "let applications decode it with the standard alphabet instead of that for URLs",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: false,
        change: "the open connections to a silent cluster are reset after 5 s instead of 1 s, and after 2 minutes if no other place serves",
        remedy: "to move connections to another cluster as early as before, set `gateway.resetAfterSeconds` to 1",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: false,
        change: "a gateway opens up to 16 tunnels to each cluster, each from a source port of its own instead of UDP 7443",
        remedy: "let firewalls accept any source port; to keep one tunnel, set `gateway.tunnelsMax` to 1",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: false,
        change: "equally near clusters share the calls to an import by their ready endpoints, also if all have the default weight",
        remedy: "to keep nearly all calls in one of them, run `tombolo cluster set CLUSTER --weight 10000`",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: false,
        change: "open connections end when a grant or a confinement forbids them",
        remedy: "`tombolo grant list` shows what is forbidden; grant what must go on",
    },
    Note {
        since: Release::new(0, 4, 0),
        needs_mesh: true,
        change: "in every egress mode, restarted sidecars send a call whose Host or SNI a ServiceEntry lists to the addresses of that name, if \
                 the application has called another one",
        remedy: "to keep the called address, add it to `addresses` of the entry",
    },
    Note {
        since: Release::new(0, 5, 0),
        needs_mesh: true,
        change: "restarted edges and sidecars refuse a server whose private authority has expired",
        remedy: "to keep reaching it, renew the authority in its ConfigMap, Secret or file",
    },
    Note {
        since: Release::new(0, 5, 0),
        needs_mesh: true,
        change: "while DNS fails for a host with an egress gateway, restarted sidecars refuse the outside calls to its port that may be for it",
        remedy: "to keep such calls working, let DNS answer for each host of these ServiceEntries, if only with NXDOMAIN",
    },
    Note {
        since: Release::new(0, 5, 0),
        needs_mesh: true,
        change: "behind a trusted proxy, restarted edges hash the address of the client instead of that of the proxy",
        remedy: "to keep all clients of a proxy on one endpoint, hash a header that the proxy sets",
    },
    Note {
        since: Release::new(0, 5, 0),
        needs_mesh: true,
        change: "at the path of a probe, restarted sidecars give only the status to callers that mTLS or access rules would refuse, and \
                 refuse other queries",
        remedy: "to keep serving such callers, set `mtls: Permissive` for the port, and allow the path in an access rule",
    },
    Note {
        since: Release::new(0, 5, 0),
        needs_mesh: false,
        change: "TCP connections take tunnels over TCP instead of QUIC; that saves CPU, but one distant download can be slower",
        remedy: "to keep QUIC, set `gateway.protocols` to `[UDP]` in all clusters",
    },
    Note {
        since: Release::new(0, 5, 0),
        needs_mesh: false,
        change: "HTTP calls leave a cluster where their clients give up, and return gradually to one that has fewer pods than before",
        remedy: "to keep the old behaviour, add `tombolo.io/adaptive-failover: \"false\"` to `exportedAnnotations` of each ServiceExport",
    },
    Note {
        since: Release::new(0, 5, 0),
        needs_mesh: false,
        change: "fewer calls spill over to a small cluster: no remote pod gets more of them than a local one",
        remedy: "to keep the old shares, set `tombolo.io/min-ready` in `exportedAnnotations` to half of the usual pods",
    },
    Note {
        since: Release::new(0, 5, 0),
        needs_mesh: false,
        change: "`drain --close-after` leaves the connections to named pods of a headless Service open, and a drain succeeds beside them",
        remedy: "to end these connections as before, stop the pods after the drain",
    },
    Note {
        since: Release::new(0, 5, 0),
        needs_mesh: false,
        change: "after a failed connection, proxies probe a port that is not HTTP, and refuse its clients until it opens",
        remedy: "if a server of a headless export accepts only one connection, list its port in `tombolo.io/extra-ports`",
    },
    Note {
        since: Release::new(0, 5, 0),
        needs_mesh: false,
        change: "a drain rolls back when calls get slower",
        remedy: "to keep draining, raise `--latency-budget`",
    },
    Note {
        since: Release::new(0, 6, 0),
        needs_mesh: false,
        change: "errors now move HTTP and gRPC calls: they leave a cluster that answers 5xx clearly more often than another one",
        remedy: "to prevent that, add `tombolo.io/adaptive-failover: \"false\"` to `exportedAnnotations` of each ServiceExport",
    },
    Note {
        since: Release::new(0, 6, 0),
        needs_mesh: true,
        change: "by default, restarted sidecars eject a pod for its answers only if its neighbours do better, and ejections move no call to \
                 another cluster",
        remedy: "to keep the old behaviour, set `ejection: { enabled: true }` in the TrafficPolicy of the service",
    },
    Note {
        since: Release::new(0, 6, 0),
        needs_mesh: true,
        change: "restarted sidecars send the last retry of a policy to another cluster",
        remedy: "to keep retries in the caller's cluster, add `tombolo.io/locality: local-first` to `exportedAnnotations`",
    },
    Note {
        since: Release::new(0, 6, 0),
        needs_mesh: false,
        change: "a connection waits for a ready pod that is slow to accept it. On a port that is not HTTP, it no longer tries another \
                 cluster meanwhile",
        remedy: "to keep trying another cluster, add `tombolo.io/adaptive-failover: \"true\"` to `exportedAnnotations`",
    },
    Note {
        since: Release::new(0, 6, 0),
        needs_mesh: false,
        change: "with `tombolo.io/adaptive-failover: \"true\"`, unanswered bytes no longer move the connections of a protocol that is \
                 not HTTP. Slow and refused connects still do",
        remedy: "to move them away from a server that hangs, give its pods a readiness probe",
    },
    Note {
        since: Release::new(0, 6, 0),
        needs_mesh: false,
        change: "a gateway has one worker thread for each core of its CPU limit, or else of its request. By default, it now uses at most \
                 one core",
        remedy: "if a gateway needs more, raise `replicas` or `resources.gateway.cpu`",
    },
    Note {
        since: Release::new(0, 6, 0),
        needs_mesh: true,
        change: "the health path of a Gateway fails while none of its backends can be reached",
        remedy: "to keep a load balancer from reacting, let it probe a route instead",
    },
    Note {
        since: Release::new(0, 6, 0),
        needs_mesh: true,
        change: "in node mode, node agents request 100m of CPU by default, so their proxies get less of a busy node",
        remedy: "to keep the old share, set `resources.nodeMode.cpu` to 250m",
    },
    Note {
        since: Release::new(0, 7, 0),
        needs_mesh: false,
        change: "a request that was sent to a lost cluster waits for the reset of its connection. Proxies then repeat only GET, HEAD and \
                 OPTIONS, and only once",
        remedy: "to shorten the wait, lower `gateway.resetAfterSeconds`, or give a TrafficPolicy `timeouts.backendRequest` and `retries`",
    },
    Note {
        since: Release::new(0, 7, 0),
        needs_mesh: false,
        change: "a client of a gateway keeps one pod and one of several equally near clusters, so one gRPC channel loads one pod",
        remedy: "to spread its calls over all pods, give the client a sidecar or several connections",
    },
    Note {
        since: Release::new(0, 7, 0),
        needs_mesh: false,
        change: "proxies open no further HTTP/2 connection for a client's calls above the server's limit of streams; these calls wait",
        remedy: "to run more calls at once, raise the server's limit, or let the client open more connections",
    },
    Note {
        since: Release::new(0, 7, 0),
        needs_mesh: false,
        change: "a pod that answers 4xx more often than its neighbours gets fewer requests",
        remedy: "to balance without results, set `loadBalancing.algorithm` in the TrafficPolicy of the service",
    },
    Note {
        since: Release::new(0, 7, 0),
        needs_mesh: true,
        change: "the `retry` of an HTTPRoute repeats no POST or PATCH after a reset or a timeout, and retries gRPC's `UNAVAILABLE`",
        remedy: "to repeat every method, use `retries` of a TrafficPolicy with `on: [Reset, Timeout]` instead",
    },
    Note {
        since: Release::new(0, 7, 0),
        needs_mesh: false,
        change: "this cluster refuses HTTP and gRPC calls of other clusters after its pods have collapsed under them. Its gateways read \
                 these requests, and need more CPU",
        remedy: "to take all calls, annotate the ServiceExport with `tombolo.io/remote-calls-per-pod: unlimited`",
    },
    Note {
        since: Release::new(0, 7, 0),
        needs_mesh: false,
        change: "callers no longer guess the room of a standby, so a standby of an earlier release gets all their calls in a failover",
        remedy: "upgrade the standby clusters first",
    },
    Note {
        since: Release::new(0, 7, 0),
        needs_mesh: true,
        change: "a Gateway with `routability: Cluster` gets no load balancer, and one with an unknown `routability` is not served",
        remedy: "to keep its load balancer, remove that field",
    },
    Note {
        since: Release::new(0, 7, 0),
        needs_mesh: true,
        change: "in node mode, a node agent that starts outside a rollout preempts an application if its node is full",
        remedy: "to let it wait for room instead, set your own `priorityClassName`",
    },
];

/// A warning for each change since the release `from` that moves traffic. `has_mesh`: the installation has the service mesh.
#[must_use]
pub fn moved_traffic(from: Release, has_mesh: bool) -> Vec<Finding> {
    let applies = |note: &&Note| from < note.since && (has_mesh || !note.needs_mesh);
    let warning = |note: &Note| Finding::warn("moves-traffic", note.change, note.remedy);
    NOTES.iter().filter(applies).map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_upgrades_across_a_change_warn_about_it() {
        let mentions = |from: &str, has_mesh: bool, text: &str| {
            let findings = moved_traffic(Release::parse(from).unwrap(), has_mesh);
            findings.iter().any(|finding| finding.remedy.contains(text))
        };
        assert!(mentions("0.2.0", true, "internalTrafficPolicy"));
        assert!(!mentions("0.2.0", false, "internalTrafficPolicy"));
        assert!(mentions("0.2.0", true, "pod ranges"));
        assert!(mentions("0.1.0", false, "local-first"));
        assert!(!mentions("0.3.0", false, "local-first"));
        assert!(mentions("0.5.0", false, "adaptive-failover: \"false\""));
        assert!(mentions("0.6.0", false, "several connections"));
        assert!(!mentions("0.7.0", true, ""));
    }
}
