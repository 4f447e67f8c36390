cluster: east
image: registry.example/tombolo
join:
  root: prod-aaaa2222:5e885e885e885e885e885e885e885e885e885e885e885e885e885e885e885e88
  brokers: ["203.0.113.9:7400", "broker-2.example.com:7400"]
  replace: true
