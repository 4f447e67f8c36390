# Calls checkout about ten times a second, and logs each answer. docs/tasks/call-a-service.md fills in the image.
apiVersion: apps/v1
kind: Deployment
metadata: { name: client, namespace: shop }
spec:
  selector:
    matchLabels: { app: client }
  template:
    metadata:
      labels: { app: client }
      annotations: { kubectl.kubernetes.io/default-container: client }
    spec:
      containers:
        - name: client
          image: IMAGE
          args: [sample, call, --repeat, "http://checkout.shop.svc.clusterset.local:8080/"]
          # The pod is ready when a call has succeeded.
          startupProbe:
            exec:
              command: [tombolo, sample, call, "http://checkout.shop.svc.clusterset.local:8080/"]
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 60
          resources:
            requests: { cpu: 10m, memory: 32Mi }
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
