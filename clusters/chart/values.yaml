# Every option of an installation with its default. The chart reads this file, and so do `tombolo install --print` and
# `tombolo join --context`: a file for `--values` works the same in all three.

# Id of the cluster: an RFC 1123 label, unique in the clusterset. Required.
cluster: ""
# Clusters of one network reach each other's pod IPs. Empty: a network of its own, everything goes through the gateways.
network: ""
# Where the cluster stands; empty: the region of most of its nodes, and their zone if all have the same.
region: ""
zone: ""

# Whether the objects include the Namespace. Helm's own --create-namespace makes one without the pod security labels.
createNamespace: true

# The image that `make dist` builds, with its registry. Required.
image: ""
imagePullPolicy: IfNotPresent
# Names of Secrets of type kubernetes.io/dockerconfigjson in the namespace.
imagePullSecrets: []

# Pods, each with an agent, a gateway and a DNS server. Two: one may be lost or drained. null: an autoscaler sets the number.
replicas: 2
# How long a new pod must be ready before a rollout stops an old one: 0 to 300. For load balancers that find new pods late.
minReadySeconds: 0
# Families of the cluster, its primary one first: IPv4, IPv6.
ipFamilies: [IPv4]
# Keys given here come on top.
nodeSelector: { kubernetes.io/os: linux }
tolerations: []
# Of the pods with agent, gateway and DNS server. A podAntiAffinity replaces the default, which prefers different nodes.
affinity: {}
# Whether these pods wait for a second node. For clusters that add nodes on demand; `join` sets it on EKS Auto Mode and GKE Autopilot.
requireSpread: false
# Keeps applications from preempting these pods, the edge controller and the pods of Gateways. The class `tombolo` is a part of the
# installation; another one must exist. Empty: no class.
priorityClassName: tombolo
# For all pods of the installation. Those of a Gateway get theirs from its spec.infrastructure.
podLabels: {}
podAnnotations: {}

# Local endpoints before those of other clusters where kube-proxy decides. false: kube-proxy spreads over local pods and gateway pods.
localFirst: true
# Whether the agent may create and delete ServiceExports, for namespaces with the label tombolo.io/failover.
writeExports: true
# Taints and conditions that announce the end of a node. Empty: those of AWS, Karpenter, GKE and AKS.
nodeNotices: []
# Namespaces whose ServiceExports are refused, besides Tombolo's own.
deniedNamespaces: [kube-system, kube-public, kube-node-lease, default]
# IP:PORT of brokers that agents try besides those that they last heard of: when all brokers have moved.
brokers: []

gateway:
  # LoadBalancer; NodePort, where the nodes' addresses can be reached (Kind); None: this cluster only dials out.
  service: LoadBalancer
  # TCP flows take TLS with HTTP/2 over TCP, and UDP flows take QUIC. With one protocol only, all flows take that.
  protocols: [UDP, TCP]
  # Whether a ValidatingAdmissionPolicy refuses a change of `protocols` by client-side apply, which would lose a port.
  protocolsPolicy: true
  # How fast gateways ping while calls wait. lan adapts to any network. wan sends fewer pings, and new flows fail over within 2 s, not 0.4 s.
  profile: lan
  # How long a stopping gateway still accepts connections: 7 to 600. For load balancers that drop old pods late.
  stopDelaySeconds: 7
  # How long the open connections of a stopping gateway may continue: 1 to 3600.
  drainSeconds: 25
  # The silence of a cluster after which its connections are reset, if another place serves: 1 to 120.
  resetAfterSeconds: 5
  # The most tunnels from one gateway to one cluster: 1 to 256. Each takes a source port, and so do the probes of each replica.
  tunnelsMax: 16
  # The most memory for data that applications have not read yet: 16 to 65536. resources.gateway.memory should cover what you expect.
  bufferMiB: 512
  # Worker threads of each gateway: 1 to 999. 0: one for each core of resources.gateway.cpuLimit, or else of its request.
  workers: 0
  # What the cloud reads: clusters/{aks,eks,gke,kind}/values.yaml.
  annotations: {}
  loadBalancerClass: ""
  # Who may connect, CIDRs; empty: everyone (mutual TLS decides).
  sourceRanges: []
  # Who may use imports through the gateways, besides this cluster's pods, CIDRs; list its nodes too. Empty: only its pods and nodes.
  clientRanges: []
  # Only with NodePort; 0: the cluster chooses.
  nodePort: 0
  # IP:PORT at which other clusters dial; empty: what the Service was given.
  advertise: []

dns:
  # Whether `join` and `upgrade` hook clusterset.local into the cluster's DNS. The chart never does.
  hook: true
  # Fixed ClusterIP of the DNS Service, so that the stub in the cluster's DNS outlives it; empty: the cluster chooses.
  clusterIP: ""
  # IP:PORT of servers for all other names, if pods ask this DNS server directly (EKS Auto Mode). Empty: such names are refused.
  upstreams: []
  # Internal load balancers on one address, for a DNS that cannot reach ClusterIPs (Cloud DNS of GKE).
  internal:
    enabled: false
    # The reserved address that both share. Required when enabled.
    address: ""
    annotations: {}

# Lets in: tunnels, DNS, gateway ports; metrics and probes from this cluster alone.
networkPolicy: true

# Objects of the Prometheus Operator. Install its CRDs first.
monitoring:
  # Scrapes all processes and sidecars.
  podMonitor: false
  # Tombolo's alerts.
  prometheusRule: false
  # The labels by which your Prometheus selects both, such as `release: kube-prometheus-stack`.
  labels: {}

# The service mesh: pods of namespaces with the label tombolo.io/mesh=enabled get a sidecar.
mesh:
  enabled: false
  # To replace Istio: its kinds apply, and the label istio-injection=enabled requests a sidecar too. Needs `enabled`.
  istioKinds: false
  # Serves Gateways of the class tombolo: the way into the cluster from outside. Needs `enabled`.
  edge: false
  # An agent on each node redirects the connections of pods, so that they need no capability and no root. Needs `enabled`.
  nodeAgent: false
  # The node agent also runs the proxies of namespaces with the label tombolo.io/mesh=node, so their pods need no restart. It gets
  # more privileges for that. Needs `nodeAgent`.
  nodeMode: false
  # For the node agent: where the container runtime mounts the network namespaces of pods. This fits containerd and CRI-O.
  networkNamespaces: /var/run/netns

# Requests and limits. Empty: no limit. A limit on CPU throttles exactly when traffic shifts here, and the gateway's limit on memory
# must exceed gateway.bufferMiB. docs/reference/figures.md has the memory that the processes use. If the agent has a limit, the
# short-lived pods of `join`, `verify` and `leave` get its resources.
resources:
  agent: { cpu: 50m, memory: 64Mi, cpuLimit: "", memoryLimit: "" }
  gateway: { cpu: 100m, memory: 128Mi, cpuLimit: "", memoryLimit: "" }
  dns: { cpu: 50m, memory: 64Mi, cpuLimit: "", memoryLimit: "" }
  # Only with the service mesh: the server for sidecars, the edge controller, the node agent, and each sidecar. Pods can override the latter with annotations.
  mesh: { cpu: 50m, memory: 64Mi, cpuLimit: "", memoryLimit: "" }
  edgeController: { cpu: 20m, memory: 64Mi, cpuLimit: "", memoryLimit: "" }
  nodeAgent: { cpu: 10m, memory: 16Mi, cpuLimit: "", memoryLimit: "" }
  # The node agent in node mode, with all proxies of its node. A limit on memory would end them all at once. An upgrade
  # needs these requests twice.
  nodeMode: { cpu: 100m, memory: 256Mi, cpuLimit: "", memoryLimit: "" }
  # Set the limits if namespaces have a ResourceQuota on limits, and no LimitRange with defaults.
  sidecar: { cpu: 10m, memory: 32Mi, cpuLimit: "", memoryLimit: "" }

# How the cluster joins: with `root` and a secret of its own, or with a token. Without either, make the Secret `tombolo-join` by hand.
join:
  # TRUST_DOMAIN:FINGERPRINT, as `tombolo ca status` prints it. It is public. The cluster joins once the settings have its `joinHash`.
  root: ""
  # It goes into the Secret `tombolo-join`. Keep it out of git.
  token: ""
  # IP:PORT of brokers. With `root`, agents also try them after the join.
  brokers: []
  # Take the place of a member of the same id: for a cluster that was built anew. One that still has its Secret `tombolo-identity` keeps
  # that identity; first `tombolo evict ID --yes` and `tombolo leave --context … --evicted`.
  replace: false
