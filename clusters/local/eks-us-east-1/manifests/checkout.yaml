apiVersion: v1
kind: Service
metadata:
  name: checkout
  namespace: shop
spec:
  selector:
    app: checkout
  ipFamilies: [IPv4]
  ports:
    - name: http
      protocol: TCP
      port: 8080
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: checkout-1
  namespace: shop
  labels:
    kubernetes.io/service-name: checkout
    version: v1
addressType: IPv4
ports:
  - name: http
    protocol: TCP
    port: 8080
endpoints:
  - addresses: [127.12.1.1]
    conditions:
      ready: true
    zone: us-east-1a
    nodeName: eks-us-east-1-node-1
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: checkout-2
  namespace: shop
  labels:
    kubernetes.io/service-name: checkout
    version: v2
addressType: IPv4
ports:
  - name: http
    protocol: TCP
    port: 8080
endpoints:
  - addresses: [127.12.1.2]
    conditions:
      ready: true
    zone: us-east-1b
    nodeName: eks-us-east-1-node-2
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata:
  name: checkout
  namespace: shop
