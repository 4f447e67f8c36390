cluster: east
image: registry.example/tombolo:ci
monitoring: { podMonitor: true, prometheusRule: true, labels: { release: prometheus } }
