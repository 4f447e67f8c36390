# EKS without the AWS Load Balancer Controller: a Network Load Balancer of the built-in provider, to the nodes.

# The load balancer needs minutes to register a new pod, and sends connections to a removed one for up to two minutes.
minReadySeconds: 180
gateway:
  stopDelaySeconds: 120
  # The built-in provider refuses a Service with both protocols.
  protocols: [TCP]
  loadBalancerClass: ""
  annotations:
    service.beta.kubernetes.io/aws-load-balancer-type: "nlb"
    service.beta.kubernetes.io/aws-load-balancer-cross-zone-load-balancing-enabled: "true"
