cluster: east
network: flat
region: europe-west1
zone: europe-west1-b
createNamespace: false
image: registry.example/tombolo@sha256:0000000000000000000000000000000000000000000000000000000000000000
imagePullPolicy: Always
imagePullSecrets: [registry, "007"]
replicas: 3
minReadySeconds: 30
ipFamilies: [IPv6, IPv4]
nodeSelector: { kubernetes.io/arch: arm64 }
tolerations:
  - { key: dedicated, operator: Equal, value: edge, effect: NoSchedule }
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{ matchExpressions: [{ key: pool, operator: In, values: [system] }] }]
priorityClassName: platform
podLabels: { team: "007" }
podAnnotations: { example.com/text: "a: b # c" }
localFirst: false
writeExports: false
nodeNotices: [example.org/ending]
deniedNamespaces: [kube-system, payments]
brokers: ["192.0.2.9:7400", "[2001:db8::9]:7400"]
gateway:
  service: LoadBalancer
  protocols: [TCP]
  profile: wan
  stopDelaySeconds: 600
  drainSeconds: 3600
  resetAfterSeconds: 30
  tunnelsMax: 4
  bufferMiB: 65536
  workers: 16
  annotations: { example.com/flag: "true", example.com/port: "7443", example.com/text: "a: b # c" }
  loadBalancerClass: example.com/lb
  sourceRanges: [192.0.2.0/24, "2001:db8::/32"]
  advertise: ["192.0.2.7:7443", "[2001:db8::7]:7443"]
dns:
  hook: false
  upstreams: ["10.96.0.10:53"]
  clusterIP: fd00::53
  internal:
    enabled: true
    address: 10.1.0.9
    annotations: { networking.gke.io/load-balancer-type: Internal }
networkPolicy: false
resources:
  agent: { cpu: "1", memory: 1Gi }
  gateway: { cpu: 1500m, memory: 512Mi, cpuLimit: "4", memoryLimit: 80Gi }
