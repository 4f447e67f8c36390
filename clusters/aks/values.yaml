# AKS. Overlay networking gives every cluster the same pod range, so leave `network` empty unless the clusters use Azure CNI
# with addresses of the virtual network.
gateway:
  # When a gateway stops, the load balancer keeps its TCP connections, but moves its UDP flows to another node.
  protocols: [TCP]
  annotations:
    # How long a flow may be idle, minutes (4 to 100). Tunnels send a keepalive every few seconds.
    service.beta.kubernetes.io/azure-load-balancer-tcp-idle-timeout: "30"
