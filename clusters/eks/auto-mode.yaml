# EKS Auto Mode: a Network Load Balancer straight to the pods.

requireSpread: true
# The load balancer needs minutes to register a new pod, and sends connections to a removed one for up to two minutes.
minReadySeconds: 180
gateway:
  stopDelaySeconds: 120
  # One listener for TCP and UDP is not available in every version of Auto Mode.
  protocols: [TCP]
  loadBalancerClass: "eks.amazonaws.com/nlb"
  annotations:
    service.beta.kubernetes.io/aws-load-balancer-scheme: "internet-facing"
    service.beta.kubernetes.io/aws-load-balancer-nlb-target-type: "ip"
    # Otherwise the address of a zone stops working when its gateway moves to another zone.
    service.beta.kubernetes.io/aws-load-balancer-attributes: "load_balancing.cross_zone.enabled=true"
    # Limits apply to each host, so the gateways must see the addresses of their clients.
    service.beta.kubernetes.io/aws-load-balancer-target-group-attributes: "preserve_client_ip.enabled=true"
