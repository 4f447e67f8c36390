# An application that calls its services by their short names. docs/tasks/fail-over-an-application.md fills in the image and the
# name of the cluster.
#
#   visitor ─▶ frontend ─┬▶ catalog (gRPC) ─▶ prices (gRPC)
#                        ├▶ reviews
#                        └▶ cart ─▶ store (TCP)
apiVersion: v1
kind: Namespace
metadata: { name: books }
---
apiVersion: v1
kind: List
items:
  - apiVersion: v1
    kind: Service
    metadata: { name: frontend, namespace: books }
    spec: { selector: { app: frontend }, ports: [{ name: http, port: 80, targetPort: 8080 }] }
  - apiVersion: apps/v1
    kind: Deployment
    metadata: { name: frontend, namespace: books }
    spec:
      selector: { matchLabels: { app: frontend } }
      template:
        metadata: { labels: { app: frontend } }
        spec:
          containers:
            - name: frontend
              args: [sample, serve, frontend, "CLUSTER", "$(POD_IP)", "--calls=grpc://catalog:50051", "--calls=http://reviews", "--calls=http://cart"]
              readinessProbe: { httpGet: { path: /ready, port: 8080 }, periodSeconds: 2 }
              image: &image IMAGE
              env: &env [{ name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }]
              # The pod serves until all callers know that it stops.
              lifecycle: &lifecycle { preStop: { sleep: { seconds: 5 } } }
              resources: &resources { requests: { cpu: 10m, memory: 32Mi } }
              securityContext: &security
                runAsNonRoot: true
                allowPrivilegeEscalation: false
                capabilities: { drop: [ALL] }
                seccompProfile: { type: RuntimeDefault }

  - apiVersion: v1
    kind: Service
    metadata: { name: catalog, namespace: books }
    spec: { selector: { app: catalog }, ports: [{ name: grpc, port: 50051, targetPort: 8080 }] }
  - apiVersion: apps/v1
    kind: Deployment
    metadata: { name: catalog, namespace: books }
    spec:
      selector: { matchLabels: { app: catalog } }
      template:
        metadata: { labels: { app: catalog } }
        spec:
          containers:
            - name: catalog
              args: [sample, serve, catalog, "CLUSTER", "$(POD_IP)", "--calls=grpc://prices:50051"]
              readinessProbe: { grpc: { port: 8080 }, periodSeconds: 2 }
              image: *image
              env: *env
              lifecycle: *lifecycle
              resources: *resources
              securityContext: *security

  - apiVersion: v1
    kind: Service
    metadata: { name: prices, namespace: books }
    spec: { selector: { app: prices }, ports: [{ name: grpc, port: 50051, targetPort: 8080 }] }
  - apiVersion: apps/v1
    kind: Deployment
    metadata: { name: prices, namespace: books }
    spec:
      selector: { matchLabels: { app: prices } }
      template:
        metadata: { labels: { app: prices } }
        spec:
          containers:
            - name: prices
              args: [sample, serve, prices, "CLUSTER", "$(POD_IP)"]
              readinessProbe: { grpc: { port: 8080 }, periodSeconds: 2 }
              image: *image
              env: *env
              lifecycle: *lifecycle
              resources: *resources
              securityContext: *security

  - apiVersion: v1
    kind: Service
    metadata: { name: reviews, namespace: books }
    spec: { selector: { app: reviews }, ports: [{ name: http, port: 80, targetPort: 8080 }] }
  - apiVersion: apps/v1
    kind: Deployment
    metadata: { name: reviews, namespace: books }
    spec:
      selector: { matchLabels: { app: reviews } }
      template:
        metadata: { labels: { app: reviews } }
        spec:
          containers:
            - name: reviews
              args: [sample, serve, reviews, "CLUSTER", "$(POD_IP)"]
              readinessProbe: { httpGet: { path: /ready, port: 8080 }, periodSeconds: 2 }
              image: *image
              env: *env
              lifecycle: *lifecycle
              resources: *resources
              securityContext: *security

  - apiVersion: v1
    kind: Service
    metadata: { name: cart, namespace: books }
    spec: { selector: { app: cart }, ports: [{ name: http, port: 80, targetPort: 8080 }] }
  - apiVersion: apps/v1
    kind: Deployment
    metadata: { name: cart, namespace: books }
    spec:
      selector: { matchLabels: { app: cart } }
      template:
        metadata: { labels: { app: cart } }
        spec:
          containers:
            - name: cart
              args: [sample, serve, cart, "CLUSTER", "$(POD_IP)", "--calls=tcp://store:6379"]
              readinessProbe: { httpGet: { path: /ready, port: 8080 }, periodSeconds: 2 }
              image: *image
              env: *env
              lifecycle: *lifecycle
              resources: *resources
              securityContext: *security

  - apiVersion: v1
    kind: Service
    metadata: { name: store, namespace: books }
    spec: { selector: { app: store }, ports: [{ name: tcp, port: 6379, targetPort: 8080 }] }
  - apiVersion: apps/v1
    kind: Deployment
    metadata: { name: store, namespace: books }
    spec:
      selector: { matchLabels: { app: store } }
      template:
        metadata: { labels: { app: store } }
        spec:
          containers:
            - name: store
              args: [sample, serve, store, "CLUSTER", "$(POD_IP)", --store]
              readinessProbe: { tcpSocket: { port: 8080 }, periodSeconds: 2 }
              image: *image
              env: *env
              lifecycle: *lifecycle
              resources: *resources
              securityContext: *security

  - apiVersion: apps/v1
    kind: Deployment
    metadata: { name: visitor, namespace: books }
    spec:
      selector: { matchLabels: { app: visitor } }
      template:
        metadata:
          labels: { app: visitor }
          annotations: { kubectl.kubernetes.io/default-container: visitor }
        spec:
          containers:
            - name: visitor
              args: [sample, call, --repeat, "http://frontend"]
              # The pod is ready when it has got a page.
              startupProbe:
                exec: { command: [tombolo, sample, call, "http://frontend"] }
                periodSeconds: 2
                timeoutSeconds: 10
                failureThreshold: 90
              image: *image
              resources: *resources
              securityContext: *security
