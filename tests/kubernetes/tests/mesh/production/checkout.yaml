# An exported server. Its path /broken is slow and fails, and /slow/ takes a second.
apiVersion: v1
kind: ConfigMap
metadata: {name: answer, namespace: shop}
data:
  answer.sh: |
    read -r method path version
    while IFS= read -r line && [ "${#line}" -gt 1 ]; do :; done
    status='200 OK'
    if [ "$path" = /broken ]; then sleep 0.3; status='500 Internal Server Error'; fi
    case "$path" in /slow/*) sleep 1;; esac
    printf 'HTTP/1.1 %s\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok' "$status"
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: checkout, namespace: shop}
spec:
  selector: {matchLabels: {app: checkout}}
  template:
    metadata: {labels: {app: checkout}}
    spec:
      terminationGracePeriodSeconds: 0
      volumes: [{name: answer, configMap: {name: answer}}]
      containers:
        - name: checkout
          image: alpine/socat:1.7.4.4
          resources: {requests: {cpu: 50m}}
          command: [socat, "TCP6-LISTEN:8080,ipv6only=0,reuseaddr,fork,backlog=128", "EXEC:sh /srv/answer.sh"]
          volumeMounts: [{name: answer, mountPath: /srv}]
          readinessProbe: {httpGet: {port: 8080}, periodSeconds: 5, timeoutSeconds: 5}
---
apiVersion: v1
kind: Service
metadata: {name: checkout, namespace: shop}
spec: {selector: {app: checkout}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: checkout, namespace: shop}
