# EKS with the AWS Load Balancer Controller: a Network Load Balancer straight to the pods. One listener for TCP and UDP
# needs the controller 2.13 or later. With an older one, set gateway.protocols to [TCP].

# The load balancer needs minutes to register a new pod, and sends connections to a removed one for up to two minutes.
minReadySeconds: 180
gateway:
  stopDelaySeconds: 120
  loadBalancerClass: "service.k8s.aws/nlb"
  annotations:
    service.beta.kubernetes.io/aws-load-balancer-scheme: "internet-facing"
    service.beta.kubernetes.io/aws-load-balancer-nlb-target-type: "ip"
    # Otherwise the address of a zone stops working when its gateway moves to another zone.
    service.beta.kubernetes.io/aws-load-balancer-attributes: "load_balancing.cross_zone.enabled=true"
    service.beta.kubernetes.io/aws-load-balancer-enable-tcp-udp-listener: "true"
    # Bounds hold for each host. With UDP clients keep their addresses anyway, with gateway.protocols [TCP] only by this.
    # A listener for both protocols ends the connections of a stopping pod after the delay, by default 300 s.
    service.beta.kubernetes.io/aws-load-balancer-target-group-attributes: "preserve_client_ip.enabled=true,deregistration_delay.timeout_seconds=3600"
    # Health is asked over TCP also where the traffic is UDP.
    service.beta.kubernetes.io/aws-load-balancer-healthcheck-protocol: "tcp"
    service.beta.kubernetes.io/aws-load-balancer-healthcheck-port: "7443"
