cluster: east
image: registry.example/tombolo:ci
mesh: { enabled: true }
resources: { mesh: { cpu: 100m }, sidecar: { cpu: 20m, memory: 48Mi, cpuLimit: "1", memoryLimit: 256Mi } }
