cluster: east
image: registry.example/tombolo:ci
mesh: { enabled: true, istioKinds: true, nodeAgent: true, nodeMode: true }
