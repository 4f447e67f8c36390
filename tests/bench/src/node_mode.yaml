# A client and a server, in a namespace with the name of its label's value.
apiVersion: v1
kind: Namespace
metadata: {name: "@MESH@", labels: {tombolo.io/mesh: "@MESH@"}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: web, namespace: "@MESH@"}
data:
  nginx.conf: |
    daemon off;
    master_process off;
    pid /scratch/pid;
    events {}
    http {
      access_log off;
      client_body_temp_path /scratch; proxy_temp_path /scratch; fastcgi_temp_path /scratch;
      uwsgi_temp_path /scratch; scgi_temp_path /scratch;
      server { listen 8080; keepalive_requests 100000; return 200 ok; }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: "@MESH@"}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: config, configMap: {name: web}}, {name: scratch, emptyDir: {}}]
      containers:
        - name: web
          image: nginx:debian
          args: [-e, stderr, -c, /config/nginx.conf]
          volumeMounts: [{name: config, mountPath: /config}, {name: scratch, mountPath: /scratch}]
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: "@MESH@"}
spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: client, namespace: "@MESH@"}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: client
          image: nicolaka/netshoot:v0.15
          command: [sleep, infinity]
          startupProbe: {exec: {command: [curl, --fail, "http://web"]}, periodSeconds: 1, failureThreshold: 120}
