cluster: east
image: registry.example/tombolo:1
replicas: null
deniedNamespaces:
mesh: { enabled: true, edge: true }
gateway:
  annotations:
