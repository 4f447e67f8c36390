# EKS without the AWS Load Balancer Controller: a Network Load Balancer of the built-in provider, to the nodes.

# The load balancer needs minutes to register a new node.
minReadySeconds: 180
gateway:
  # A node fails its health check when its last gateway begins to stop, and then loses its connections. So the drain begins early.
  stopDelaySeconds: 7
  # The built-in provider refuses a Service with both protocols.
  protocols: [TCP]
  loadBalancerClass: ""
  annotations:
    service.beta.kubernetes.io/aws-load-balancer-type: "nlb"
    service.beta.kubernetes.io/aws-load-balancer-cross-zone-load-balancing-enabled: "true"
    # Five checks, 10 s apart, leave at least 40 s for stopDelaySeconds and drainSeconds.
    service.beta.kubernetes.io/aws-load-balancer-healthcheck-unhealthy-threshold: "5"
