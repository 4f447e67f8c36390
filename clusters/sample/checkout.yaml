# An HTTP server that answers with the name of its cluster. docs/tasks/export-a-service.md fills in the image and that name.
apiVersion: v1
kind: Namespace
metadata: { name: shop }
---
apiVersion: v1
kind: Service
metadata: { name: checkout, namespace: shop }
spec:
  selector: { app: checkout }
  ports: [{ name: http, port: 8080 }]
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: checkout, namespace: shop }
spec:
  # A rollout ends after the callers have learnt of the new pod.
  minReadySeconds: 5
  selector:
    matchLabels: { app: checkout }
  template:
    metadata:
      labels: { app: checkout, version: v1 }
    spec:
      containers:
        - name: checkout
          image: IMAGE
          args: [sample, serve, checkout, "CLUSTER", "$(POD_IP)"]
          env:
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
          ports: [{ name: http, containerPort: 8080 }]
          readinessProbe:
            httpGet: { path: /ready, port: 8080 }
            periodSeconds: 2
          lifecycle:
            # The pod serves until all callers know that it stops.
            preStop: { sleep: { seconds: 5 } }
          resources:
            requests: { cpu: 10m, memory: 32Mi }
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
