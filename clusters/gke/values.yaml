# GKE: an external passthrough load balancer with a backend service.
gateway:
  # When a gateway stops, the load balancer keeps its TCP connections, but moves its UDP flows to another node.
  protocols: [TCP]
  loadBalancerClass: "networking.gke.io/l4-regional-external"
